//! Automatic renewal of node certificates, and rotation of the cluster's certificate authority
//! (CA).
//!
//! *Cores* (the Raft members) hold the CA keys in the replicated cluster state and issue their own
//! certificates. *Replicants* (the other nodes) get theirs from a core. CAs are numbered by an
//! increasing *serial*, and are passed around here as `(serial, certificate)` pairs.
//!
//! ```text
//! rotate: CA n+1 is added       ── every core trusts both CAs
//!         all report that trust ── every core gets a certificate from n+1
//! finish: CA n is removed
//! ```
//!
//! A core that is down when the new CA is added can still connect later: no node presents a
//! certificate from the new CA until every core trusts it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorate_model::cluster::authority::SecretKey;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::protocol::control::{HeldCredentials, IssuedCredentials};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{
    CLOCK_SKEW, CertificateAuthority, NODE_LIFETIME, NodeKey, NodePublicKey, PeerIdentity,
};

use crate::api::control::ControlService;
use crate::api::queries::QueryError;
use crate::membership::admission::trusted_authorities;
use crate::node::active_member::ActiveMember;
use crate::node::core_node::{CoreNode, NodeInner};
use crate::node::error::NodeError;
use crate::node::identity::{Membership, MembershipState, load_authority};
use crate::node::platform::FaultPoint;

/// The next update that a node's credentials need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CredentialAction {
    UpToDate,
    /// Update the set of trusted CAs and keep the certificate.
    UpdateTrust,
    /// Get a certificate from the newest CA, once all nodes trust that CA.
    SwitchCa,
    /// Get a new certificate from the same CA. This does not depend on other nodes.
    Renew,
}

/// Compares the stored credentials with `cluster_cas`: the serials and certificates of the CAs in
/// the cluster state, oldest first.
fn next_action(
    stored: &StoredCredentials,
    cluster_cas: &[(u32, Vec<u8>)],
    now: Timestamp,
) -> CredentialAction {
    let Some((newest, _)) = cluster_cas.last() else {
        // The Raft log has not been replayed yet.
        return CredentialAction::UpToDate;
    };
    let mut trusted = stored.authorities.clone();
    trusted.sort_unstable();
    let signer = stored.issuer_serial();
    // Stored credentials must include the CA that signed them. If the cluster has removed that CA,
    // the node can neither renew with it nor adopt the cluster's list, and must switch to the
    // newest CA.
    let signer_is_known = cluster_cas.iter().any(|(serial, _)| *serial == signer);
    if trusted != cluster_cas && signer_is_known {
        CredentialAction::UpdateTrust
    } else if signer_is_known && needs_renewal(stored.issued_at, now) {
        // Renewal comes before switching CA, which may wait a long time for a node that is down.
        CredentialAction::Renew
    } else if signer != *newest {
        CredentialAction::SwitchCa
    } else {
        CredentialAction::UpToDate
    }
}

/// Periodically renews this core's certificate and updates its trusted CAs.
///
/// `inner` is the node's long-lived state, including its identity on disk. `active` holds the
/// services that run under its current cluster membership; the task ends with that membership.
pub(crate) async fn run(inner: Arc<NodeInner>, active: Arc<ActiveMember>) {
    if inner.context.settings.pki.is_some() {
        // Certificates from an external CA are renewed by the operator.
        return;
    }
    loop {
        tokio::time::sleep(inner.context.settings.timing.certificate_check).await;
        let identity = inner.identity();
        let Some(membership) = identity
            .membership()
            .filter(|membership| membership.node == active.node)
        else {
            return;
        };
        let now = inner.context.clock.now();
        // `read_stale` reads this core's copy of the cluster state, which may miss recent commits.
        // A later check picks those up.
        let cluster_cas = active.core.read_stale(trusted_authorities).value;
        let result = match next_action(&membership.credentials, &cluster_cas, now) {
            CredentialAction::UpToDate => continue,
            CredentialAction::UpdateTrust => {
                update_trust(&inner, &active, membership, cluster_cas).await
            }
            CredentialAction::Renew => {
                let signer = membership.credentials.issuer_serial();
                renew_certificate(&inner, &active, membership, cluster_cas, signer).await
            }
            CredentialAction::SwitchCa if is_trusted_by_all(&active, &cluster_cas).await => {
                let newest = cluster_cas.last().map_or(0, |(serial, _)| *serial);
                renew_certificate(&inner, &active, membership, cluster_cas, newest).await
            }
            // Some node has not yet reported that it trusts the newest CA.
            CredentialAction::SwitchCa => continue,
        };
        match result {
            Ok(()) => {}
            Err(NodeError::Disk(error)) => return inner.report_fatal_error(error.to_string()),
            Err(error) => {
                tracing::error!(%error, "failed to update this node's TLS credentials; retrying");
            }
        }
    }
}

/// Issues new credentials to a replicant, or returns `None` if its current ones are up to date. The
/// new certificate comes from the CA that signed this core's own certificate, so a replicant
/// switches CA after its core has.
pub(crate) fn renew_for_replicant(
    control: &ControlService,
    node: NodeId,
    current: &HeldCredentials,
) -> Result<Option<IssuedCredentials>, String> {
    let (now, signer) = (control.clock.now(), control.signing_ca_serial.load(Relaxed));
    let issue = |state: &ClusterState| {
        let cluster_cas = trusted_authorities(state);
        let mut trusted = current.trusted.clone();
        trusted.sort_unstable();
        let is_trust_current = cluster_cas.iter().map(|(serial, _)| *serial).eq(trusted);
        if is_trust_current && current.signer == signer && !needs_renewal(current.issued, now) {
            return Ok(None);
        }
        let view = state.view();
        let (Some(cluster), Some(member)) = (view.cluster(), view.member(node)) else {
            return Err(format!(
                "node {node} is not in this core's cluster state yet"
            ));
        };
        let authority = load_authority(cluster.id, state, signer);
        let authority =
            authority.ok_or("this core's signing CA is not in its cluster state yet")?;
        let authority = authority.map_err(|error| error.to_string())?;
        let identity = PeerIdentity::for_node(cluster.id, node, member.roles);
        let key = NodePublicKey::new(member.key);
        let issued = authority.issue(&identity, &key, now);
        Ok(Some(IssuedCredentials {
            certificate: issued.map_err(|error| error.to_string())?.to_vec(),
            authorities: with_signer_first(cluster_cas, signer),
            issued: now,
        }))
    };
    control.core.read_stale(issue).value
}

/// Whether two thirds of the certificate's lifetime have passed, or it is not valid yet because the
/// clock was wrong when it was issued.
fn needs_renewal(issued: Timestamp, now: Timestamp) -> bool {
    let lifetime = NODE_LIFETIME.whole_milliseconds();
    let is_old = i128::from(now.millis_since(issued)) * 3 > lifetime * 2;
    is_old || i128::from(issued.millis_since(now)) > CLOCK_SKEW.whole_milliseconds()
}

/// Whether every other core, and every replicant that is up, reports that it trusts the newest CA.
async fn is_trusted_by_all(active: &ActiveMember, cluster_cas: &[(u32, Vec<u8>)]) -> bool {
    let newest = cluster_cas.last().map_or(0, |(serial, _)| *serial);
    let peers = active.core.read_stale(|state| {
        let members = state.view().members();
        let peers = members.filter(|member| member.id != active.node);
        // A replicant that is down need not be waited for: if it cannot connect when it returns,
        // it requests admission again and so gets new credentials.
        let required = peers.filter(|member| member.roles.is_core() || member.is_up());
        required.map(|member| member.id).collect::<Vec<_>>()
    });
    for node in peers.value {
        let report = active.control.fetch_report(node).await;
        // `trusted` is the serial of the newest CA that the node trusts.
        if report.is_none_or(|report| report.trusted < newest) {
            return false;
        }
    }
    true
}

/// Replaces this core's trusted CAs with `cluster_cas`, and keeps its certificate.
async fn update_trust(
    inner: &Arc<NodeInner>,
    active: &ActiveMember,
    membership: &Membership,
    cluster_cas: Vec<(u32, Vec<u8>)>,
) -> Result<(), NodeError> {
    let mut credentials = membership.credentials.clone();
    let signer = credentials.issuer_serial();
    credentials.authorities = with_signer_first(cluster_cas, signer);
    install_credentials(inner, active, credentials).await
}

/// Issues and installs a new certificate for this core from the CA with serial `signer`. Does
/// nothing if that CA is no longer in the cluster state.
async fn renew_certificate(
    inner: &Arc<NodeInner>,
    active: &ActiveMember,
    membership: &Membership,
    cluster_cas: Vec<(u32, Vec<u8>)>,
    signer: u32,
) -> Result<(), NodeError> {
    let (cluster, now) = (membership.cluster, inner.context.clock.now());
    let load_signer = |state: &_| load_authority(cluster, state, signer);
    let Some(authority) = active.core.read_stale(load_signer).value.transpose()? else {
        return Ok(());
    };
    let key = NodeKey::restore(membership.credentials.key.as_bytes())?;
    let identity = PeerIdentity::for_node(cluster, membership.node, membership.roles);
    let certificate = authority.issue(&identity, &key.public(), now)?;
    let credentials = StoredCredentials {
        key: membership.credentials.key.clone(),
        certificate: certificate.to_vec(),
        authorities: with_signer_first(cluster_cas, authority.serial()),
        issued_at: now,
    };
    install_credentials(inner, active, credentials).await?;
    tracing::info!(ca_serial = authority.serial(), "renewed node certificate");
    Ok(())
}

/// Moves the signing CA to the front, where stored credentials expect it.
fn with_signer_first(mut cluster_cas: Vec<(u32, Vec<u8>)>, signer: u32) -> Vec<(u32, Vec<u8>)> {
    cluster_cas.sort_by_key(|(serial, _)| *serial != signer);
    cluster_cas
}

/// Persists `credentials`, then uses them in the transport and in this node's status report.
async fn install_credentials(
    inner: &Arc<NodeInner>,
    active: &ActiveMember,
    credentials: StoredCredentials,
) -> Result<(), NodeError> {
    let loaded = credentials.load()?;
    let (signer, trusted) = (credentials.issuer_serial(), credentials.newest_ca_serial());
    inner
        .update_identity(|identity| {
            if let MembershipState::InCluster(membership) = &mut identity.state {
                membership.credentials = credentials;
            }
        })
        .await?;
    let platform = &inner.context.platform;
    // Tests can crash the node at a fault point.
    platform.fault_point(FaultPoint::CredentialsPersisted);
    active.transport.set_credentials(&loaded)?;
    active.control.signing_ca_serial.store(signer, Relaxed);
    active
        .control
        .newest_trusted_ca_serial
        .store(trusted, Relaxed);
    Ok(())
}

impl CoreNode {
    /// Starts a CA rotation by adding a new CA. Once all cores trust it, each gets a certificate
    /// from it. The old CA stays trusted until [`CoreNode::finish_ca_rotation`].
    pub async fn rotate_ca(&self) -> Result<(), QueryError> {
        if self.inner.context.settings.pki.is_some() {
            return Err(QueryError::ExternalCa);
        }
        let identity = self.inner.identity();
        let membership = identity.membership().ok_or(QueryError::NotInCluster)?;
        // `confirmed_status` is a linearizable read, so it includes every CA committed so far.
        let status = self.confirmed_status().await?;
        let serial = status.newest_ca_serial + 1;
        let generated = CertificateAuthority::generate(
            membership.cluster,
            serial,
            self.inner.context.clock.now(),
        );
        let authority = generated.map_err(|error| QueryError::Internal(error.to_string()))?;
        self.propose(Command::AddAuthority {
            serial,
            certificate: authority.certificate().to_vec(),
            key: SecretKey::new(authority.key_bytes().to_vec()),
        })
        .await
    }

    /// Removes the old CA. Fails while a member may still need that CA, because the member is
    /// unreachable or has no certificate from the new CA yet.
    pub async fn finish_ca_rotation(&self) -> Result<(), QueryError> {
        let status = self.confirmed_status().await?;
        if status.ca_count < 2 {
            return Err(QueryError::NoRotation);
        }
        let newest = status.newest_ca_serial;
        let not_renewed = status.members.iter().filter(|member| {
            let report = status.reports.get(&member.id);
            // `authority` is the serial of the CA that signed the member's certificate.
            report.is_none_or(|report| report.authority != newest)
        });
        let not_renewed: Vec<String> = not_renewed.map(|member| member.name.to_string()).collect();
        if !not_renewed.is_empty() {
            return Err(QueryError::OldCaStillNeeded {
                nodes: not_renewed.join(", "),
            });
        }
        let platform = &self.inner.context.platform;
        platform.fault_point(FaultPoint::OldCaRetiring);
        let command = Command::RemoveAuthority {
            serial: newest - 1,
            renewed: status.members.iter().map(|member| member.id).collect(),
        };
        self.propose(command).await.map_err(|error| match error {
            // The node was admitted after the check above, with a certificate from the old CA.
            QueryError::Rejected(Rejection::AuthorityInUse { node }) => {
                let name = self.member_name(node).unwrap_or_else(|| node.to_string());
                QueryError::OldCaStillNeeded { nodes: name }
            }
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_ca(serial: u32) -> (u32, Vec<u8>) {
        (serial, vec![1])
    }

    fn stored_credentials(authorities: Vec<(u32, Vec<u8>)>) -> StoredCredentials {
        StoredCredentials {
            key: SecretKey::new(Vec::new()),
            certificate: Vec::new(),
            authorities,
            issued_at: Timestamp::new(0),
        }
    }

    #[test]
    fn new_ca_is_trusted_before_switching_certificate() {
        // Certificates are valid for 90 days, so renewal is due after 60.
        let day_ms = 24 * 3600 * 1000;
        let at_day = |days: u64| Timestamp::new(days * day_ms);
        let (old_only, both) = (vec![test_ca(1)], vec![test_ca(1), test_ca(2)]);
        assert_eq!(
            next_action(&stored_credentials(old_only.clone()), &old_only, at_day(59)),
            CredentialAction::UpToDate
        );
        assert_eq!(
            next_action(&stored_credentials(old_only.clone()), &old_only, at_day(61)),
            CredentialAction::Renew
        );
        assert_eq!(
            next_action(&stored_credentials(old_only.clone()), &[], at_day(61)),
            CredentialAction::UpToDate
        );
        assert_eq!(
            next_action(&stored_credentials(old_only), &both, at_day(1)),
            CredentialAction::UpdateTrust
        );
        assert_eq!(
            next_action(&stored_credentials(both.clone()), &both, at_day(1)),
            CredentialAction::SwitchCa
        );
        // Renewal does not wait for the switch, which a node that is down can delay indefinitely.
        assert_eq!(
            next_action(&stored_credentials(both.clone()), &both, at_day(61)),
            CredentialAction::Renew
        );
        let rotated = with_signer_first(both.clone(), 2);
        assert_eq!(rotated, [test_ca(2), test_ca(1)]);
        assert_eq!(
            next_action(&stored_credentials(rotated.clone()), &both, at_day(1)),
            CredentialAction::UpToDate
        );
        assert_eq!(
            next_action(&stored_credentials(rotated), &[test_ca(2)], at_day(1)),
            CredentialAction::UpdateTrust
        );
    }
}
