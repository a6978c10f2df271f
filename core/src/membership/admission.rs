//! The admission service: verifies a joining node's credential, adds the node to the cluster
//! state and issues its certificate. It also answers the probes of new cores.
//!
//! Callers are not members yet, so every request must carry a proof bound to its TLS session.
//! Admission is idempotent: a node that lost the response can repeat its request.
//!
//! A core that joins under the name of an unreachable core replaces it. The old node ID is removed
//! in the same entry and is never accepted again, so whatever that core has forgotten is as
//! harmless as if it had stopped permanently.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::cluster::candidate::{Candidate, JoinCredential};
use quorate_model::cluster::member::Member;
use quorate_model::cluster::probe::ProbeResponse;
use quorate_model::cluster::rules::{JoinRefusal, TokenRefusal};
use quorate_model::ids::{ClusterId, Origin, TokenId};
use quorate_model::protocol::control::{ControlRefusal, ControlRequest};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted, JoinApplication, KnownCores,
    ProbeReply, ProbeRequest, Proof,
};
use quorate_transport::{NodePublicKey, PeerIdentity, Prover, SessionBinding, verify_token_proof};
use rustls_pki_types::CertificateDer;
use tokio::time::Instant;

use crate::local::context::NodeContext;
use crate::local::identity_store::IdentityStore;
use crate::local::platform::FaultPoint;
use crate::membership::certificates::{load_authority, trusted_authorities};
use crate::membership::removal::RemovalService;
use crate::state::core::Core;
use crate::state::members::core_peers;

const REPLACEMENT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a core must be unreachable before a node with another key may take its name.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(6);

pub(crate) struct AdmissionService {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) identity: Arc<IdentityStore>,
    pub(crate) core: Core,
    pub(crate) removals: Arc<RemovalService>,
    pub(crate) cluster: ClusterId,
}

impl AdmissionService {
    fn timeout(&self) -> Duration {
        self.core.config().timing.admission_timeout
    }

    /// Handles a bootstrap probe or an admission request, and returns the encoded response.
    pub(crate) async fn handle(&self, session: &SessionBinding, request: &[u8]) -> Bytes {
        if let Ok(probe) = ProbeRequest::decode(request) {
            return self.handle_probe(session, &probe).encode();
        }
        let request = match AdmissionRequest::decode(request) {
            Ok(request) => request,
            Err(error) => return self.refuse("an unauthenticated peer", malformed(error)),
        };
        let name = request.application().candidate.name.clone();
        match self.serve(session, request).await {
            Ok(response) => response.encode(),
            Err(refusal) => self.refuse(name.as_str(), refusal),
        }
    }

    /// Encodes a refusal, and logs it under the caller's `name` unless it is transient.
    fn refuse(&self, name: &str, refusal: AdmissionRefusal) -> Bytes {
        if !refusal.is_transient() {
            self.context
                .refusals
                .record_request(name, &refusal.to_string());
        }
        AdmissionResponse::Refused(refusal).encode()
    }

    /// Reports this core's cluster to a probing core, unless this core is about to leave it.
    fn handle_probe(&self, session: &SessionBinding, probe: &ProbeRequest) -> ProbeReply {
        let settings = &self.context.settings;
        let is_joining = self.identity.is_joining();
        match self.context.authenticate_probe(probe, session) {
            Ok(cookie_proof) => ProbeReply::Accepted {
                response: ProbeResponse {
                    node: self.core.node(),
                    name: settings.name.clone(),
                    roles: settings.roles,
                    cluster: (!is_joining).then_some(self.cluster),
                    is_joining,
                    expected_cores: None,
                    promise: None,
                },
                cookie_proof,
            },
            Err(refusal) => ProbeReply::Refused(refusal),
        }
    }

    async fn serve(
        &self,
        session: &SessionBinding,
        request: AdmissionRequest,
    ) -> Result<AdmissionResponse, AdmissionRefusal> {
        // This core itself, not the caller, is joining a cluster.
        if self.identity.is_joining() {
            return Err(unavailable(
                "the contacted core is about to join another cluster",
            ));
        }
        let version = self.core.read_local(|state| state.view().cluster_version());
        let supported_protocols = self.context.settings.transport.protocols.at_least(version);
        supported_protocols.check(request.application().protocols)?;
        let credential = self.authenticate(session, request.application()).await?;
        match request {
            AdmissionRequest::ListCores(application) => {
                // A damaged core abandons its store on receiving this response.
                if credential == JoinCredential::Certificate {
                    self.find_predecessor(&application.candidate, credential)
                        .await?;
                }
                let cores = self.known_cores(session, &application)?;
                Ok(AdmissionResponse::Cores(cores))
            }
            AdmissionRequest::Admit(application) => {
                let admitted = self.admit(application.candidate, credential).await?;
                Ok(AdmissionResponse::Admitted(Box::new(admitted)))
            }
        }
    }

    /// Verifies that the candidate holds its private key and a join credential. It must prove
    /// that it holds a token before it learns whether that token is expired or used.
    async fn authenticate(
        &self,
        session: &SessionBinding,
        application: &JoinApplication,
    ) -> Result<JoinCredential, AdmissionRefusal> {
        let candidate = &application.candidate;
        let key = NodePublicKey::new(candidate.key);
        if !key.verify(session, &application.key_proof) {
            return Err(AdmissionRefusal::InvalidProof);
        }
        // Check the certificates before `check_token` reads the cluster state. That read fails
        // without a quorum, so a node with a bad certificate would be told to retry instead of
        // being refused.
        self.check_certificates(application)?;
        match &application.proof {
            Proof::Token { id, signature } => {
                self.check_token(candidate, *id, session, signature).await?;
                Ok(JoinCredential::Token(*id))
            }
            Proof::Cookie { tag: cookie_proof } => match &self.context.settings.cookie {
                Some(cookie) if cookie.verify(Prover::Joiner, session, cookie_proof) => {
                    Ok(JoinCredential::Cookie)
                }
                _ => Err(AdmissionRefusal::WrongCookie),
            },
            Proof::ReplicantSecret { .. } if candidate.roles.is_core() => {
                Err(AdmissionRefusal::InvalidProof)
            }
            Proof::ReplicantSecret { tag } => match &self.context.settings.replicant_secret {
                Some(secret) if secret.verify(Prover::Joiner, session, tag) => {
                    Ok(JoinCredential::ReplicantSecret)
                }
                _ => Err(AdmissionRefusal::WrongReplicantSecret),
            },
            Proof::MemberKey => {
                let namesake = self.find_namesake(candidate).await?;
                check_member_key(namesake.as_ref(), candidate)?;
                Ok(JoinCredential::Certificate)
            }
        }
    }

    /// If the candidate is a core, returns the core that has its name, unless that one is leaving.
    async fn find_namesake(
        &self,
        candidate: &Candidate,
    ) -> Result<Option<Member>, AdmissionRefusal> {
        if !candidate.roles.is_core() {
            return Ok(None);
        }
        let is_namesake =
            |member: &Member| member.name == candidate.name && member.is_staying_core();
        let namesake = self.removals.find_member(is_namesake).await;
        namesake.map_err(unavailable)
    }

    /// Returns the core that `candidate` would replace, if any. Fails unless that is safe now.
    async fn find_predecessor(
        &self,
        candidate: &Candidate,
        credential: JoinCredential,
    ) -> Result<Option<Origin>, AdmissionRefusal> {
        let namesake = self.find_namesake(candidate).await?;
        if credential == JoinCredential::Certificate {
            // The member may have changed since the candidate was authenticated.
            check_member_key(namesake.as_ref(), candidate)?;
        }
        let Some(holder) = namesake.filter(|namesake| namesake.id != candidate.id) else {
            return Ok(None);
        };
        self.check_replacement(&holder, candidate).await?;
        let node = holder.id;
        let incarnation = holder.incarnation;
        Ok(Some(Origin { node, incarnation }))
    }

    /// Has the leader confirm that `candidate` may replace `holder`. A candidate without the
    /// holder's key may be a different machine that was given the same name by mistake, so the
    /// holder must then stay unreachable for longer than a restart takes.
    async fn check_replacement(
        &self,
        holder: &Member,
        candidate: &Candidate,
    ) -> Result<(), AdmissionRefusal> {
        let deadline = if holder.key == candidate.key {
            Instant::now()
        } else {
            Instant::now() + REPLACEMENT_DELAY
        };
        let request = ControlRequest::CheckReplacement { node: holder.id };
        loop {
            let leader = self.core.metrics().leader;
            let leader = leader.ok_or_else(|| unavailable("no leader is known"))?;
            let response = if leader == self.core.node() {
                self.removals.check_replacement(holder.id).await
            } else {
                let peers = &self.removals.peers;
                peers.request(leader, &request, self.timeout()).await
            };
            match response {
                Ok(_) if Instant::now() >= deadline => return Ok(()),
                Ok(_) => tokio::time::sleep(REPLACEMENT_CHECK_INTERVAL).await,
                Err(ControlRefusal::NotAllowed { .. }) => {
                    let name = holder.name.clone();
                    let holder = holder.id;
                    let refusal = JoinRefusal::NameTaken { name, holder };
                    return Err(AdmissionRefusal::Rejected(Rejection::Join(refusal)));
                }
                Err(ControlRefusal::Unavailable { detail }) => return Err(unavailable(detail)),
                Err(refusal) => return Err(unavailable(refusal)),
            }
        }
    }

    /// If the operator's own CA issues the node certificates (`settings.pki`), rejects a chain that
    /// this core would not accept from a member.
    fn check_certificates(&self, application: &JoinApplication) -> Result<(), AdmissionRefusal> {
        let Some(external_credentials) = &self.context.settings.pki else {
            return Ok(());
        };
        let chain = application.certificates.iter();
        let chain: Vec<_> = chain.map(|der| CertificateDer::from(&der[..])).collect();
        let result = external_credentials.verify_chain(&chain, self.context.wall_clock.now());
        result.map_err(|error| AdmissionRefusal::UntrustedCertificate {
            reason: error.to_string(),
        })
    }

    /// Verifies the token signature. Expiry and reuse are checked only when the admission is
    /// applied, against the leader's clock, so that all cores give a candidate the same response.
    async fn check_token(
        &self,
        candidate: &Candidate,
        id: TokenId,
        session: &SessionBinding,
        signature: &[u8],
    ) -> Result<(), AdmissionRefusal> {
        let read = self.core.read_with_timeout(self.timeout(), |state| {
            let member = state.view().member(candidate.id);
            let is_admitted = member.is_some_and(|member| member.key == candidate.key);
            (state.token(id).map(|token| token.key), is_admitted)
        });
        let (token_key, is_admitted) = read.await.map_err(unavailable)?.value;
        if is_admitted {
            // This is a retry, and the token may have been removed since. The candidate has proved
            // that it holds the key with which it was admitted, which is enough.
            return Ok(());
        }
        let token_key = token_key.ok_or(AdmissionRefusal::Token(TokenRefusal::Unknown))?;
        if verify_token_proof(&token_key, session, signature) {
            Ok(())
        } else {
            Err(AdmissionRefusal::InvalidProof)
        }
    }

    /// Lists the cluster's cores, so that the candidate can retry through any of them.
    fn known_cores(
        &self,
        session: &SessionBinding,
        application: &JoinApplication,
    ) -> Result<KnownCores, AdmissionRefusal> {
        let node = application.candidate.id;
        // Prove in return that this core knows the same secret, so that the candidate can trust the
        // list. A replicant must never get a proof of the cookie, from which it could guess it.
        let key = match application.proof {
            Proof::Token { .. } | Proof::MemberKey => None,
            Proof::Cookie { .. } => self.context.settings.cookie.as_ref(),
            Proof::ReplicantSecret { .. } => self.context.settings.replicant_secret.as_ref(),
        };
        let cookie_proof = key.map(|key| key.prove(Prover::Member, session));
        // The list is only a hint, so this core's local state will do, even if it is out of date.
        self.core.read_local(|state| {
            let cluster = state.view().cluster();
            let cluster_name = cluster.ok_or_else(not_formed)?.name.clone();
            Ok(KnownCores {
                cluster: self.cluster,
                cluster_name,
                cores: core_peers(state, node),
                cookie_proof,
            })
        })
    }

    /// Refuses a copy of a running replicant. Its admission would overwrite the member's addresses,
    /// and the original would take itself for the copy. A replicant that has really moved is
    /// admitted once its previous incarnation has been marked down.
    fn check_not_running_elsewhere(&self, candidate: &Candidate) -> Result<(), AdmissionRefusal> {
        if candidate.roles.is_core() {
            return Ok(());
        }
        // No read could exclude a registration just before the commit, so a local one will do.
        let is_elsewhere = self.core.read_local(|state| {
            state.view().member(candidate.id).is_some_and(|member| {
                member.key == candidate.key
                    && member.is_up()
                    && member.addresses != candidate.addresses
            })
        });
        if is_elsewhere {
            let name = candidate.name.clone();
            let holder = candidate.id;
            let refusal = JoinRefusal::NameTaken { name, holder };
            return Err(AdmissionRefusal::Rejected(Rejection::Join(refusal)));
        }
        Ok(())
    }

    /// Commits the candidate as a member and returns its credentials.
    async fn admit(
        &self,
        candidate: Candidate,
        credential: JoinCredential,
    ) -> Result<Admitted, AdmissionRefusal> {
        self.check_not_running_elsewhere(&candidate)?;
        let command = match self.find_predecessor(&candidate, credential).await? {
            Some(replaced) => Command::ReplaceMember {
                candidate: candidate.clone(),
                credential,
                replaced,
            },
            None => Command::AddMember {
                candidate: candidate.clone(),
                credential,
            },
        };
        self.context.fault_point(FaultPoint::AdmitProposing);
        let committed = self
            .core
            .propose_with_timeout(command, self.timeout())
            .await;
        let reply = committed.map_err(unavailable)?.reply;
        reply.into_result().map_err(|rejection| match rejection {
            Rejection::Token(refusal) => AdmissionRefusal::Token(refusal),
            rejection => AdmissionRefusal::Rejected(rejection),
        })?;
        self.context.fault_point(FaultPoint::AdmitCommitted);
        // This read is linearizable, so it sees the member that was just added.
        let read = self.core.read_with_timeout(self.timeout(), |state| {
            self.issue_credentials(state, &candidate)
        });
        read.await.map_err(unavailable)?.value
    }

    /// Builds the response for an admitted node. Its certificate is signed by the oldest CA, which
    /// all members trust even during a rotation.
    fn issue_credentials(
        &self,
        state: &ClusterState,
        candidate: &Candidate,
    ) -> Result<Admitted, AdmissionRefusal> {
        let cluster = state.view().cluster().ok_or_else(not_formed)?;
        let (oldest, _) = state.authorities().next().ok_or_else(not_formed)?;
        let authority = load_authority(self.cluster, state, oldest).ok_or_else(not_formed)?;
        let identity = PeerIdentity::for_node(self.cluster, candidate.id, candidate.roles);
        let authority = authority.map_err(unavailable)?;
        let key = NodePublicKey::new(candidate.key);
        let certificate = authority
            .issue(&identity, &key, self.context.wall_clock.now())
            .map_err(unavailable)?;
        Ok(Admitted {
            cluster: cluster.id,
            cluster_name: cluster.name.clone(),
            certificate: certificate.to_vec(),
            authorities: trusted_authorities(state),
            peers: core_peers(state, candidate.id),
        })
    }
}

/// A core's key admits only a successor with the same name and roles.
fn check_member_key(
    namesake: Option<&Member>,
    candidate: &Candidate,
) -> Result<(), AdmissionRefusal> {
    match namesake {
        Some(member) if member.key == candidate.key && member.roles == candidate.roles => Ok(()),
        _ => Err(AdmissionRefusal::InvalidProof),
    }
}

fn malformed(error: impl ToString) -> AdmissionRefusal {
    AdmissionRefusal::Malformed {
        detail: error.to_string(),
    }
}

fn not_formed() -> AdmissionRefusal {
    unavailable("the cluster is not formed yet")
}

fn unavailable(error: impl ToString) -> AdmissionRefusal {
    AdmissionRefusal::Unavailable {
        detail: error.to_string(),
    }
}
