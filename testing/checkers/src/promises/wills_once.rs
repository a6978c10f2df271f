//! Who is gone without a goodbye is announced, and nobody else.

use std::collections::BTreeMap;

use super::{CheckResult, SECOND, seconds};
use crate::history::{Micros, Phase};
use crate::story::{Connection, IndexedHistory, Leaving, Sent, Session};

/// By then the cluster knows that a client has said goodbye; and who publishes a will instead
/// of another may be lost with it.
const AFTERMATH: Micros = 8 * SECOND;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    if story.phase(Phase::Over).is_none() {
        return judgement;
    }
    let copies = copies(story);
    let sessions = story.sessions.iter().enumerate();
    let stayed: Vec<(usize, &Session)> = sessions.filter(|(_, it)| stayed(story, it)).collect();
    for will in story.messages.values().filter(|it| it.is_will) {
        let Some(connection) = story.connection_of(will) else {
            continue;
        };
        let Some(is_due) = is_due(story, will.connection, connection) else {
            continue;
        };
        judgement.checked += 1;
        let copies = copies.get(will.message.id.as_str());
        for (session, copies) in copies.into_iter().flatten() {
            if !is_due || *copies > 1 {
                let session = &story.sessions[*session];
                report(&mut judgement, session, connection, will, *copies);
            }
        }
        let has_it = |session| copies.is_some_and(|copies| copies.contains_key(session));
        for (number, session) in stayed.iter().filter(|_| is_due) {
            if !has_it(number) && wanted(session, connection, will) {
                report(&mut judgement, session, connection, will, 0);
            }
        }
    }
    judgement
}

/// How many copies of each will came to each session.
fn copies(story: &IndexedHistory) -> BTreeMap<&str, BTreeMap<usize, usize>> {
    let mut copies = BTreeMap::<&str, BTreeMap<usize, usize>>::new();
    for (number, session) in story.sessions.iter().enumerate() {
        for (_, receipt) in session.receipts.iter().filter(|(_, it)| !it.retain) {
            if story.messages.get(&receipt.id).is_some_and(|it| it.is_will) {
                let sessions = copies.entry(&receipt.id).or_default();
                *sessions.entry(number).or_default() += 1;
            }
        }
    }
    copies
}

/// `None`: it never came in, or faults leave it open.
fn is_due(story: &IndexedHistory, number: u32, connection: &Connection) -> Option<bool> {
    let entered = connection.entered?;
    let struck = |within| story.is_struck(&[&connection.node], within, AFTERMATH);
    match connection.left {
        None => Some(false),
        Some((at, Leaving::Parted)) => {
            let is_known = !struck(at..at + AFTERMATH) && !moves_on(story, number, connection, at);
            is_known.then_some(false)
        }
        Some((at, Leaving::Broken)) => (!struck(entered..at + AFTERMATH)).then_some(true),
        // Its node may have died, or may have sent it away with its will.
        Some((_, Leaving::Ended)) => None,
    }
}

/// Whether the client came to another node before that could know of the goodbye.
fn moves_on(story: &IndexedHistory, number: u32, connection: &Connection, parted: Micros) -> bool {
    let later = story
        .connections
        .range(number + 1..)
        .map(|(_, later)| later);
    let mut soon = later.take_while(|later| later.asked <= parted + AFTERMATH);
    soon.any(|later| later.client == connection.client && later.node != connection.node)
}

/// To the end, on one connection.
fn stayed(story: &IndexedHistory, session: &Session) -> bool {
    let [only] = session.connections[..] else {
        return false;
    };
    let connection = story.connections.get(&only);
    session.ended.is_none() && connection.is_some_and(|it| it.left.is_none())
}

/// Since before it was due.
fn wanted(session: &Session, mortal: &Connection, will: &Sent) -> bool {
    let due = mortal.left.map_or(Micros::MAX, |(at, _)| at);
    session.subscriptions.iter().any(|it| {
        it.until.is_none()
            && it.since <= due
            && it.group().is_none()
            && it.wants(&will.message.topic)
    })
}

fn report(
    judgement: &mut CheckResult,
    session: &Session,
    mortal: &Connection,
    will: &Sent,
    copies: usize,
) {
    let (at, how) = match mortal.left {
        Some((at, Leaving::Parted)) => (at, "said goodbye"),
        Some((at, _)) => (at, "was gone without a goodbye"),
        None => (will.began, "is still there since it came"),
    };
    judgement.fault(
        will.began..at,
        &[&will.message.id, &mortal.client, &session.client],
        format!(
            "{} {how} at {}, and {} on {} got its will {} {copies} times.",
            mortal.client,
            seconds(at),
            session.client,
            session.node,
            will.message.id
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn wills_that_come_too_often_or_not_at_all_are_found() {
        let script = || {
            Script::new()
                .enter(1, "heir", "rep1")
                .subscribe(1, "w/#", 1)
                .enter_with_will(2, "mortal", "rep2", "w1", "w/mortal")
        };
        let story = |script: Script| script.over().story();
        for (story, expected) in [
            (story(script().break_off(2).receive(1, "w1")), 0),
            (story(script().break_off(2)), 1),
            (
                story(script().break_off(2).receive(1, "w1").receive(1, "w1")),
                1,
            ),
            (story(script().part(2)), 0),
            (story(script().part(2).receive(1, "w1")), 1),
            (
                story(script().part(2).enter(3, "mortal", "rep2").receive(1, "w1")),
                1,
            ),
            (
                story(script().part(2).enter(3, "mortal", "rep1").receive(1, "w1")),
                0,
            ),
            (story(script().receive(1, "w1")), 1),
        ] {
            let judgement = check(&story);
            assert_eq!(judgement.violations.len(), expected, "{judgement:?}");
        }
    }
}
