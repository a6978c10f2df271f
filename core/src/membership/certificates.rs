//! Automatic renewal of node certificates, and rotation of the cluster's CA.
//!
//! Cores hold the CA keys in the cluster state and issue their own certificates; replicants get
//! theirs from a core. CAs are passed around here as `(serial, certificate)` pairs.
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
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use quorate_model::ids::{ClusterId, NodeId, Timestamp};
use quorate_model::protocol::control::{HeldCredentials, IssuedCredentials};
use quorate_model::state::ClusterState;
use quorate_transport::admission::StoredCredentials;
use quorate_transport::{
    CLOCK_SKEW, CaError, CertificateAuthority, NODE_LIFETIME, NodeKey, NodePublicKey, PeerIdentity,
    Transport,
};

use crate::local::context::NodeContext;
use crate::local::error::NodeError;
use crate::local::identity::Membership;
use crate::local::identity_store::IdentityStore;
use crate::local::platform::FaultPoint;
use crate::peers::client::Peers;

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

/// Keeps this core's credentials up to date, and issues those of its replicants.
pub(crate) struct Certificates {
    context: Arc<NodeContext>,
    identity: Arc<IdentityStore>,
    peers: Peers,
    /// The CA that signed the certificate in use. A newer certificate may already be on disk.
    signing_ca_serial: AtomicU32,
    newest_trusted_ca_serial: AtomicU32,
}

impl Certificates {
    pub(crate) fn new(
        context: Arc<NodeContext>,
        identity: Arc<IdentityStore>,
        peers: Peers,
        in_use: &StoredCredentials,
    ) -> Self {
        Self {
            context,
            identity,
            peers,
            signing_ca_serial: AtomicU32::new(in_use.issuer_serial()),
            newest_trusted_ca_serial: AtomicU32::new(in_use.newest_ca_serial()),
        }
    }

    pub(crate) fn signing_ca_serial(&self) -> u32 {
        self.signing_ca_serial.load(Relaxed)
    }

    pub(crate) fn newest_trusted_ca_serial(&self) -> u32 {
        self.newest_trusted_ca_serial.load(Relaxed)
    }

    pub(crate) async fn run(self: Arc<Self>, transport: Transport) {
        if self.context.settings.pki.is_some() {
            // Certificates from an external CA are renewed by the operator.
            return;
        }
        loop {
            let interval = self.context.settings.timing.certificate_check;
            self.peers.core().sleep_aligned(interval).await;
            let membership = self.identity.membership();
            let node = self.peers.core().node();
            let Some(membership) = &membership.filter(|membership| membership.node == node) else {
                return;
            };
            let now = self.context.wall_clock.now();
            // A later check picks up whatever this stale read misses.
            let cluster_cas = self.peers.core().read_local(trusted_authorities);
            let result = match next_action(&membership.credentials, &cluster_cas, now) {
                CredentialAction::UpToDate => continue,
                CredentialAction::UpdateTrust => {
                    let mut credentials = membership.credentials.clone();
                    credentials.authorities =
                        with_signer_first(cluster_cas, credentials.issuer_serial());
                    self.install_credentials(&transport, credentials).await
                }
                CredentialAction::Renew => {
                    let signer = membership.credentials.issuer_serial();
                    self.renew_certificate(&transport, membership, cluster_cas, signer)
                        .await
                }
                CredentialAction::SwitchCa if self.is_trusted_by_all(&cluster_cas).await => {
                    let newest = cluster_cas.last().map_or(0, |(serial, _)| *serial);
                    self.renew_certificate(&transport, membership, cluster_cas, newest)
                        .await
                }
                // Some node has not yet reported that it trusts the newest CA.
                CredentialAction::SwitchCa => continue,
            };
            match result {
                Ok(()) => {}
                Err(NodeError::Disk(error)) => return self.context.fail(error),
                Err(error) => {
                    tracing::error!(%error, "failed to update this node's TLS credentials; retrying");
                }
            }
        }
    }

    /// Issues new credentials to a replicant, or returns `None` if its current ones are up to date.
    /// The new certificate comes from the CA that signed this core's own certificate, so a
    /// replicant switches CA after its core has.
    ///
    /// Fails for a node that is not a member, even if its certificate is valid. That makes the node
    /// request admission again, as it must if a recovery has lost the record of its admission.
    pub(crate) fn renew_for_replicant(
        &self,
        node: NodeId,
        current: &HeldCredentials,
    ) -> Result<Option<IssuedCredentials>, String> {
        let now = self.context.wall_clock.now();
        let signer = self.signing_ca_serial();
        let issue = |state: &ClusterState| {
            let view = state.view();
            let (Some(cluster), Some(member)) = (view.cluster(), view.member(node)) else {
                return Err(format!(
                    "node {node} is not in this core's cluster state yet"
                ));
            };
            let cluster_cas = trusted_authorities(state);
            let mut trusted = current.trusted.clone();
            trusted.sort_unstable();
            let is_trust_current = cluster_cas.iter().map(|(serial, _)| *serial).eq(trusted);
            if is_trust_current && current.signer == signer && !needs_renewal(current.issued, now) {
                return Ok(None);
            }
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
        self.peers.core().read_local(issue)
    }

    /// Whether every other core, and every replicant that is up, reports that it trusts the newest
    /// CA.
    async fn is_trusted_by_all(&self, cluster_cas: &[(u32, Vec<u8>)]) -> bool {
        let newest = cluster_cas.last().map_or(0, |(serial, _)| *serial);
        let peers = self.peers.core().read_local(|state| {
            let members = state.view().members();
            let peers = members.filter(|member| member.id != self.peers.core().node());
            // A replicant that is down need not be waited for: if it cannot connect when it
            // returns, it requests admission again and so gets new credentials.
            let required = peers.filter(|member| member.roles.is_core() || member.is_up());
            required.map(|member| member.id).collect::<Vec<_>>()
        });
        for node in peers {
            let report = self.peers.fetch_report(node).await;
            if report.is_none_or(|report| report.trusted < newest) {
                return false;
            }
        }
        true
    }

    /// Issues and installs a new certificate for this core from the CA with serial `signer`. Does
    /// nothing if that CA is no longer in the cluster state.
    async fn renew_certificate(
        &self,
        transport: &Transport,
        membership: &Membership,
        cluster_cas: Vec<(u32, Vec<u8>)>,
        signer: u32,
    ) -> Result<(), NodeError> {
        let cluster = membership.cluster;
        let now = self.context.wall_clock.now();
        let core = self.peers.core();
        let authority = core.read_local(|state| load_authority(cluster, state, signer));
        let Some(authority) = authority.transpose()? else {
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
        self.install_credentials(transport, credentials).await?;
        tracing::info!(ca_serial = authority.serial(), "renewed node certificate");
        Ok(())
    }

    /// Persists `credentials`, then uses them in the transport and in this node's status report.
    async fn install_credentials(
        &self,
        transport: &Transport,
        credentials: StoredCredentials,
    ) -> Result<(), NodeError> {
        let loaded = credentials.load()?;
        let signer = credentials.issuer_serial();
        let trusted = credentials.newest_ca_serial();
        let previous = self.identity.membership();
        let retires_a_ca =
            previous.is_some_and(|old| credentials.retires_a_ca_of(&old.credentials));
        self.identity
            .update_membership(|membership| membership.credentials = credentials)
            .await?;
        self.context.fault_point(FaultPoint::CredentialsPersisted);
        transport.set_credentials(&loaded)?;
        if retires_a_ca {
            transport.close_untrusted_connections();
        }
        self.signing_ca_serial.store(signer, Relaxed);
        self.newest_trusted_ca_serial.store(trusted, Relaxed);
        Ok(())
    }
}

/// The serials and certificates of the trusted CAs, oldest first.
pub(crate) fn trusted_authorities(state: &ClusterState) -> Vec<(u32, Vec<u8>)> {
    state
        .authorities()
        .map(|(serial, authority)| (serial, authority.certificate.clone()))
        .collect()
}

pub(crate) fn load_authority(
    cluster: ClusterId,
    state: &ClusterState,
    serial: u32,
) -> Option<Result<CertificateAuthority, CaError>> {
    let (_, stored) = state.authorities().find(|(other, _)| *other == serial)?;
    let certificate = stored.certificate.clone();
    let key = stored.key.as_bytes();
    Some(CertificateAuthority::restore(
        cluster,
        serial,
        certificate,
        key,
    ))
}

/// Whether two thirds of the certificate's lifetime have passed, or it is not valid yet because the
/// clock was wrong when it was issued.
fn needs_renewal(issued: Timestamp, now: Timestamp) -> bool {
    let lifetime = NODE_LIFETIME.whole_milliseconds();
    let is_old = i128::from(now.millis_since(issued)) * 3 > lifetime * 2;
    is_old || i128::from(issued.millis_since(now)) > CLOCK_SKEW.whole_milliseconds()
}

/// Moves the signing CA to the front, where stored credentials expect it.
fn with_signer_first(mut cluster_cas: Vec<(u32, Vec<u8>)>, signer: u32) -> Vec<(u32, Vec<u8>)> {
    cluster_cas.sort_by_key(|(serial, _)| *serial != signer);
    cluster_cas
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::authority::SecretKey;

    use super::*;

    #[test]
    fn new_ca_is_trusted_before_switching_certificate() {
        use CredentialAction::{Renew, SwitchCa, UpToDate, UpdateTrust};
        let cas = |serials: &[u32]| -> Vec<(u32, Vec<u8>)> {
            serials.iter().map(|serial| (*serial, vec![1])).collect()
        };
        assert_eq!(with_signer_first(cas(&[1, 2]), 2), cas(&[2, 1]));
        // Certificates are valid for 90 days, so renewal is due after 60.
        let cases: [(&[u32], &[u32], u64, CredentialAction); 8] = [
            (&[1], &[1], 59, UpToDate),
            (&[1], &[1], 61, Renew),
            (&[1], &[], 61, UpToDate),
            (&[1], &[1, 2], 1, UpdateTrust),
            (&[1, 2], &[1, 2], 1, SwitchCa),
            // Renewal does not wait for the switch, which a node that is down can delay for ever.
            (&[1, 2], &[1, 2], 61, Renew),
            (&[2, 1], &[1, 2], 1, UpToDate),
            (&[2, 1], &[2], 1, UpdateTrust),
        ];
        for (stored, cluster, day, expected) in cases {
            let credentials = StoredCredentials {
                key: SecretKey::new(Vec::new()),
                certificate: Vec::new(),
                authorities: cas(stored),
                issued_at: Timestamp::new(0),
            };
            let now = Timestamp::new(day * 24 * 3_600_000);
            let action = next_action(&credentials, &cas(cluster), now);
            assert_eq!(action, expected, "{stored:?} in {cluster:?} on day {day}");
        }
    }
}
