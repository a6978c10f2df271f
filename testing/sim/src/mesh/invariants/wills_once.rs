//! The will of a client whose connection breaks, or whose node dies, is published once, and that
//! of a client that says goodbye is not.

use super::{Invariant, Record};
use crate::mesh::event::Leaving;
use crate::mesh::history::{History, Message, Micros};

/// By then the cluster knows that a client has said goodbye.
const PASSED_ON: Micros = 100_000;

#[derive(Debug)]
pub(super) struct WillsOnce;

impl Invariant for WillsOnce {
    fn name(&self) -> &'static str {
        "wills once"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        if record.settled.is_none() {
            return Ok(());
        }
        let wills = history
            .messages
            .iter()
            .filter(|(_, message)| message.is_will);
        for (number, will) in wills {
            let visit = &history.visits[&will.visit];
            let Some(entered) = visit.entered else {
                continue;
            };
            let is_due = match visit.left {
                None => Some(false),
                // Taken by the node that its client came to next, which has died with it.
                Some(_) if history.was_turned_to_the_dead(will) => None,
                // Its goodbye may come too late to the cluster, or never: then it is in with
                // another node by then, and its will is said to be due.
                Some((at, Leaving::Parted)) => {
                    let is_calm = record.is_calm(at) && record.is_calm(at + PASSED_ON);
                    is_calm.then_some(false)
                }
                Some((at, Leaving::Broken)) if history.lives_since(will.machine, entered) => {
                    check_heard(history, *number, will, at)?;
                    Some(true)
                }
                // Whoever publishes it instead may die, too, and takes it along.
                Some((at, Leaving::Ended(None))) if history.died_alone(will.machine, at) => {
                    check_heard(history, *number, will, at)?;
                    Some(true)
                }
                Some(_) => None,
            };
            let heard = receipts(history, *number);
            if is_due == Some(false) && heard > 0 {
                return Err(format!("{number} was not due, and came: {will:?}"));
            }
        }
        Ok(())
    }
}

fn receipts(history: &History, number: u32) -> usize {
    let receipts = history.sessions.values().flat_map(|it| &it.receipts);
    let receipts = receipts.filter(|(_, receipt)| receipt.message == number);
    receipts.count()
}

/// Whoever has wanted wills since before `at`, and stayed, has got this one.
fn check_heard(history: &History, number: u32, will: &Message, at: Micros) -> Result<(), String> {
    for session in history.present_sessions() {
        let is_there = session.subscriptions.iter().any(|it| {
            it.until.is_none()
                && it.since <= at
                && it.filter.matches(&will.topic)
                && history.lives_since(session.machine, it.since)
        });
        let stayed = session.visits.len() == 1;
        let heard = session
            .receipts
            .iter()
            .filter(|(_, it)| it.message == number);
        if is_there && stayed && heard.count() != 1 {
            return Err(format!(
                "client {} did not get the will {number} once: {will:?}",
                session.client
            ));
        }
    }
    Ok(())
}
