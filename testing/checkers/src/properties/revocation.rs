//! Checks that revocations are enforced. A message published after the revoking command returned
//! must not be delivered if its publisher or the subscriber needs the revoked right. No fault
//! excuses such a delivery.
//!
//! A message counts as checked only if the right was in use before, that is, some earlier message
//! was delivered under it. Otherwise a broker that delivers nothing would pass.

use std::collections::BTreeMap;

use super::{CheckResult, Delivery, Tolerance, format_seconds};
use crate::history::{Access, Micros, Right};
use crate::indexed::{IndexedHistory, SentMessage};

pub(super) fn check(history: &IndexedHistory, _: &Tolerance) -> CheckResult {
    let mut result = CheckResult::default();
    if history.rights.revoked().next().is_none() {
        return result;
    }
    let deliveries = deliveries_by_topic(history);
    for (right, revoked_at) in history.rights.revoked() {
        let user = Some(right.user.as_str());
        for access in [Access::Publish, Access::Subscribe] {
            let topics = deliveries.iter();
            let topics = topics.filter(|(topic, _)| right.covers(user, access, topic));
            let mut was_in_use = false;
            for delivery in topics.flat_map(|(_, deliveries)| deliveries) {
                let actor = match access {
                    Access::Publish => history.publisher_user(delivery.sent),
                    Access::Subscribe | Access::Login => delivery.session.user.as_deref(),
                };
                if actor != user {
                    continue;
                }
                if revoked_at < delivery.sent.sent_at {
                    report_violation(&mut result, history, right, revoked_at, delivery);
                } else {
                    was_in_use = true;
                }
            }
            let is_test = |sent: &&SentMessage| {
                revoked_at < sent.sent_at
                    && right.covers(user, access, &sent.message.topic)
                    && (access == Access::Subscribe || history.publisher_user(sent) == user)
            };
            if was_in_use {
                result.checked += history.messages.values().filter(is_test).count() as u64;
            }
        }
    }
    result
}

/// Includes retained messages and repeated deliveries.
fn deliveries_by_topic(history: &IndexedHistory) -> BTreeMap<&str, Vec<Delivery<'_>>> {
    let mut deliveries = BTreeMap::<&str, Vec<Delivery<'_>>>::new();
    for session in &history.sessions {
        for (received_at, received) in &session.received {
            let Some(sent) = history.messages.get(&received.id) else {
                continue;
            };
            let on_topic = deliveries.entry(&sent.message.topic).or_default();
            on_topic.push(Delivery {
                session,
                sent,
                received,
                received_at: *received_at,
            });
        }
    }
    deliveries
}

fn report_violation(
    result: &mut CheckResult,
    history: &IndexedHistory,
    right: &Right,
    revoked_at: Micros,
    delivery: &Delivery<'_>,
) {
    let sent = delivery.sent;
    let message = &delivery.sent.message;
    let (publisher, publisher_node) = history.client_and_node(sent.first_connection);
    let (subscriber, subscriber_node) = history.client_and_node(delivery.received.connection);
    let [revoked, published, received] =
        [revoked_at, sent.sent_at, delivery.received_at].map(format_seconds);
    result.add_violation(
        revoked_at..delivery.received_at,
        &[
            &message.id,
            publisher,
            subscriber,
            &right.user,
            &right.topic,
        ],
        format!(
            "The revocation of {right} returned at {revoked}, but {publisher} on {publisher_node} \
             published {} to {} with QoS {} at {published}, and {subscriber} on {subscriber_node} \
             received it at {received}.",
            message.id, message.topic, message.qos
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::super::{ALL, SECOND};
    use super::*;
    use crate::history::RightChange::{Deny, Grant, Remove};
    use crate::history::{FaultEffect, Phase};
    use crate::script::Script;

    fn right(user: &str, access: Access) -> Right {
        Right {
            user: user.to_owned(),
            access,
            topic: "t/1".to_owned(),
        }
    }

    /// Every right that a delivery from connection 1 to connection 2 needs.
    fn needed_rights() -> [Right; 4] {
        [
            right("writer", Access::Publish),
            right("writer", Access::Login),
            right("reader", Access::Subscribe),
            right("reader", Access::Login),
        ]
    }

    fn connected(filter: &str) -> Script {
        let script = Script::new().login("writer").connect(1, "pub", "rep1");
        let script = script.login("reader").connect(2, "sub", "rep2");
        script.subscribe(2, filter, 1)
    }

    fn send(script: Script, id: &str, topic: &str) -> Script {
        script.publish(1, id, topic, 1).acknowledge(id)
    }

    fn in_use(filter: &str) -> Script {
        send(connected(filter), "m1", "t/1").receive(2, "m1")
    }

    fn counts(script: &Script) -> (u64, usize) {
        let result = script.check(check);
        (result.checked, result.violations.len())
    }

    /// The names of the properties that the finished run violates.
    fn violated(script: Script) -> Vec<&'static str> {
        let history = script.finish().to_history();
        let tolerance = Tolerance::exact(&history, &[]);
        let properties = ALL.iter();
        let violated = properties
            .filter(|property| !property.check(&history, &tolerance).violations.is_empty());
        violated.map(|property| property.name).collect()
    }

    #[test]
    fn delivery_after_revocation_is_a_violation_despite_faults() {
        for right in needed_rights() {
            for (filter, change) in [("t/#", Remove), ("$share/g/t/1", Deny)] {
                let script = in_use(filter)
                    .inject_fault("partition", &["rep1", "rep2"], FaultEffect::Unreachable)
                    .change_right(&right, change)
                    .publish(1, "m2", "t/1", 0);
                assert_eq!(counts(&script), (1, 0), "{right}");
                assert_eq!(counts(&script.receive(2, "m2")), (1, 1), "{right}");
            }
        }
    }

    #[test]
    fn message_published_before_revocation_returned_may_arrive() {
        for right in needed_rights() {
            let script = in_use("t/#")
                .change_right_unanswered(&right, Remove)
                .publish(1, "m2", "t/1", 1)
                .change_right(&right, Deny)
                .retransmit(1, "m2")
                .receive(2, "m2");
            assert_eq!(counts(&script), (0, 0), "{right}");
        }
    }

    #[test]
    fn revocation_concerns_only_its_user_access_and_topic() {
        let other_topic = Right {
            topic: "t/2".to_owned(),
            ..right("reader", Access::Subscribe)
        };
        for right in [
            other_topic,
            right("other", Access::Login),
            right("reader", Access::Publish),
            right("writer", Access::Subscribe),
        ] {
            let script = send(in_use("t/#").change_right(&right, Remove), "m2", "t/1");
            assert_eq!(counts(&script.clone().receive(2, "m2")), (0, 0), "{right}");
            assert!(violated(script).contains(&"acknowledged delivery"));
        }
    }

    #[test]
    fn right_that_was_never_used_checks_nothing() {
        for right in needed_rights() {
            let script = connected("t/#").change_right(&right, Remove);
            assert_eq!(counts(&script.publish(1, "m1", "t/1", 0)), (0, 0));
        }
    }

    #[test]
    fn denials_violate_no_property() {
        for right in needed_rights() {
            let script = in_use("t/#")
                .publish(1, "m2", "t/1", 0)
                .change_right(&right, Remove)
                .phase(Phase::Healed)
                .phase(Phase::Converged);
            let script = match (right.user.as_str(), right.access) {
                ("writer", Access::Login) => {
                    let script = script.lose_connection(1).login("writer");
                    script.connect_unanswered(3, "pub", "rep1")
                }
                ("writer", _) => script.publish(1, "m3", "t/1", 1),
                (_, Access::Login) => send(script.lose_connection(2), "m3", "t/1"),
                _ => send(script, "m3", "t/1").subscribe_unanswered(2, "t/1", 1),
            };
            assert_eq!(violated(script), [""; 0], "{right}");
        }
    }

    #[test]
    fn message_is_owed_while_the_right_is_held() {
        let right = right("reader", Access::Subscribe);
        let granted = connected("t/#").change_right(&right, Grant);
        let lost = send(granted, "m1", "t/1");
        let too_early = send(connected("t/#"), "m1", "t/1").change_right(&right, Grant);
        for (script, is_owed) in [
            (lost.clone(), false),
            (lost.clone().wait(5 * SECOND), true),
            (send(lost, "m2", "t/1").receive(2, "m2"), true),
            (too_early.wait(5 * SECOND), false),
        ] {
            let violated = violated(script.change_right(&right, Remove));
            assert_eq!(violated.contains(&"acknowledged delivery"), is_owed);
        }
    }

    #[test]
    fn revoked_member_leaves_its_group_to_the_others() {
        let filter = "$share/g/t/1";
        let alone = in_use(filter).change_right(&right("reader", Access::Subscribe), Remove);
        let without_route = alone
            .clone()
            .disconnect(1)
            .state_dump("core1", "rep2", &[], &["sub"]);
        assert_eq!(violated(without_route), [""; 0]);
        assert_eq!(violated(send(alone.clone(), "m2", "t/1")), [""; 0]);

        let script = alone.login("standby").connect(3, "standby", "rep1");
        let script = send(script.subscribe(3, filter, 1), "m2", "t/1");
        assert_eq!(violated(script.clone()), ["shared delivery"]);
        assert_eq!(violated(script.receive(3, "m2")), [""; 0]);
    }
}
