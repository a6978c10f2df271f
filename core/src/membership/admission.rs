//! The door: checks what a candidate brings, has the cluster admit it, and
//! gives it its certificate.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::cluster::candidate::{Candidate, JoinCredential};
use quorate_model::cluster::probe::ProbeResponse;
use quorate_model::cluster::rules::TokenRefusal;
use quorate_model::ids::{ClusterId, NodeId, TokenId};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::Rejection;
use quorate_transport::admission::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted, JoinApplication, KnownCores,
    PeerHint, ProbeReply, ProbeRequest, Proof,
};
use quorate_transport::{NodePublicKey, PeerIdentity, Prover, SessionBinding, is_proof_of};
use rustls_pki_types::CertificateDer;

use crate::node::core_node::NodeContext;
use crate::node::identity::oldest_authority;
use crate::node::platform::FaultPoint;
use crate::state::core::Core;

pub(crate) struct AdmissionService {
    pub(crate) core: Core,
    pub(crate) cluster: ClusterId,
    pub(crate) world: Arc<NodeContext>,
}

impl AdmissionService {
    fn timeout(&self) -> Duration {
        self.core.config().timing.admission_timeout
    }

    pub(crate) async fn answer(&self, session: &SessionBinding, request: &[u8]) -> Bytes {
        if let Ok(question) = ProbeRequest::decode(request) {
            return self.meet(session, &question).encode();
        }
        let request = match AdmissionRequest::decode(request) {
            Ok(request) => request,
            Err(error) => return self.refuse("a stranger", malformed(error)),
        };
        let name = request.application().candidate.name.clone();
        match self.serve(session, request).await {
            Ok(answer) => answer.encode(),
            Err(refusal) => self.refuse(name.as_str(), refusal),
        }
    }

    fn refuse(&self, name: &str, refusal: AdmissionRefusal) -> Bytes {
        if !refusal.is_passing() {
            self.world.refusals.request(name, &refusal.to_string());
        }
        AdmissionResponse::Refused(refusal).encode()
    }

    /// For one that looks for a cluster.
    fn meet(&self, session: &SessionBinding, question: &ProbeRequest) -> ProbeReply {
        let settings = &self.world.settings;
        let is_joining = self.world.is_joining.load(Relaxed);
        match self.world.check_question(question, session) {
            Ok(tag) => ProbeReply::Met {
                sighting: ProbeResponse {
                    node: self.core.node(),
                    name: settings.name.clone(),
                    roles: settings.roles,
                    cluster: (!is_joining).then_some(self.cluster),
                    is_joining,
                    expects: None,
                    promise: None,
                },
                tag,
            },
            Err(refusal) => ProbeReply::Refused(refusal),
        }
    }

    async fn serve(
        &self,
        session: &SessionBinding,
        request: AdmissionRequest,
    ) -> Result<AdmissionResponse, AdmissionRefusal> {
        if self.world.is_joining.load(Relaxed) {
            return Err(undecided(
                "the node that was asked is about to join another cluster",
            ));
        }
        let spoken = self.world.settings.transport.protocols;
        spoken.check(request.application().protocols)?;
        let admission = self.check(session, request.application()).await?;
        match request {
            AdmissionRequest::Cores(application) => {
                Ok(AdmissionResponse::Cores(self.cores(session, &application)?))
            }
            AdmissionRequest::Admit(application) => {
                let admitted = self.admit(application.candidate, admission).await?;
                Ok(AdmissionResponse::Admitted(Box::new(admitted)))
            }
        }
    }

    /// Checks the proofs. A stranger learns whether its token is good for anything
    /// only with the token in hand.
    async fn check(
        &self,
        session: &SessionBinding,
        application: &JoinApplication,
    ) -> Result<JoinCredential, AdmissionRefusal> {
        let candidate = &application.candidate;
        let key = NodePublicKey::new(candidate.key);
        if !key.is_proof(session, &application.possession) {
            return Err(AdmissionRefusal::WrongProof);
        }
        // Before the cluster is asked: without a quorum the node would be told to wait.
        self.check_certificates(application)?;
        match &application.proof {
            Proof::Token { id, signature } => {
                self.check_token(candidate, *id, session, signature).await?;
                Ok(JoinCredential::Token(*id))
            }
            Proof::Cookie { tag } => match &self.world.settings.cookie {
                Some(cookie) if cookie.is_proof(Prover::Joiner, session, tag) => {
                    Ok(JoinCredential::Cookie)
                }
                _ => Err(AdmissionRefusal::WrongCookie),
            },
        }
    }

    /// As a member it could not speak to this core with others.
    fn check_certificates(&self, application: &JoinApplication) -> Result<(), AdmissionRefusal> {
        let Some(own) = &self.world.settings.pki else {
            return Ok(());
        };
        let shown = application.certificates.iter();
        let shown: Vec<_> = shown.map(|it| CertificateDer::from(&it[..])).collect();
        let checked = own.check(&shown, self.world.clock.now());
        checked.map_err(|why| AdmissionRefusal::Distrusted {
            why: why.to_string(),
        })
    }

    /// Whether it has expired or was used is seen when it is used: by the leader's
    /// clock, so that no two cores tell one candidate different things.
    async fn check_token(
        &self,
        candidate: &Candidate,
        id: TokenId,
        session: &SessionBinding,
        signature: &[u8],
    ) -> Result<(), AdmissionRefusal> {
        let read = self.core.read_within(self.timeout(), |state| {
            let member = state.view().member(candidate.id);
            let is_admitted = member.is_some_and(|member| member.key == candidate.key);
            (state.token(id).map(|token| token.key), is_admitted)
        });
        let (token, is_admitted) = read.await.map_err(undecided)?.value;
        if is_admitted {
            // It showed its token before, which may be gone since; now it has shown
            // the key that it was admitted with.
            return Ok(());
        }
        let token = token.ok_or(AdmissionRefusal::Token(TokenRefusal::Unknown))?;
        if is_proof_of(&token, session, signature) {
            Ok(())
        } else {
            Err(AdmissionRefusal::WrongProof)
        }
    }

    fn cores(
        &self,
        session: &SessionBinding,
        application: &JoinApplication,
    ) -> Result<KnownCores, AdmissionRefusal> {
        let node = application.candidate.id;
        let cookie_tag = match (&application.proof, &self.world.settings.cookie) {
            (Proof::Cookie { .. }, Some(cookie)) => Some(cookie.prove(Prover::Member, session)),
            _ => None,
        };
        let known = self.core.read_stale(|state| {
            let cluster = state.view().cluster();
            let cluster_name = cluster.ok_or_else(not_formed)?.name.clone();
            Ok(KnownCores {
                cluster: self.cluster,
                cluster_name,
                cores: peers(state, node),
                cookie_tag,
            })
        });
        known.value
    }

    async fn admit(
        &self,
        candidate: Candidate,
        admission: JoinCredential,
    ) -> Result<Admitted, AdmissionRefusal> {
        self.world.surroundings.reach(FaultPoint::AdmitProposing);
        let command = Command::AddMember {
            candidate: candidate.clone(),
            admission,
        };
        let committed = self.core.propose_within(command, self.timeout()).await;
        let reply = committed.map_err(undecided)?.reply;
        reply.granted().map_err(|rejection| match rejection {
            Rejection::Token(refusal) => AdmissionRefusal::Token(refusal),
            rejection => AdmissionRefusal::Rejected(rejection),
        })?;
        self.world.surroundings.reach(FaultPoint::AdmitCommitted);
        let read = self
            .core
            .read_within(self.timeout(), |state| self.welcome(state, &candidate));
        read.await.map_err(undecided)?.value
    }

    fn welcome(
        &self,
        state: &ClusterState,
        candidate: &Candidate,
    ) -> Result<Admitted, AdmissionRefusal> {
        let (Some(cluster), Some(authority)) = (
            state.view().cluster(),
            oldest_authority(self.cluster, state),
        ) else {
            return Err(not_formed());
        };
        let identity = PeerIdentity::of_node(self.cluster, candidate.id, candidate.roles);
        let authority = authority.map_err(undecided)?;
        let key = NodePublicKey::new(candidate.key);
        let certificate = authority
            .issue(&identity, &key, self.world.clock.now())
            .map_err(undecided)?;
        let member = state.view().member(candidate.id);
        Ok(Admitted {
            cluster: cluster.id,
            cluster_name: cluster.name.clone(),
            election_slot: member.and_then(|member| member.election_slot),
            certificate: certificate.to_vec(),
            authorities: trusted_authorities(state),
            peers: peers(state, candidate.id),
        })
    }
}

/// The oldest first.
pub(crate) fn trusted_authorities(state: &ClusterState) -> Vec<(u32, Vec<u8>)> {
    state
        .authorities()
        .map(|(serial, authority)| (serial, authority.certificate.clone()))
        .collect()
}

/// The cores, for a node to call.
pub(crate) fn peers(state: &ClusterState, except: NodeId) -> Vec<PeerHint> {
    state
        .view()
        .members()
        .filter(|member| member.roles.is_core() && member.id != except)
        .map(|member| PeerHint {
            node: member.id,
            name: member.name.clone(),
            addresses: member.addresses.clone(),
            incarnation: member.incarnation,
        })
        .collect()
}

fn malformed(error: impl ToString) -> AdmissionRefusal {
    AdmissionRefusal::Malformed {
        detail: error.to_string(),
    }
}

fn not_formed() -> AdmissionRefusal {
    undecided("it is not formed yet")
}

fn undecided(error: impl ToString) -> AdmissionRefusal {
    AdmissionRefusal::Undecided {
        detail: error.to_string(),
    }
}
