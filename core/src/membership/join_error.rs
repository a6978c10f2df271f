//! The errors that a core can meet when it tries to join a cluster, and the retry policy for each.
//!
//! Once the node may have been admitted, only a definite refusal ends the join; otherwise the
//! cluster could be left with a member that never starts.

use quorate_transport::admission::AdmissionError;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error(
        "this node is a replicant; replicants find their cores through discovery and cannot be \
         joined manually"
    )]
    NotACore,
    #[error("this node is already joining or leaving a cluster")]
    Busy,
    #[error(
        "this node is in cluster {cluster} with {other_members} other {nodes}; it must leave first",
        nodes = if *other_members == 1 { "node" } else { "nodes" }
    )]
    InCluster {
        cluster: String,
        other_members: usize,
    },
    #[error(
        "this node is already in cluster {cluster}, but cannot confirm that: it reaches no quorum, \
         or the named core is down"
    )]
    Unconfirmed { cluster: String },
    #[error("this node has data of its own ({summary}), which joining would delete")]
    HasData { summary: String },
    #[error("this node has not loaded its own data yet, which joining would delete")]
    NotLoaded,
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error("the join was cancelled")]
    Cancelled,
    #[error("the cluster removed this node before it finished joining")]
    Removed,
    /// A local failure, such as a disk error.
    #[error("{0}")]
    Node(String),
    #[error("this node is stopping; it will resume joining after a restart")]
    Stopping,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// End the join; the target cluster does not have this node as a member.
    GiveUp,
    Retry,
    /// The node may have been admitted, but cannot continue without an operator.
    WaitForOperator,
}

impl JoinError {
    pub(crate) fn node(error: impl ToString) -> Self {
        Self::Node(error.to_string())
    }

    /// Whether a core refused only because it is unavailable for now, so that the same request may
    /// succeed later. Connection errors do not count as transient.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Admission(error) if error.is_transient())
    }

    /// Decides how to continue after this error.
    ///
    /// `may_have_been_admitted` means that an admission request may already have succeeded. In that
    /// case only a definite refusal ends the join. An error such as a wrong cookie is
    /// *inconclusive*, because a node of another cluster may have taken over the address, so it is
    /// retried. Inconclusive errors are also retried if `saw_transient_error`, that is, if an
    /// earlier attempt reached a core that may admit the node later.
    pub(crate) fn retry_decision(
        &self,
        may_have_been_admitted: bool,
        saw_transient_error: bool,
    ) -> RetryDecision {
        if *self == Self::NotLoaded {
            return RetryDecision::Retry;
        }
        // Of the other errors, only those from the admission request are retried automatically.
        let Self::Admission(error) = self else {
            return if may_have_been_admitted {
                RetryDecision::WaitForOperator
            } else {
                RetryDecision::GiveUp
            };
        };
        match error {
            _ if error.is_transient() => RetryDecision::Retry,
            // A definite refusal.
            AdmissionError::Refused { refusal, .. } if !refusal.is_inconclusive() => {
                RetryDecision::GiveUp
            }
            AdmissionError::Connection { .. }
            | AdmissionError::NotACore { .. }
            | AdmissionError::SelfConnection { .. }
            | AdmissionError::UntrustedCertificate { .. }
            | AdmissionError::ExternalCertificateRequired { .. }
            | AdmissionError::NoResponse { .. }
            | AdmissionError::Refused { .. }
            | AdmissionError::InvalidCookieProof { .. }
            | AdmissionError::InvalidResponse { .. }
                if may_have_been_admitted || saw_transient_error =>
            {
                RetryDecision::Retry
            }
            // Retrying cannot fix the remaining errors, such as having neither token nor cookie.
            _ if may_have_been_admitted => RetryDecision::WaitForOperator,
            _ => RetryDecision::GiveUp,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::rules::TokenRefusal;
    use quorate_transport::admission::AdmissionRefusal;
    use quorate_transport::{JoinConnectionError, NoCommonProtocol, PROTOCOLS};

    use super::*;

    #[test]
    fn only_definite_refusal_ends_a_possibly_admitted_join() {
        use RetryDecision::{GiveUp, Retry, WaitForOperator};
        let core = || String::from("core1:4370");
        let refused = |refusal| AdmissionError::Refused {
            core: core(),
            refusal,
        };
        // The decisions at first, after a possible admission, and after a transient error.
        let check = |error: JoinError, expected: [RetryDecision; 3]| {
            let decisions = [(false, false), (true, false), (false, true)]
                .map(|(admitted, transient)| error.retry_decision(admitted, transient));
            assert_eq!(decisions, expected, "{error}");
        };
        let detail = String::new;
        let transient = refused(AdmissionRefusal::Unavailable { detail: detail() });
        check(transient.into(), [Retry; 3]);
        check(JoinError::NotLoaded, [Retry; 3]);
        for definite in [
            AdmissionRefusal::InvalidProof,
            AdmissionRefusal::Token(TokenRefusal::Unknown),
        ] {
            check(refused(definite).into(), [GiveUp; 3]);
        }
        let closed = || JoinConnectionError::Closed(String::new());
        for inconclusive in [
            refused(AdmissionRefusal::WrongCookie),
            refused(AdmissionRefusal::NotInCluster),
            refused(AdmissionRefusal::UntrustedCertificate { reason: detail() }),
            refused(AdmissionRefusal::Protocol(NoCommonProtocol {
                ours: PROTOCOLS,
                theirs: PROTOCOLS,
            })),
            AdmissionError::Connection {
                core: core(),
                error: closed(),
            },
            AdmissionError::NoResponse {
                core: core(),
                error: closed(),
            },
            AdmissionError::InvalidResponse {
                core: core(),
                detail: detail(),
            },
            AdmissionError::NotACore { core: core() },
            AdmissionError::SelfConnection { core: core() },
            AdmissionError::ExternalCertificateRequired { core: core() },
        ] {
            check(inconclusive.into(), [GiveUp, Retry, Retry]);
        }
        let needs_operator = [GiveUp, WaitForOperator, GiveUp];
        check(AdmissionError::NoProof.into(), needs_operator);
        let has_data = JoinError::HasData { summary: detail() };
        assert_eq!(has_data.retry_decision(true, true), WaitForOperator);
        check(has_data, needs_operator);
    }
}
