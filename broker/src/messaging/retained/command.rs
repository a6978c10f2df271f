//! Builds the command that stores a retained message, and checks it against the cluster's quota.

use quorate_model::access::UserName;
use quorate_model::ids::Timestamp;
use quorate_model::limits::MAX_RETAINED_PAYLOAD_BYTES;
use quorate_model::message_log::UnreleasedId;
use quorate_model::retained::{self, RetainedOwner};
use quorate_model::session::client_id::ClientId;
use quorate_model::stable_hash::ClientHash;
use quorate_model::state::RETAINED_EXPIRY_GRACE_MS;
use quorate_model::state::command::{Command, RetainOnce};
use quorate_model::topic::name::TopicName;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;

use crate::internode::batching::Patience;
use crate::internode::proposals::ClientWill;
use crate::shared::Shared;
use crate::state::session::SessionEntry;
use crate::util::content_hash;

/// The client to charge for a retained message. One from the admin API has none, so its topic
/// stands in for the client.
pub(crate) fn owner(
    session: Option<&SessionEntry>,
    will: Option<&ClientWill>,
    topic: &str,
) -> RetainedOwner {
    let (client, user) = match (session, will) {
        (Some(entry), _) => (entry.session.client_id(), entry.access.user()),
        (None, Some(will)) => {
            let author = will.author.as_ref();
            (&will.client, author.and_then(|author| author.user.as_ref()))
        }
        (None, None) => return RetainedOwner::new(None, content_hash(topic.as_bytes())),
    };
    RetainedOwner::new(
        user.map(UserName::as_str),
        ClientHash::from_client(client).0,
    )
}

/// Builds the command that retains the message, or clears the topic if the payload is empty.
pub(crate) fn retain_command(
    shared: &Shared,
    message: &MessageRef<'_>,
    owner: RetainedOwner,
    publisher: Option<ClientId>,
    now: MonotonicTime,
) -> Command {
    let Ok(topic) = TopicName::stored(message.topic) else {
        panic!("decoder accepted the invalid topic {:?}", message.topic);
    };
    match message.payload {
        [] => Command::ClearRetained { topic, publisher },
        payload => Command::Retain {
            topic,
            message: retained::Message {
                qos: message.meta.qos,
                payload: payload.to_vec(),
                properties: message.properties.to_vec(),
                expires: shared.stored_expiry(message.meta.expires, now),
            },
            owner,
            publisher,
        },
    }
}

/// An update does not linger if the value that it replaces expires within this time.
const EXPIRY_MARGIN_MS: u64 = 2_000;

/// Whether `command`, for which nothing waits, may linger as an update. It must replace a value
/// that the same client has retained, and that nothing is known to be about to replace or remove:
/// the update would then be ignored although it came later.
pub(crate) fn may_linger(shared: &Shared, command: &Command, now: MonotonicTime) -> bool {
    let Command::Retain { topic, owner, .. } = command else {
        return false;
    };
    let proposals = &shared.proposals;
    let control = &*shared.control;
    // The view is read last, so that a value which commits meanwhile is not missed.
    if !proposals.is_worth_lingering(Patience::Background, shared.config.batch_interval_ms())
        || proposals.has_other_writer(topic, owner)
        || shared.pending_retained.may_be_pending(topic, control, now)
    {
        return false;
    }
    let committed_by = control.cluster_time().plus_millis(EXPIRY_MARGIN_MS);
    let mut is_own = false;
    control.view(&mut |view| {
        is_own = view.cluster_version() >= 4
            && view.retained(topic).is_some_and(|retained| {
                let expires = retained.message.expires;
                retained.owner == *owner && expires.is_none_or(|expires| expires > committed_by)
            });
    });
    is_own
}

/// Makes a command that [`may_linger`] conditional, so that it cannot replace a later value.
pub(crate) fn into_update(command: Command, published_at: Timestamp) -> Command {
    let Command::Retain {
        topic,
        message,
        owner,
        publisher,
    } = command
    else {
        panic!("only `Retain` may linger: {command:?}");
    };
    Command::UpdateRetained {
        topic,
        message,
        owner,
        publisher,
        published_at,
    }
}

/// Makes the result of [`retain_command`] take effect only once for the QoS 2 message `id`.
pub(crate) fn into_once(
    command: Command,
    publisher: ClientId,
    id: UnreleasedId,
    is_retransmission: bool,
) -> Command {
    let (topic, value) = match command {
        Command::Retain {
            topic,
            message,
            owner,
            ..
        } => (topic, Some((message, owner))),
        Command::ClearRetained { topic, .. } => (topic, None),
        other => panic!("not a retain command: {other:?}"),
    };
    Command::RetainOnce(Box::new(RetainOnce {
        topic,
        value,
        publisher,
        id,
        is_retransmission,
    }))
}

/// Whether the cluster is certain to reject `command`, so that proposing it to Raft can be skipped.
/// The quota is checked against the view and only while no other retain commands are in flight,
/// since those could free quota. A retransmission is always checked: otherwise a busy node would
/// deliver it and then reject it for as long as its client repeats it. Reports the exceeded quota.
pub(crate) fn exceeds_quota(shared: &Shared, command: &Command, is_retransmission: bool) -> bool {
    let Command::Retain {
        topic,
        message,
        owner,
        ..
    } = command
    else {
        return false;
    };
    // A larger message would not fit into a proposal.
    let mut exceeds_quota = message.bytes() > MAX_RETAINED_PAYLOAD_BYTES;
    if !exceeds_quota && (is_retransmission || !shared.proposals.may_free_retained_quota()) {
        shared.control.view(&mut |view| {
            // Expired messages stay in the state for a grace period. The next Raft entries
            // delete those that expired before this time. That frees quota, so rejection is not
            // certain while any such message exists.
            let expiry_cutoff = shared
                .control
                .cluster_time()
                .minus_millis(RETAINED_EXPIRY_GRACE_MS);
            let has_expired_messages = view.retained_expired_before(expiry_cutoff).next().is_some();
            if !has_expired_messages
                && let Err(exceeded) = view.check_retained(topic, message, owner)
            {
                shared.quotas.report(exceeded, shared.clock.now());
                exceeds_quota = true;
            }
        });
    }
    exceeds_quota
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_model::retained::QoS;

    use super::*;
    use crate::runtime::fixture::{message, shared};

    #[test]
    fn empty_payload_clears_the_topic_and_oversized_one_is_not_proposed() {
        let shared = shared();
        let now = MonotonicTime::from_millis(1);
        let command = |payload: &[u8]| {
            retain_command(
                &shared,
                &message(QoS::AtMostOnce, payload),
                RetainedOwner::default(),
                None,
                now,
            )
        };
        assert_matches!(command(b""), Command::ClearRetained { .. });
        assert!(!exceeds_quota(&shared, &command(b"1"), false));
        let oversized = vec![0; MAX_RETAINED_PAYLOAD_BYTES + 1];
        assert!(exceeds_quota(&shared, &command(&oversized), false));
    }
}
