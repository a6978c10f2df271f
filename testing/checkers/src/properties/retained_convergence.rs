//! Checks that once the faults have ended and the cluster has converged, all nodes return the same
//! retained message for a topic, and no acknowledged message has been replaced by an older one.
//! A message that was acknowledged but not stored thus counts as lost.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, SECOND, Tolerance, format_seconds};
use crate::history::{Micros, Phase};
use crate::indexed::{IndexedHistory, RetainedRead, SentMessage};

/// How long an unacknowledged PUBLISH may take to be applied, since its node may be partitioned.
const MAX_WRITE_DELAY: Micros = 30 * SECOND;

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    let Some(converged_at) = history.phase(Phase::Converged) else {
        return result;
    };
    let mut final_reads = BTreeMap::<&str, Vec<&RetainedRead>>::new();
    for read in history
        .reads
        .iter()
        .filter(|read| read.sent_at >= converged_at)
    {
        final_reads.entry(&read.topic).or_default().push(read);
    }
    let mut writes_by_topic = BTreeMap::<&str, Vec<&SentMessage>>::new();
    for sent in history.messages.values().filter(|sent| sent.message.retain) {
        writes_by_topic
            .entry(&sent.message.topic)
            .or_default()
            .push(sent);
    }
    for (topic, reads) in final_reads {
        result.checked += reads.len() as u64;
        let values: BTreeSet<Option<&str>> = reads.iter().map(|read| returned_id(read)).collect();
        let observations = reads.iter().map(|read| {
            let (_, node) = history.client_and_node(read.connection);
            format!("{node} has {}", returned_id(read).unwrap_or("nothing"))
        });
        let first_read_at = reads[0].sent_at;
        if values.len() > 1 {
            let observations: Vec<String> = observations.collect();
            let description = format!(
                "Nodes disagree on the retained message of {topic}: {}.",
                observations.join(", ")
            );
            result.add_violation(first_read_at..history.end, &[topic], description);
            continue;
        }
        let writes = writes_by_topic.get(topic).map_or(&[][..], Vec::as_slice);
        let retained_id = returned_id(reads[0]);
        if let Some(lost) = find_lost_write(writes, retained_id, first_read_at) {
            let id = &lost.message.id;
            let at = format_seconds(lost.sent_at);
            let retained_id = retained_id.unwrap_or("nothing");
            let description = format!(
                "All nodes retain {retained_id} on {topic}, although {id} was published later, at \
                 {at}, and acknowledged."
            );
            result.add_violation(
                lost.sent_at..history.end,
                &[topic, id, retained_id],
                description,
            );
        }
    }
    result
}

/// The ID of the retained message that `read` received, or `None` if it received none.
fn returned_id(read: &RetainedRead) -> Option<&str> {
    read.response.as_ref().and_then(|(_, id)| id.as_deref())
}

/// Finds a write that should have replaced the retained message `retained_id`: one that is
/// definitely newer than that message and was acknowledged before `read_at`.
fn find_lost_write<'a>(
    writes: &[&'a SentMessage],
    retained_id: Option<&str>,
    read_at: u64,
) -> Option<&'a SentMessage> {
    let retained = writes
        .iter()
        .find(|sent| Some(&*sent.message.id) == retained_id);
    // If nothing is retained, every acknowledged write counts as lost.
    let applied_by = retained.map_or(0, |retained| {
        let last_sent_at = retained.retransmitted_at.unwrap_or(retained.sent_at);
        let responded_at = retained.acknowledged_at.or(retained.rejected_at);
        responded_at.unwrap_or(last_sent_at + MAX_WRITE_DELAY)
    });
    let mut lost_writes = writes.iter().filter(|sent| {
        sent.acknowledged_at.is_some_and(|at| at < read_at) && applied_by < sent.sent_at
    });
    lost_writes.next().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn disagreement_or_lost_write_is_a_violation() {
        let script = || {
            Script::new()
                .connect(1, "first", "rep1")
                .connect(2, "second", "rep2")
                .publish_retained(1, "m1", "r")
                .acknowledge("m1")
                .publish_retained(1, "m2", "r")
                .acknowledge("m2")
                .phase(Phase::Converged)
        };
        for (reads, expected) in [(["m2", "m2"], 0), (["m1", "m2"], 1), (["m1", "m1"], 1)] {
            let script = script().read(1, "r", reads[0]).read(2, "r", reads[1]);
            assert_eq!(script.violations(check), expected, "{reads:?}");
        }
        // `m1` is never acknowledged, so it may overwrite `m2`, but only within `MAX_WRITE_DELAY`.
        for (delay, expected) in [(SECOND, 0), (MAX_WRITE_DELAY, 1)] {
            let script = Script::new()
                .connect(1, "first", "rep1")
                .publish_retained(1, "m1", "r")
                .wait(delay)
                .publish_retained(1, "m2", "r")
                .acknowledge("m2")
                .phase(Phase::Converged)
                .read(1, "r", "m1");
            assert_eq!(script.violations(check), expected, "{delay}");
        }
        let nothing_retained = script().read_nothing(1, "r").read_nothing(2, "r");
        assert_eq!(nothing_retained.violations(check), 1);
    }
}
