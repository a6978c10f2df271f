//! Converts internal errors into the `Problem`s that operators see, adding a hint and a `Code`,
//! which determines the HTTP status and exit code.

use std::fmt::Display;

use quorate_admin::api::{Code, Problem};
use quorate_core::ProposeError;
use quorate_core::{InitError, JoinError, LeaveError, NodeError, OperationError, QueryError};
use quorate_model::access::TenantRejection;
use quorate_model::access::command::AccessRejection;
use quorate_model::admin::AdminRejection;
use quorate_model::cluster::rules::{JoinRefusal, LeaveRefusal};
use quorate_model::cluster::shard_map::ResizeRejection;
use quorate_model::object::CatalogRejection;
use quorate_model::protocol::control::ControlResponse;
use quorate_model::state::reply::Rejection;
use quorate_replicant::ReplicantError;
use quorate_transport::admission::{AdmissionError, AdmissionRefusal};
use quorate_transport::{CredentialsError, JoinConnectionError};
use rustix::io::Errno;

use crate::data_dir::DataDirError;
use crate::pki::PkiError;

const NEW_TOKEN_HINT: &str =
    "create a new token on a core of that cluster: quorate token create --role core";
const URI_SAN_HINT: &str = "the certificate needs this node's URI SAN, \
    quorate://pki/ROLES/NAME@HOST; see docs/guides/security.md#node-certificates";
const MATCHING_CA_HINT: &str = "set transport.cert, transport.key and transport.ca to files \
    from that cluster's external CA, or unset them if it has none, then restart this node; \
    see docs/guides/security.md#node-certificates";
const VALID_CERTIFICATE_HINT: &str = "set transport.cert to a currently valid certificate \
    issued by a CA in that core's transport.ca, then restart this node";
/// When new cores form a cluster, each durably promises to join the one that a chosen node will
/// create. This hint is for a core that is bound by such a promise; "that node" is the chosen one.
const PROMISED_HINT: &str = "start that node so that it forms the cluster; if it is permanently \
    lost, stop this node, delete its data directory (it holds no data yet) and start it again";
const REACHABLE_HINT: &str =
    "check that a core is running there and that its transport port (UDP) is reachable";
/// Why a core without discovery is in no cluster.
pub(crate) const LOST_DATA: &str = "this host has not joined its cluster yet, or has lost its \
    data; unless `quorate setup join` is running, run `quorate setup invite --core NAME@HOST` for \
    it on another core, or restore a backup";
const STATUS_HINT: &str = "check which nodes are up: quorate cluster status";
pub(crate) const LEAVE_HINT: &str = "only if it is to move to another cluster: quorate node leave";
pub(crate) const WIPE_HINT: &str = "add --wipe to discard this node's data";
pub(super) const UNKNOWN_CLIENT_HINT: &str =
    "run `quorate client list`, or `quorate session list` for offline clients";
pub(super) const UNKNOWN_KEY_HINT: &str = "run `quorate api-key list` to see the IDs";

pub(crate) fn from_operation_error(error: &OperationError) -> Problem {
    match error {
        OperationError::Join(error) => from_join_error(error),
        OperationError::Leave(error) => from_leave_error(error),
    }
}

pub(crate) fn from_join_error(error: &JoinError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        JoinError::NotACore => problem(Code::Configuration)
            .with_hint("set cluster.discovery_strategy; see docs/guides/discovery.md"),
        JoinError::Busy => {
            problem(Code::TryAgain).with_hint("check progress: quorate cluster status")
        }
        JoinError::InCluster { .. } => problem(Code::NotAllowed).with_hint(LEAVE_HINT),
        JoinError::Unconfirmed { .. } => problem(Code::TryAgain).with_hint(STATUS_HINT),
        JoinError::HasData { .. } => problem(Code::NotAllowed).with_hint(WIPE_HINT),
        JoinError::NotLoaded => problem(Code::TryAgain).with_hint(WIPE_HINT),
        JoinError::Admission(error) => from_admission_error(error),
        JoinError::Cancelled => problem(Code::TryAgain).with_hint(STATUS_HINT),
        JoinError::Removed => problem(Code::NotAllowed).with_hint("join again: quorate node join"),
        JoinError::Node(_) => problem(Code::Internal),
        JoinError::Stopping => problem(Code::TryAgain),
    }
}

pub(crate) fn from_admission_error(error: &AdmissionError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        AdmissionError::NoProof => problem(Code::Usage).with_hint(
            "create a token on a core of that cluster: quorate token create --role core",
        ),
        AdmissionError::Token(_) => problem(Code::Usage).with_hint(NEW_TOKEN_HINT),
        AdmissionError::Connection { error: cause, .. } => match cause {
            JoinConnectionError::UnknownCa { .. } => problem(Code::NotAllowed)
                .with_hint("use a token created by the cluster at this address"),
            JoinConnectionError::Timeout { .. } => {
                problem(Code::TryAgain).with_hint(REACHABLE_HINT)
            }
            JoinConnectionError::Unreachable { .. }
            | JoinConnectionError::InvalidIdentity(_)
            | JoinConnectionError::Closed(_)
            | JoinConnectionError::Credentials(_)
            | JoinConnectionError::Endpoint(_) => {
                problem(Code::Unavailable).with_hint(REACHABLE_HINT)
            }
        },
        AdmissionError::Refused { refusal, .. } => from_admission_refusal(error, refusal),
        AdmissionError::NoResponse { .. } => problem(Code::TryAgain).with_hint(STATUS_HINT),
        AdmissionError::InvalidCookieProof { .. } => problem(Code::NotAllowed)
            .with_hint("check the address: the responding node is not in your cluster"),
        AdmissionError::InvalidResponse { .. } => {
            problem(Code::Unavailable).with_hint("run the same version on both nodes")
        }
        AdmissionError::SelfConnection { .. } => {
            problem(Code::Usage).with_hint("specify a core of the cluster to join, not this node")
        }
        AdmissionError::NotACore { .. } => problem(Code::NotAllowed)
            .with_hint("replicants cannot admit nodes; pass a core of that cluster to --core"),
        AdmissionError::UntrustedCertificate { .. }
        | AdmissionError::ExternalCertificateRequired { .. } => {
            problem(Code::Configuration).with_hint(MATCHING_CA_HINT)
        }
        AdmissionError::Key(_) => problem(Code::Internal),
    }
}

fn from_admission_refusal(error: &AdmissionError, refusal: &AdmissionRefusal) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match refusal {
        AdmissionRefusal::Token(_) | AdmissionRefusal::InvalidProof => {
            problem(Code::NotAllowed).with_hint(NEW_TOKEN_HINT)
        }
        AdmissionRefusal::WrongCookie => problem(Code::NotAllowed)
            .with_hint("use a token, or the same node.cookie and cluster.name on both nodes"),
        AdmissionRefusal::WrongReplicantSecret => problem(Code::NotAllowed)
            .with_hint("use the same node.replicant_secret and cluster.name on both nodes"),
        AdmissionRefusal::Rejected(Rejection::Join(JoinRefusal::NameTaken { name, .. })) => {
            problem(Code::NotAllowed).with_hint(format!(
                "choose a different node.name or, if the other node is permanently lost, run: \
                 quorate cluster force-leave {name}"
            ))
        }
        AdmissionRefusal::Rejected(_) => problem(Code::NotAllowed),
        AdmissionRefusal::UntrustedCertificate { .. } => {
            problem(Code::Configuration).with_hint(VALID_CERTIFICATE_HINT)
        }
        AdmissionRefusal::Unavailable { .. } => problem(Code::TryAgain).with_hint(STATUS_HINT),
        AdmissionRefusal::NotInCluster => problem(Code::NotAllowed)
            .with_hint("wait for discovery, or create a cluster on that node: quorate node init"),
        AdmissionRefusal::Malformed { .. } | AdmissionRefusal::Protocol(_) => {
            problem(Code::Unavailable).with_hint("run the same version on both nodes")
        }
    }
}

pub(crate) fn from_leave_error(error: &LeaveError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        LeaveError::NotInCluster => problem(Code::NotAllowed),
        LeaveError::Busy => {
            problem(Code::TryAgain).with_hint("check progress: quorate cluster status")
        }
        LeaveError::NotAllowed(detail) => {
            problem(Code::NotAllowed).with_hint(leave_refusal_hint(detail))
        }
        LeaveError::UnknownNode(_) => problem(Code::NotFound).with_hint(STATUS_HINT),
        LeaveError::Unavailable(_) | LeaveError::StillInProgress => {
            problem(Code::TryAgain).with_hint(STATUS_HINT)
        }
        LeaveError::Node(_) => problem(Code::Internal),
    }
}

/// Returns the hint for a refused leave. The leader sends only the text of its `LeaveRefusal`, so
/// the variant is identified by comparing messages.
fn leave_refusal_hint(detail: &str) -> &'static str {
    let matches_refusal = |refusal: LeaveRefusal| refusal.to_string() == detail;
    if matches_refusal(LeaveRefusal::LastCore) {
        "join another core first or, to delete the cluster, stop this node and remove its \
         data directory"
    } else if matches_refusal(LeaveRefusal::StillAlive) {
        "run `quorate node leave` on that node or, if it is a replicant, stop it and retry"
    } else {
        STATUS_HINT
    }
}

pub(crate) fn from_init_error(error: &InitError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        InitError::InCluster { .. } => problem(Code::NotAllowed).with_hint(STATUS_HINT),
        InitError::Joining | InitError::Stopping => problem(Code::TryAgain),
        InitError::HasEarlierData { .. } => problem(Code::NotAllowed).with_hint(
            "the data directory may be the only copy: start the other cores, or see \
             docs/guides/replace-a-core.md; to start empty, stop this node and move the directory \
             aside",
        ),
        // The discovery backend, such as etcd, did not register the new cluster.
        InitError::ClaimFailed(_) => problem(Code::NotAllowed),
        InitError::Promised { .. } => problem(Code::NotAllowed).with_hint(PROMISED_HINT),
        InitError::Node(_) => problem(Code::Internal),
    }
}

pub(crate) fn from_query_error(error: &QueryError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        QueryError::NotInCluster => problem(Code::NotAllowed)
            .with_hint("run `quorate node join --core NAME@HOST` or `quorate node init`"),
        QueryError::Propose(
            ProposeError::Rejected(_) | ProposeError::Timeout | ProposeError::NotSent,
        )
        | QueryError::Read(_) => problem(Code::TryAgain).with_hint(STATUS_HINT),
        QueryError::Propose(_) => problem(Code::TryAgain),
        QueryError::TokenOutcomeUnknown { id } => problem(Code::TryAgain).with_hint(format!(
            "once the cluster has a quorum, run `quorate token revoke {id}` and create a new token"
        )),
        QueryError::ExternalCa => problem(Code::NotAllowed)
            .with_hint("replace the transport.cert and transport.ca files and restart the node"),
        QueryError::NoRotation => {
            problem(Code::NotAllowed).with_hint("start a rotation: quorate cluster rotate-ca")
        }
        QueryError::OldCaStillNeeded { .. } => problem(Code::TryAgain).with_hint(
            "running nodes renew their certificates by themselves, so try again shortly; start \
             any that are down, or remove a lost one with `quorate cluster force-leave NAME`",
        ),
        QueryError::Rejected(Rejection::RotationInProgress) => {
            problem(Code::NotAllowed).with_hint("finish it: quorate cluster rotate-ca --finish")
        }
        QueryError::Rejected(Rejection::Token(_)) => {
            problem(Code::NotAllowed).with_hint("list the tokens: quorate token list")
        }
        QueryError::Rejected(_) => problem(Code::NotAllowed),
        QueryError::Internal(_) => problem(Code::Internal),
    }
}

pub(super) fn from_admin_rejection(rejection: &AdminRejection) -> Problem {
    let problem = |code| Problem::new(code, rejection.to_string());
    match rejection {
        AdminRejection::NoSuchKey(_) => problem(Code::NotFound).with_hint(UNKNOWN_KEY_HINT),
        AdminRejection::NoSuchOperator(_) => {
            problem(Code::NotFound).with_hint("list the operators: quorate operator list")
        }
        AdminRejection::OperatorExists(_) => problem(Code::Conflict)
            .with_hint("to change its password, run `quorate operator passwd`"),
        AdminRejection::TooManyKeys | AdminRejection::TooManyOperators => {
            problem(Code::Conflict).with_hint("remove unused ones first")
        }
        AdminRejection::InvalidKeyName | AdminRejection::HashTooLong => problem(Code::Usage),
        AdminRejection::KeyIdInUse(_) => problem(Code::TryAgain),
        AdminRejection::StaleLogin => problem(Code::Unauthenticated),
    }
}

pub(super) fn from_rejection(rejection: &Rejection) -> Problem {
    match rejection {
        Rejection::Access(rejection) => from_access_rejection(rejection),
        Rejection::Admin(rejection) => from_admin_rejection(rejection),
        Rejection::Catalog(rejection) => from_catalog_rejection(rejection),
        Rejection::ConfigChanged => Problem::new(Code::TryAgain, rejection.to_string()),
        Rejection::Resize(ResizeRejection::InProgress) => {
            Problem::new(Code::Conflict, rejection.to_string())
                .with_hint("run `quorate cluster resize` without options to follow it")
        }
        Rejection::Resize(ResizeRejection::TooManyShards { .. }) => {
            Problem::new(Code::Usage, rejection.to_string())
        }
        Rejection::TenantDeleted => Problem::new(Code::Conflict, rejection.to_string()),
        Rejection::NoSuchClient => {
            Problem::new(Code::NotFound, rejection.to_string()).with_hint(UNKNOWN_CLIENT_HINT)
        }
        _ => Problem::new(Code::NotAllowed, rejection.to_string()),
    }
}

fn from_catalog_rejection(rejection: &CatalogRejection) -> Problem {
    let problem = |code| Problem::new(code, rejection.to_string());
    match rejection {
        CatalogRejection::Exists(kind, name) => {
            let name = name.plain();
            problem(Code::Conflict)
                .with_hint(format!("to change it, run `quorate {kind} update {name}`"))
        }
        CatalogRejection::Deleted
        | CatalogRejection::NoStream(_)
        | CatalogRejection::NoSchema(_) => problem(Code::NotFound),
        CatalogRejection::Changed => problem(Code::TryAgain),
        CatalogRejection::FixedSetting
        | CatalogRejection::FixedStream
        | CatalogRejection::FixedSpan
        | CatalogRejection::TenantShare
        | CatalogRejection::TooManyPartitions
        | CatalogRejection::StreamInUse(_)
        | CatalogRejection::SchemaInUse(_)
        | CatalogRejection::SchemaLimit
        | CatalogRejection::TooManySinks
        | CatalogRejection::TooMany => problem(Code::Conflict),
        CatalogRejection::Invalid(_) => problem(Code::Usage),
    }
}

fn from_tenant_rejection(rejection: &TenantRejection) -> Problem {
    let problem = |code| Problem::new(code, rejection.to_string());
    match rejection {
        TenantRejection::Exists(name) => problem(Code::Conflict)
            .with_hint(format!("to change it, run `quorate tenant update {name}`")),
        TenantRejection::Reserved(_) => problem(Code::Usage).with_hint("choose another name"),
        TenantRejection::AmbiguousLogin(_) => problem(Code::Conflict)
            .with_hint("choose another name; for a user or operator of a tenant, pass --tenant"),
        TenantRejection::TooManyRulesInScope => problem(Code::Conflict).with_hint(
            "combine rules by using wildcards, ${username} or ${clientid} in their topics",
        ),
        TenantRejection::Changed => problem(Code::TryAgain),
        TenantRejection::LongList => problem(Code::Usage),
        TenantRejection::Deleted
        | TenantRejection::TooMany
        | TenantRejection::AuthorityInUse(_) => problem(Code::Conflict),
    }
}

fn from_access_rejection(rejection: &AccessRejection) -> Problem {
    let (code, hint) = match rejection {
        AccessRejection::UserExists(_) => (
            Code::Conflict,
            "to change its password, run `quorate user passwd`",
        ),
        AccessRejection::NoSuchUser(_) => (Code::NotFound, "list the users: quorate user list"),
        AccessRejection::NotRevoked(_) => (Code::NotFound, "list them: quorate user revocations"),
        AccessRejection::TooManyRevocations => (
            Code::Conflict,
            "forget those whose credentials have expired: quorate user reinstate NAME --undo",
        ),
        AccessRejection::ReservedName(_) => (Code::Usage, "choose another name"),
        AccessRejection::RuleChanged(_) => (Code::TryAgain, "check it with `quorate acl list`"),
        AccessRejection::NoSuchRule(_) => (Code::NotFound, "list the rules: quorate acl list"),
        AccessRejection::DeclaredUser(_) | AccessRejection::DeclaredRule(_) => (
            Code::Conflict,
            "edit the file that auth.file names, on every core",
        ),
        AccessRejection::TooManyUsers => (
            Code::Conflict,
            "remove unused users, or authenticate clients by certificate or JWT",
        ),
        AccessRejection::TooManyRules | AccessRejection::TooManyRulesInScope => (
            Code::Conflict,
            "combine rules by using wildcards, ${username} or ${clientid} in their topics",
        ),
        AccessRejection::HashTooLong
        | AccessRejection::RuleTooLong
        | AccessRejection::TooManyEdits => (
            Code::Usage,
            "see the limits in docs/guides/authorization.md",
        ),
        AccessRejection::Tenant(rejection) => return from_tenant_rejection(rejection),
        AccessRejection::ImportInProgress => (Code::TryAgain, "try again when it has finished"),
        AccessRejection::ImportDiscarded => (Code::TryAgain, STATUS_HINT),
    };
    Problem::new(code, rejection.to_string()).with_hint(hint)
}

pub(super) fn unexpected_response(response: &ControlResponse) -> Problem {
    Problem::new(Code::Internal, format!("unexpected response: {response:?}"))
}

pub(super) fn not_in_cluster() -> Problem {
    Problem::new(Code::Unavailable, "this node is not in a cluster yet")
        .with_hint("run `quorate cluster status` to see its progress")
}

pub(crate) fn from_data_dir_error(error: &DataDirError) -> Problem {
    match error {
        DataDirError::Locked(_) => Problem::new(Code::TryAgain, error.to_string())
            .with_hint("give each node its own node.data_dir, or stop the other node"),
        DataDirError::WritableByOthers { path, .. } => {
            Problem::new(Code::Configuration, error.to_string()).with_hint(format!(
                "run `chmod 700 {0}`, or set node.data_dir to a new subdirectory of it",
                path.display()
            ))
        }
        DataDirError::ForeignLink(link) => Problem::new(Code::Configuration, error.to_string())
            .with_hint(format!(
                "run the command as that user; or, if you trust the link, run `chown -h root {}`",
                link.display()
            )),
        DataDirError::Unusable { .. } => Problem::new(Code::Configuration, error.to_string())
            .with_hint("set node.data_dir to a directory that this user can write to"),
    }
}

/// Gives a node that stops for lack of disk space an exit code after which it is restarted. The
/// cause is known only as text, because it may have passed through sled and openraft.
pub(crate) fn retry_if_disk_is_full(problem: Problem) -> Problem {
    let causes = [Errno::NOSPC, Errno::DQUOT].map(|errno| errno.to_string());
    if !causes.iter().any(|cause| problem.error.contains(cause)) {
        return problem;
    }
    Problem::new(Code::TryAgain, problem.error)
        .with_hint("start the node again; if its reserve is used up too, first free some space")
}

pub(crate) fn from_pki_error(error: &PkiError) -> Problem {
    let problem = Problem::new(Code::Configuration, error.to_string());
    match error {
        PkiError::Credentials(CredentialsError::Identity(_)) => problem.with_hint(URI_SAN_HINT),
        PkiError::Credentials(_) | PkiError::File { .. } | PkiError::Untrusted { .. } => problem
            .with_hint(
                "provide PEM files with this node's certificate, its private key and the \
                 issuing CA; see docs/guides/security.md#node-certificates",
            ),
    }
}

pub(crate) fn from_replicant_error(error: &ReplicantError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        ReplicantError::NameMismatch { stored, .. } => mismatch(error, "node.name", stored),
        ReplicantError::ClusterMismatch { stored, .. } => mismatch(error, "cluster.name", stored),
        ReplicantError::Disk(_) => problem(Code::Configuration).with_hint(
            "check the disk and the data directory's owner; a replicant may start with a new one",
        ),
        ReplicantError::MissingCredentials => problem(Code::Configuration)
            .with_hint("set node.token to the output of `quorate token create --role replicant`"),
        ReplicantError::Key(_) => problem(Code::Internal),
    }
}

/// The data directory holds `stored`, which differs from the configured value of `key`.
fn mismatch(error: &impl Display, key: &str, stored: &impl Display) -> Problem {
    let hint = format!("set {key} back to {stored}, or use a different node.data_dir");
    Problem::new(Code::Configuration, error.to_string()).with_hint(hint)
}

pub(crate) fn from_node_error(error: &NodeError) -> Problem {
    let problem = |code| Problem::new(code, error.to_string());
    match error {
        NodeError::NameMismatch { stored, .. } => mismatch(error, "node.name", stored),
        NodeError::ClusterNameMismatch { stored, .. } => mismatch(error, "cluster.name", stored),
        NodeError::RolesMismatch { stored, .. } => problem(Code::Configuration).with_hint(format!(
            "set node.roles back to {stored}; to change roles, first run `quorate node leave` \
             while the node is running, or use a different node.data_dir"
        )),
        NodeError::AlreadyPromised { .. } => problem(Code::Configuration).with_hint(PROMISED_HINT),
        NodeError::Unrepairable { .. } => problem(Code::Configuration).with_hint(
            "keep the data directory, which may be the only copy; if a part of it was moved or is \
             not mounted, put it back; otherwise see docs/guides/replace-a-core.md",
        ),
        NodeError::ClusterTooOld(_) => problem(Code::Configuration)
            .with_hint("nothing was deleted; releases cannot be skipped"),
        NodeError::RestoreInterrupted => {
            problem(Code::Configuration).with_hint("run `quorate backup restore` again")
        }
        NodeError::IdentityLost => problem(Code::Configuration).with_hint(
            "if the file was moved, put it back; otherwise configure discovery, or see \
             docs/guides/replace-a-core.md",
        ),
        NodeError::CertificateMismatch { .. } => {
            problem(Code::Configuration).with_hint(URI_SAN_HINT)
        }
        NodeError::Socket(_) => problem(Code::Unavailable)
            .with_hint("stop the process that uses this UDP port, or change transport.bind"),
        NodeError::Disk(_) => problem(Code::Configuration).with_hint(
            "check the disk and the data directory's owner; if another version of Quorate wrote \
             the data, run that version; otherwise see docs/guides/replace-a-core.md",
        ),
        _ => problem(Code::Internal),
    }
}

pub(super) fn no_core() -> Problem {
    Problem::new(Code::Unavailable, "no core responded")
        .with_hint("run `quorate cluster status` to see which nodes are up")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_join_of_replicant_suggests_discovery() {
        let problem = from_join_error(&JoinError::NotACore);
        assert_eq!(problem.code, Code::Configuration);
        // 78 is `EX_CONFIG`.
        assert_eq!(problem.code.exit_code(), 78);
        assert!(
            problem.error.contains("this node is a replicant"),
            "{problem:?}"
        );
        let hint = problem.hint.as_deref();
        assert!(hint.is_some_and(|hint| hint.contains("cluster.discovery_strategy")));
    }
}
