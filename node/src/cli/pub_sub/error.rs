//! Gives each failure of an MQTT connection its exit code and hint.

use quorate_admin::api::{Code, Problem};
use quorate_client::Error;
use quorate_mqtt::reason::ReasonCode;

use crate::terminal::Failure;

const WRONG_PORT_HINT: &str =
    "check that the port is an MQTT listener, and that --tls is given if it expects TLS";
const TLS_HINT: &str = "check that the port is a TLS listener, that its certificate names this \
                        host, and that --ca is its CA";

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let (code, hint) = match &error {
            Error::Connect(..) => (
                Code::Unavailable,
                Some("check --host and --port, and that the node is running"),
            ),
            Error::Tls(..) => (Code::Unavailable, Some(TLS_HINT)),
            Error::Lost {
                was_accepted: true, ..
            } => (Code::Unavailable, None),
            Error::Lost { .. } | Error::InvalidPacket(_) => {
                (Code::Unavailable, Some(WRONG_PORT_HINT))
            }
            Error::TimedOut(_) => (
                Code::TryAgain,
                Some("run `quorate cluster status` to check the node and the quorum"),
            ),
            Error::Refused { reason, .. } => explain_refusal(*reason),
            Error::TooLarge(_) => (
                Code::Usage,
                Some("send less, or raise mqtt.max_packet_size on the node"),
            ),
            Error::Unsupported(_) => (Code::Usage, None),
        };
        let error = error.to_string();
        let hint = hint.map(str::to_owned);
        Problem {
            error,
            hint,
            code,
            discards: None,
        }
        .into()
    }
}

const fn explain_refusal(reason: ReasonCode) -> (Code, Option<&'static str>) {
    match reason {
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
    }
}
