//! Why joins fail, and which failures end them.

use quorate_transport::admission::AdmissionError;

/// Why a node did not join.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error(
        "this node is a replicant; replicants find their cores by discovery and are never joined by hand"
    )]
    NotACore,
    #[error("this node is joining or leaving a cluster already")]
    Busy,
    #[error("this node is in the cluster {cluster} with {others} other nodes; it must leave first")]
    InCluster { cluster: String, others: usize },
    #[error("this node has data of its own ({what}), which joining would remove")]
    HasData { what: String },
    #[error(transparent)]
    Asking(#[from] AdmissionError),
    #[error("the join was given up")]
    GivenUp,
    #[error("the cluster has removed this node before it was through with joining")]
    Removed,
    #[error("{0}")]
    Node(String),
    #[error("this node is stopping; it goes on joining when it starts again")]
    Stopping,
}

/// How a join goes on after an attempt that did not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// It is over, and this node is in no other cluster.
    End,
    AskAgain,
    /// This node may be a member over there, and cannot go on by itself.
    AwaitOrder,
}

impl JoinError {
    pub(crate) fn is_passing(&self) -> bool {
        matches!(self, Self::Asking(error) if error.is_passing())
    }

    /// A node that may have been admitted takes nothing but a word of the cluster for
    /// a refusal. One of another cluster has none to say, and may be there since the
    /// cluster's own has moved or left.
    pub(crate) fn sequel(&self, may_be_admitted: bool, is_hopeful: bool) -> RetryDecision {
        let Self::Asking(error) = self else {
            return match may_be_admitted {
                true => RetryDecision::AwaitOrder,
                false => RetryDecision::End,
            };
        };
        match error {
            _ if error.is_passing() => RetryDecision::AskAgain,
            AdmissionError::Refused { refusal, .. } if !refusal.is_doubtful() => RetryDecision::End,
            AdmissionError::Visit { .. }
            | AdmissionError::TowardsReplicant { .. }
            | AdmissionError::Itself { .. }
            | AdmissionError::OtherPki { .. }
            | AdmissionError::NoPki { .. }
            | AdmissionError::Unanswered { .. }
            | AdmissionError::Refused { .. }
            | AdmissionError::NoCookieBack { .. }
            | AdmissionError::Unusable { .. }
                if may_be_admitted || is_hopeful =>
            {
                RetryDecision::AskAgain
            }
            _ if may_be_admitted => RetryDecision::AwaitOrder,
            _ => RetryDecision::End,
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
    fn only_the_clusters_word_ends_a_join_that_may_have_succeeded() {
        let core = || String::from("core1:4370");
        let refused = |refusal| AdmissionError::Refused {
            core: core(),
            refusal,
        };
        let undecided = refused(AdmissionRefusal::Undecided {
            detail: String::new(),
        });
        let detail = String::new;
        let error = || JoinConnectionError::Closed(String::new());
        // Before anything was asked, and after.
        for (error, before, after) in [
            (undecided, RetryDecision::AskAgain, RetryDecision::AskAgain),
            (
                refused(AdmissionRefusal::WrongProof),
                RetryDecision::End,
                RetryDecision::End,
            ),
            (
                refused(AdmissionRefusal::Token(TokenRefusal::Unknown)),
                RetryDecision::End,
                RetryDecision::End,
            ),
            (
                refused(AdmissionRefusal::WrongCookie),
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                refused(AdmissionRefusal::Distrusted { why: detail() }),
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                refused(AdmissionRefusal::Protocol(NoCommonProtocol {
                    ours: PROTOCOLS,
                    theirs: PROTOCOLS,
                })),
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::Visit {
                    core: core(),
                    error: error(),
                },
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::Unanswered {
                    core: core(),
                    error: error(),
                },
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::Unusable {
                    core: core(),
                    detail: detail(),
                },
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::TowardsReplicant { core: core() },
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::Itself { core: core() },
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::NoPki { core: core() },
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                refused(AdmissionRefusal::InNoCluster),
                RetryDecision::End,
                RetryDecision::AskAgain,
            ),
            (
                AdmissionError::NoProof,
                RetryDecision::End,
                RetryDecision::AwaitOrder,
            ),
        ] {
            let error = JoinError::from(error);
            assert_eq!(error.sequel(false, false), before, "{error}");
            assert_eq!(error.sequel(true, false), after, "{error}");
            // A core that decides later is as good as one that may have decided, as
            // long as nothing speaks against it here.
            let hopeful = match after {
                RetryDecision::AwaitOrder => before,
                asks => asks,
            };
            assert_eq!(error.sequel(false, true), hopeful, "{error}");
        }
        let has_data = JoinError::HasData {
            what: String::new(),
        };
        for is_hopeful in [false, true] {
            assert_eq!(has_data.sequel(false, is_hopeful), RetryDecision::End);
            assert_eq!(has_data.sequel(true, is_hopeful), RetryDecision::AwaitOrder);
        }
    }
}
