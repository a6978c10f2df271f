//! Checks that each connection's PUBACKs follow the order of its QoS 1 publishes, and its PUBRECs
//! that of its QoS 2 publishes.

use std::collections::BTreeMap;

use super::{CheckResult, Tolerance, format_seconds};
use crate::indexed::{IndexedHistory, SentMessage};

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    // The history does not record on which connection a retransmitted message was acknowledged.
    let mut acknowledged: Vec<&SentMessage> = history.messages.values().collect();
    acknowledged.retain(|sent| sent.acknowledged_at.is_some() && sent.retransmitted_at.is_none());
    acknowledged.sort_unstable_by_key(|sent| sent.acknowledgement_sequence);
    let mut result = CheckResult::default();
    let mut latest = BTreeMap::new();
    for sent in acknowledged {
        let Some(previous) = latest.insert((sent.connection, sent.message.qos), sent) else {
            continue;
        };
        result.checked += 1;
        if sent.sequence < previous.sequence {
            let (client, node) = history.client_and_node(sent.connection);
            let id = &sent.message.id;
            let later_id = &previous.message.id;
            let at = sent.acknowledged_at.unwrap_or(sent.sent_at);
            let description = format!(
                "{node} acknowledged {id} at {}, after {later_id}, which {client} published later.",
                format_seconds(at)
            );
            result.add_violation(sent.sent_at..at, &[id, later_id, client], description);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn overtaking_acknowledgement_is_a_violation_within_one_qos() {
        for (order, expected) in [
            (["m1", "m2", "m3"], 0),
            (["m3", "m1", "m2"], 0),
            (["m2", "m1", "m3"], 1),
        ] {
            let script = Script::new()
                .connect(1, "client", "rep1")
                .publish(1, "m1", "t", 1)
                .publish(1, "m2", "u", 1)
                .publish(1, "m3", "t", 2);
            let script = order
                .iter()
                .fold(script, |script, id| script.acknowledge(id));
            assert_eq!(script.violations(check), expected, "{order:?}");
        }
    }
}
