//! Whoever subscribes after all is quiet gets the same retained messages on every node, and of
//! each topic the last one.

use std::collections::BTreeMap;

use super::{Invariant, Record};
use crate::mesh::history::{History, Message, Session};

#[derive(Debug)]
pub(super) struct RetainedConverge;

impl Invariant for RetainedConverge {
    fn name(&self) -> &'static str {
        "retained messages converge"
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        let Some(since) = record.census.filter(|_| record.settled.is_some()) else {
            return Ok(());
        };
        let late = history.sessions.values().filter(|session| {
            let first = session.visits.first();
            let entered = first.and_then(|visit| history.visits[visit].entered);
            entered.is_some_and(|entered| entered >= since)
        });
        for session in late {
            let found = kept_for(history, session);
            if found != record.retained {
                return Err(format!(
                    "client {} finds {found:?} at machine {}, and the cluster has {:?}",
                    session.client, session.machine, record.retained
                ));
            }
        }
        for (topic, number) in &record.retained {
            let last = history.messages.get(number);
            let last = last.ok_or_else(|| format!("nobody has published {number}"))?;
            if let Some((later, message)) = successor(history, last) {
                return Err(format!(
                    "{topic} has {number}, and {later} came after it: {message:?}"
                ));
            }
        }
        Ok(())
    }
}

/// What a session got of what was kept for it, by topic.
fn kept_for(history: &History, session: &Session) -> BTreeMap<String, u32> {
    let kept = session.receipts.iter().map(|(_, receipt)| receipt);
    let kept = kept.filter(|receipt| receipt.is_retained);
    let by_topic = kept.filter_map(|receipt| {
        let message = history.messages.get(&receipt.message)?;
        Some((message.topic.as_str().to_owned(), receipt.message))
    });
    by_topic.collect()
}

/// One that was begun after the other had been acknowledged, and was taken itself.
fn successor<'a>(history: &'a History, last: &Message) -> Option<(&'a u32, &'a Message)> {
    let (answered, _) = last.answered?;
    history.messages.iter().find(|(_, message)| {
        message.is_retained
            && message.topic == last.topic
            && message.began > answered
            && message.was_taken()
    })
}
