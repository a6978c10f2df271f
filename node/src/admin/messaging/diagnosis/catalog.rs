//! The description and the remedy of everything that a node reports about a client. None of these
//! texts includes anything that a client has chosen, because operators paste their commands.

use quorate_admin::api::FindingSeverity::{Critical, Info, Warning};
use quorate_admin::api::{Finding, FindingSeverity};
use quorate_broker::{DeliveryFailure, IncidentKind, Obstacle, RefusalCause, RequestFailure};
use quorate_core::DropCause;
use quorate_model::session::event::DisconnectCause;

use crate::terminal::with_tenant_flag;

pub(super) const CHECK_SUBSCRIBE_RULES: &str = "Find the rule with `quorate acl check --action \
    subscribe --topic TOPIC --user NAME --client ID`, then change it or add one.";
const CHECK_CLUSTER: &str = "Run `quorate cluster alarms`, and `quorate node health` on that node.";
const BACKLOG_OVER_QUOTA: &str = "backlog_over_quota";

pub(super) fn finding(
    name: &str,
    severity: FindingSeverity,
    summary: &str,
    action: &str,
) -> Finding {
    Finding {
        name: name.to_owned(),
        severity,
        summary: summary.to_owned(),
        action: action.to_owned(),
        examples: Vec::new(),
        occurrences: None,
    }
}

/// Adapts a remedy to a client of `tenant`. As written here, its commands act on the default tenant.
pub(super) fn adapt_to_tenant(finding: &mut Finding, tenant: &str, limits_stored_bytes: bool) {
    // The cores record the drops for both kinds of quota under one cause.
    if finding.name == BACKLOG_OVER_QUOTA && limits_stored_bytes {
        finding.action = format!(
            "Reconnect it sooner, or have the cluster's operator raise the tenant's quota with \
             `quorate tenant update {tenant} --max-stored-bytes SIZE`. \
             `sessions.max_backlog_messages` and `sessions.max_backlog_bytes` also apply, if set."
        );
    }
    let show = format!("`quorate tenant show {tenant}`");
    let action = finding.action.replace("`quorate tenant show`", &show);
    finding.action = with_tenant_flag(&action, tenant);
}

pub(super) fn messages(count: u64) -> String {
    match count {
        1 => "1 message".to_owned(),
        _ => format!("{count} messages"),
    }
}

pub(super) fn refusal(cause: RefusalCause) -> Finding {
    let (summary, action) = match cause {
        RefusalCause::BadCredentials => (
            "A login was refused for bad credentials",
            "Correct the device's user name, password or token, or run `quorate user passwd \
             NAME`. For a user in PostgreSQL, check its row and `auth.postgres.salt_position`. If \
             the HTTP backend responds with 404 to every client, check `auth.http.url`.",
        ),
        RefusalCause::NotAuthorized => (
            "A login was refused as not authorised",
            "Give the device valid credentials and the right to publish its will. If another user \
             holds its client ID, choose another ID or run `quorate session transfer`.",
        ),
        RefusalCause::Banned => (
            "A login was refused because of a ban",
            "Look for its ID, user or address in `quorate ban list`.",
        ),
        RefusalCause::ClientIdInvalid => (
            "A login was refused for its client ID",
            "Use an ID that `auth.client_id_pattern` and `mqtt.max_client_id_bytes` allow.",
        ),
        RefusalCause::TlsHandshake => (
            "A TLS handshake failed",
            "Check that the device uses TLS on this port, trusts the listener's CA, has the right \
             time and, if one is required, a valid certificate from the listener's `client_ca`.",
        ),
        RefusalCause::Handshake => (
            "A WebSocket or PROXY handshake failed",
            "Check the port, the WebSocket `path` and subprotocol, and that the load balancer and \
             the listener agree on `proxy_protocol`.",
        ),
        RefusalCause::ConnectTimeout => (
            "A connection timed out before its login was complete",
            "Check that the device uses this port's protocol. If it is slow, raise the listener's \
             `first_packet_timeout`, or `auth.timeout`.",
        ),
        RefusalCause::ProtocolError => (
            "A connection was refused for an invalid or unsupported CONNECT",
            "Check the device's MQTT version and will, and that it does not use TLS or WebSocket \
             on a plain MQTT port.",
        ),
        RefusalCause::PacketTooLarge => (
            "A connection was refused because a packet was too large",
            "Shorten the will or token, or raise `mqtt.max_packet_size`. If the CONNACK does not \
             fit, raise the client's Maximum Packet Size.",
        ),
        RefusalCause::QuotaExceeded => (
            "A login was refused because a quota was reached",
            "Remove unused sessions, or raise `mqtt.max_sessions` or the limit under `quotas`. \
             A tenant also has the quotas that `quorate tenant show` lists.",
        ),
        RefusalCause::ServerBusy => (
            "A connection was refused because the node was busy or unavailable",
            "If a backend or database has failed, find the error in the node's log. Otherwise run \
             `quorate cluster alarms`, and `quorate node health` on that node.",
        ),
        RefusalCause::Redirected => (
            "A login was refused because the node was being drained",
            "Connect to another node, or run `quorate node undrain`.",
        ),
        RefusalCause::ConnectionLimit => (
            "A connection was refused because the listener was full",
            "Raise the listener's `max_connections`, or add a node.",
        ),
        RefusalCause::AddressLimit => (
            "A connection was refused because its address had too many",
            "Raise the listener's `max_connections_per_address`. Behind a load balancer, use \
             `proxy_protocol`.",
        ),
        RefusalCause::DescriptorLimit => (
            "A connection was refused for lack of file descriptors",
            "Raise the node's limit on open files (`LimitNOFILE` in systemd).",
        ),
    };
    finding(
        &format!("refused_{}", cause.name()),
        Critical,
        summary,
        action,
    )
}

pub(super) fn incident(kind: IncidentKind) -> Finding {
    match kind {
        IncidentKind::Request(failure) => request(failure),
        IncidentKind::Delivery(failure) => delivery(failure),
        IncidentKind::Disconnect(cause) => disconnect(cause),
    }
}

fn request(failure: RequestFailure) -> Finding {
    let (name, summary, action) = match failure {
        RequestFailure::PublishDenied => (
            "publish_denied",
            "The ACL rules denied its publishes",
            "Find the rule with `quorate acl check --action publish --topic TOPIC --user NAME \
             --client ID`, then change it or add one.",
        ),
        RequestFailure::PublishInvalid => (
            "publish_invalid",
            "Its publishes were refused for an invalid topic",
            "Avoid reserved prefixes such as `$queue/`, stay within `mqtt.max_topic_levels`, and \
             write delays as `$delayed/SECONDS/TOPIC`.",
        ),
        RequestFailure::PayloadInvalid => (
            "payload_invalid",
            "Its publishes were refused because their payloads were not valid UTF-8",
            "Send valid UTF-8, or do not set the Payload Format Indicator.",
        ),
        RequestFailure::PublishRefused => (
            "publish_refused",
            "Its publishes were refused",
            "Find what is full with `quorate cluster alarms`, then drain it or raise its limit. A \
             tenant also has the quotas that `quorate tenant show` lists. No message above 4 MiB \
             can be stored.",
        ),
        RequestFailure::PublishNotStored => (
            "publish_not_stored",
            "Messages that it published were not retained or not stored",
            "Find what is full with `quorate cluster alarms`, then drain it or raise its limit. A \
             tenant also has the quotas that `quorate tenant show` lists. A client that publishes \
             at QoS 0 is not told.",
        ),
        RequestFailure::ByteOrderMarkAllowed => {
            return finding(
                "byte_order_mark",
                Warning,
                "Its messages had U+FEFF in a topic or property, which can disconnect subscribers \
                 that use Paho Python",
                "Remove the byte order mark on the device, or refuse such messages by setting \
                 `mqtt.allow_byte_order_mark` to false.",
            );
        }
        RequestFailure::ByteOrderMarkRefused => (
            "byte_order_mark_refused",
            "Its publishes were refused for U+FEFF in a topic or property",
            "Remove the byte order mark on the device. If no subscriber uses Paho Python, you can \
             set `mqtt.allow_byte_order_mark` to true instead.",
        ),
        RequestFailure::SubscriptionDenied => (
            "subscription_denied",
            "The ACL rules denied its subscriptions",
            CHECK_SUBSCRIBE_RULES,
        ),
        RequestFailure::SubscriptionRefused => (
            "subscription_refused",
            "Its subscriptions were refused",
            "Correct the filter, create its stream or queue, or raise the limit that the node's \
             log names, such as `mqtt.max_subscriptions`. The client must then subscribe again.",
        ),
    };
    finding(name, Critical, summary, action)
}

fn delivery(failure: DeliveryFailure) -> Finding {
    match failure {
        DeliveryFailure::QueueFull => finding(
            "dropped_queue_full",
            Critical,
            "Messages for it were dropped because its queue was full",
            "Speed the client up, use a persistent session at QoS 1, or raise \
             `mqtt.max_queue_messages` and `mqtt.max_queue_bytes`.",
        ),
        DeliveryFailure::Expired => finding(
            "dropped_expired",
            Warning,
            "Messages for it expired before they could be sent",
            "Speed the client up, or publish with a longer Message Expiry Interval.",
        ),
        DeliveryFailure::TooLarge => finding(
            "delivery_too_large",
            Critical,
            "Messages were not sent to it because they were too large for it",
            "Raise the Maximum Packet Size in the client's CONNECT, or publish smaller messages.",
        ),
        DeliveryFailure::Denied => finding(
            "delivery_denied",
            Warning,
            "Messages were not sent to it because the ACL rules denied their topics",
            CHECK_SUBSCRIBE_RULES,
        ),
        DeliveryFailure::MemoryLimit => finding(
            "dropped_memory_limit",
            Critical,
            "Messages for it were dropped because its node was short of memory",
            "Speed the client up, use a persistent session at QoS 1, or raise `node.max_memory`.",
        ),
        DeliveryFailure::SessionEnded => finding(
            "dropped_session_ended",
            Warning,
            "Unsent or unacknowledged messages were dropped when its connection or session ended",
            "Use QoS 1 and a persistent session whose expiry outlasts the client's absences.",
        ),
        DeliveryFailure::StreamGap => finding(
            "stream_gap",
            Critical,
            "A stream removed messages before the client had read that far",
            "Speed the client up, or lengthen the retention with `quorate stream update`.",
        ),
    }
}

fn disconnect(cause: DisconnectCause) -> Finding {
    let (severity, summary, action) = match cause {
        DisconnectCause::KeepAliveTimeout => (
            Warning,
            "It was disconnected because its keep-alive timed out",
            "Check its network, and that its application does not block the MQTT library. \
             Otherwise lengthen its keep-alive.",
        ),
        DisconnectCause::TakenOver => (
            Warning,
            "Its connection was taken over by another with the same client ID",
            "If this repeats, check that each device has its own ID.",
        ),
        DisconnectCause::Kicked => (
            Warning,
            "It was disconnected by an administrative action",
            "Look for the action in `quorate audit list`.",
        ),
        DisconnectCause::NotAuthorized => (
            Critical,
            "It was disconnected as not authorised",
            "Renew credentials that have expired or changed, and check `quorate ban list`. \
             `auth.deny_action` can also disconnect a client for a denied publish.",
        ),
        DisconnectCause::ProtocolError => (
            Critical,
            "It was disconnected for an invalid packet",
            "Follow its packets with `quorate trace --client ID`.",
        ),
        DisconnectCause::ObjectChanged => (
            Critical,
            "It was disconnected because its stream or queue was changed or deleted",
            "Restore the stream or queue, or adapt the client's filter.",
        ),
        DisconnectCause::PacketTooLarge => (
            Critical,
            "It was disconnected because a packet was too large",
            "Send smaller messages, or raise `mqtt.max_packet_size` and, for WebSocket, the \
             listener's `max_message_size`.",
        ),
        DisconnectCause::QuotaExceeded => (
            Critical,
            "It was disconnected for exceeding a quota",
            "See the findings about dropped messages and refused publishes. If there are none, \
             check `node.max_memory` and `mqtt.max_partial_packet_bytes`.",
        ),
        DisconnectCause::ServerBusy => (
            Critical,
            "It was disconnected because its node was busy or unavailable",
            CHECK_CLUSTER,
        ),
        DisconnectCause::Normal
        | DisconnectCause::TcpClosed
        | DisconnectCause::Redirected
        | DisconnectCause::Shutdown
        | DisconnectCause::NodeDown => (
            Info,
            "Its connection ended",
            "Have the client reconnect automatically.",
        ),
    };
    finding(
        &format!("disconnected_{}", cause.name()),
        severity,
        summary,
        action,
    )
}

pub(super) fn backlog_loss(cause: DropCause) -> Finding {
    let (name, summary, action) = match cause {
        DropCause::ConsumerEnded => (
            "backlog_discarded",
            "Its backlog was dropped because its session expired or was deleted",
            "Connect without a clean start, and with a session expiry that outlasts the client's \
             absences. `mqtt.session_expiry_max` limits that.",
        ),
        DropCause::MessageExpired => (
            "backlog_expired",
            "Messages expired in its backlog",
            "Raise `sessions.max_message_age` or the Message Expiry Interval.",
        ),
        DropCause::BacklogQuota => (
            BACKLOG_OVER_QUOTA,
            "Its oldest messages were dropped because its backlog reached its quota",
            "Reconnect it sooner, or raise `sessions.max_backlog_messages` and \
             `sessions.max_backlog_bytes`. In a tenant, also check what fills the quota of stored \
             bytes with `quorate tenant show`.",
        ),
        DropCause::Lost => (
            "backlog_damaged",
            "Messages were discarded because they were damaged on every replica",
            "Check the disks of the cores.",
        ),
        DropCause::LogFull => (
            "backlog_evicted",
            "Its oldest messages were dropped because the message log was full",
            "Drain the backlogs in `quorate session list --by-backlog`, or raise \
             `sessions.max_log_bytes`.",
        ),
    };
    finding(name, Critical, summary, action)
}

pub(super) fn unused_tls() -> Finding {
    finding(
        "unused_tls",
        Warning,
        "A connection was closed right after its TLS handshake",
        "Check that the device accepts the listener's certificate and its host name. If the \
         address is a load balancer's, these may be its health checks.",
    )
}

pub(super) fn not_forwarded() -> Finding {
    finding(
        "not_forwarded",
        Warning,
        "QoS 0 messages, possibly for this client, were dropped on the way to its node",
        "Look for a congested or broken link with `quorate cluster alarms`. Publish at QoS 1 what \
         must not be lost.",
    )
}

pub(super) fn old_password() -> Finding {
    finding(
        "old_password",
        Warning,
        "It last logged in with its user's old password",
        "Give the device the new password. `quorate user list` shows when the old one ends.",
    )
}

pub(super) fn obstacle(obstacle: Obstacle) -> Finding {
    match obstacle {
        Obstacle::WindowFull { inflight } => finding(
            "window_full",
            Warning,
            &format!(
                "Its in-flight window is full, with {} unacknowledged",
                messages(inflight as u64)
            ),
            "Have the application acknowledge sooner. If it acknowledges in batches, raise its \
             Receive Maximum, and the first limit that applies: `mqtt.max_inflight_by_user`, the \
             listener's `max_inflight` or `mqtt.max_inflight`. It must then reconnect.",
        ),
        Obstacle::WindowBlocked { inflight } => finding(
            "window_full",
            Warning,
            &format!(
                "Its in-flight window is held up by {} unacknowledged",
                messages(inflight as u64)
            ),
            "Have the application acknowledge its oldest messages. If they are large or many, \
             raise `mqtt.max_inflight_bytes`.",
        ),
        Obstacle::Unacknowledged { inflight } => finding(
            "unacknowledged",
            Info,
            &format!("It has yet to acknowledge {}", messages(inflight as u64)),
            "If this lasts, check its application. A queue sends it no more jobs than its \
             prefetch, which `quorate queue update NAME --prefetch N` raises.",
        ),
        Obstacle::Withheld => finding(
            "messages_withheld",
            Critical,
            "Stored messages are withheld until it regains the right to receive them",
            CHECK_SUBSCRIBE_RULES,
        ),
        Obstacle::SocketFull => finding(
            "socket_full",
            Warning,
            "It reads from its connection more slowly than messages arrive",
            "Check its bandwidth, and that its application does not block the MQTT library.",
        ),
        Obstacle::RateLimited => finding(
            "rate_limited",
            Warning,
            "Its packets are delayed by the listener's rate limit",
            "Publish less, or raise the listener's `max_messages_rate` and `max_bytes_rate`.",
        ),
        Obstacle::TenantRate => finding(
            "tenant_rate",
            Warning,
            "Its packets are delayed because its tenant has used up its rate",
            "Find the largest publishers with `quorate client top`, or raise the rates that \
             `quorate tenant show` lists.",
        ),
        Obstacle::Backpressure => finding(
            "backpressure",
            Warning,
            "Its packets are delayed by backpressure",
            CHECK_CLUSTER,
        ),
        Obstacle::Fenced => finding(
            "node_fenced",
            Critical,
            "Its node has no lease, so it acknowledges nothing",
            CHECK_CLUSTER,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_name_the_quotas_of_the_tenant() {
        for limits_stored_bytes in [false, true] {
            let mut loss = backlog_loss(DropCause::BacklogQuota);
            adapt_to_tenant(&mut loss, "acme", limits_stored_bytes);
            let is_named = loss.action.contains("update acme --max-stored-bytes");
            assert_eq!(is_named, limits_stored_bytes);
        }
        let mut refused = refusal(RefusalCause::QuotaExceeded);
        adapt_to_tenant(&mut refused, "acme", false);
        assert!(refused.action.contains("`quorate tenant show acme`"));
    }
}
