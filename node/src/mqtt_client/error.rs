//! The failures of an MQTT connection, each with its exit code and hint.

use std::fmt::Display;

use quorate_admin::api::{Code, Problem};
use quorate_mqtt::packet::Diagnostics;
use quorate_mqtt::reason::ReasonCode;

const WRONG_PORT_HINT: &str =
    "check that the port is an MQTT listener, and that --tls is given if it expects TLS";

/// Describes an error reason code from the server. `what` says what the server did.
pub(super) fn refused(what: &str, reason: ReasonCode, diagnostics: Diagnostics<'_>) -> Problem {
    let mut error = format!("the server {what}: {reason} (0x{:02x})", reason.byte());
    if let Some(detail) = diagnostics.reason_string {
        error.push_str(&format!(": {detail}"));
    }
    let (code, hint) = match reason {
        ReasonCode::BadUserNameOrPassword | ReasonCode::BadAuthenticationMethod => {
            (Code::Unauthenticated, Some("check --user and --password"))
        }
        ReasonCode::NotAuthorized => (
            Code::NotAllowed,
            Some("check --user and --password, and test the rules with `quorate acl check`"),
        ),
        ReasonCode::Banned => (Code::NotAllowed, Some("see `quorate ban list`")),
        ReasonCode::SessionTakenOver => (
            Code::Unavailable,
            Some("another client uses the same client ID; choose a different one"),
        ),
        ReasonCode::ServerBusy
        | ReasonCode::QuotaExceeded
        | ReasonCode::MessageRateTooHigh
        | ReasonCode::ConnectionRateExceeded => (Code::TryAgain, None),
        ReasonCode::ClientIdentifierNotValid
        | ReasonCode::TopicFilterInvalid
        | ReasonCode::TopicNameInvalid
        | ReasonCode::PacketTooLarge
        | ReasonCode::PayloadFormatInvalid
        | ReasonCode::RetainNotSupported
        | ReasonCode::QoSNotSupported
        | ReasonCode::SharedSubscriptionsNotSupported
        | ReasonCode::WildcardSubscriptionsNotSupported => (Code::Usage, None),
        _ => (Code::Unavailable, None),
    };
    let hint = hint.map(str::to_owned);
    Problem { error, hint, code }
}

pub(super) fn lost(reason: impl Display, was_accepted: bool) -> Problem {
    let problem = Problem::new(Code::Unavailable, format!("connection lost: {reason}"));
    if was_accepted {
        problem
    } else {
        problem.with_hint(WRONG_PORT_HINT)
    }
}

pub(super) fn invalid(reason: impl Display) -> Problem {
    let error = format!("invalid packet from the server: {reason}");
    Problem::new(Code::Unavailable, error).with_hint(WRONG_PORT_HINT)
}

pub(super) fn timed_out(awaited: &str) -> Problem {
    Problem::new(Code::TryAgain, format!("timed out waiting for {awaited}"))
        .with_hint("run `quorate cluster status` to check the node and the quorum")
}
