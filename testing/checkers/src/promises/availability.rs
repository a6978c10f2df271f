//! Who is not concerned does not notice.

use std::collections::BTreeMap;

use super::{CheckResult, SECOND, SENT_AWAY, seconds};
use crate::history::Micros;
use crate::story::{Connection, IndexedHistory, Leaving};

/// By then those that a message is for have it, or were given up. Subscriptions and clients that
/// come wait for no more.
const ANSWERED: Micros = 15 * SECOND;

/// By then all nodes know that there is room on the disk again.
const REFUSED: Micros = 5 * SECOND;

/// What a client has asked its node for.
struct Question<'a> {
    connection: u32,
    deed: &'static str,
    /// A message or a filter.
    object: &'a str,
    began: Micros,
    answered: Option<Micros>,
}

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    for (number, connection) in &story.connections {
        let Some(entered) = connection.entered else {
            continue;
        };
        judgement.checked += 1;
        let Some((at, Leaving::Ended)) = connection.left else {
            continue;
        };
        let is_struck = story.is_struck(&[&connection.node], at..at + 1, SENT_AWAY);
        if !is_struck && !is_replaced(story, *number, connection, at) {
            judgement.fault(
                entered..at,
                &[&connection.client, &connection.node],
                format!(
                    "{} was disconnected from {} at {}, and nothing had happened to that node.",
                    connection.client,
                    connection.node,
                    seconds(at)
                ),
            );
        }
    }
    for question in questions(story) {
        check_answer(&mut judgement, story, &question);
    }
    check_knocks(&mut judgement, story);
    judgement
}

fn is_replaced(story: &IndexedHistory, number: u32, connection: &Connection, at: Micros) -> bool {
    let later = story
        .connections
        .range(number + 1..)
        .map(|(_, later)| later);
    let mut later = later.take_while(|later| later.asked <= at);
    later.any(|later| later.client == connection.client)
}

fn questions(story: &IndexedHistory) -> impl Iterator<Item = Question<'_>> {
    let messages = story.messages.values();
    let messages = messages
        .filter(|sent| sent.message.qos > 0 && !sent.is_will && sent.repeated.is_none())
        .map(|sent| Question {
            connection: sent.connection,
            deed: "acknowledge",
            object: &sent.message.id,
            began: sent.began,
            // While there is room on all disks, nobody is refused.
            answered: sent.acknowledged.or_else(|| {
                let is_excused = |at: &Micros| story.has_full_disk(*at, REFUSED);
                sent.refused.filter(is_excused)
            }),
        });
    let requests = story.requests.iter().map(|request| Question {
        connection: request.connection,
        deed: "grant a subscription to",
        object: &request.filter,
        began: request.began,
        answered: request.granted,
    });
    messages.chain(requests)
}

fn check_answer(judgement: &mut CheckResult, story: &IndexedHistory, question: &Question<'_>) {
    let end = question.began + ANSWERED;
    let Some(asker) = story.connections.get(&question.connection) else {
        return;
    };
    let stays = asker.left.is_none_or(|(left, _)| end < left) && end < story.end;
    if !stays || story.is_struck(&[&asker.node], question.began..end, SENT_AWAY) {
        return;
    }
    judgement.checked += 1;
    if question.answered.is_none_or(|at| at > end) {
        let (client, node) = (&asker.client, &asker.node);
        let Question { deed, object, .. } = question;
        let answer = match question.answered {
            Some(at) => format!("did not until {}", seconds(at)),
            None => "never did".to_owned(),
        };
        let began = seconds(question.began);
        let what = format!(
            "{client} asked {node} at {began} to {deed} {object}. Nothing had happened to that \
             node, and it {answer}."
        );
        judgement.fault(question.began..end, &[object, client], what);
    }
}

/// Whoever is not let in tries again, there or elsewhere.
fn check_knocks(judgement: &mut CheckResult, story: &IndexedHistory) {
    let mut outside = BTreeMap::<&str, (Micros, Vec<&str>)>::new();
    for connection in story.connections.values() {
        let client = connection.client.as_str();
        let (since, nodes) = outside
            .entry(client)
            .or_insert_with(|| (connection.asked, Vec::new()));
        nodes.push(&connection.node);
        let Some(entered) = connection.entered else {
            continue;
        };
        judgement.checked += 1;
        let since = *since;
        if since + ANSWERED < entered && !story.is_struck(nodes, since..entered, SENT_AWAY) {
            let (last, tries) = (&connection.node, nodes.len());
            let (began, ended) = (seconds(since), seconds(entered));
            let what = format!(
                "{client} wanted to come in from {began} on, and was let in by {last} at {ended}, \
                 at its attempt {tries}. Nothing had happened to the nodes that it tried."
            );
            judgement.fault(since..entered, &[client, last], what);
        }
        outside.remove(client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn a_client_that_is_thrown_out_for_nothing_is_found() {
        for (struck, expected) in [("core1", 1), ("rep1", 0)] {
            let script = Script::new()
                .enter(1, "client", "rep1")
                .fault("killed", &[struck], FaultEffect::Death)
                .end(1);
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{struck}");
        }
        let replaced = Script::new()
            .enter(1, "client", "rep1")
            .enter(2, "client", "rep2")
            .end(1);
        let judgement = check(&replaced.story());
        assert_eq!(judgement.violations.len(), 0);
    }

    #[test]
    fn nobody_is_refused_while_there_is_room() {
        for (what, expected) in [("core1 is killed", 1), ("the disk of core1 is full", 0)] {
            let script = Script::new()
                .enter(1, "client", "rep1")
                .fault(what, &["core1"], FaultEffect::Death)
                .publish(1, "m1", "t", 1)
                .refuse("m1")
                .wait(ANSWERED)
                .over();
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{what}");
        }
    }

    #[test]
    fn who_gets_no_answer_is_found_unless_the_node_is_struck() {
        for (struck, expected) in [("rep2", 3), ("rep1", 0)] {
            let script = Script::new()
                .enter(1, "client", "rep1")
                .fault("cut off", &[struck], FaultEffect::Silence)
                .publish(1, "m1", "t", 1)
                .ask_for(1, "t")
                .knock(2, "other", "rep1")
                .wait(ANSWERED)
                .enter(3, "other", "rep1")
                .over();
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{struck}");
        }
    }
}
