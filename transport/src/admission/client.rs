//! A visit to a core of the cluster that a node is to be let into.
//!
//! ```text
//! dial -> is it a core? -> proofs: where are the cores? -> written down -> let me in
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quinn::AsyncUdpSocket;
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId, Timestamp};

use super::stored_credentials::StoredCredentials;
use super::wire::{
    AdmissionRefusal, AdmissionRequest, AdmissionResponse, Admitted, JoinApplication, KnownCores,
    PeerHint, Proof,
};
use crate::admission::connection::{JoinConnection, JoinConnectionError};
use crate::admission::cookie::{CookieKey, Prover};
use crate::admission::token::{JoinToken, TokenError};
use crate::config::TransportConfig;
use crate::environment::Environment;
use crate::pki::authority::{CaError, NodeKey};
use crate::pki::credentials::Credentials;
use crate::pki::identity::{PeerIdentity, Subject};
use crate::pki::verifier::{Trust, UntrustedReason};

const TIMEOUT: Duration = Duration::from_secs(20);

/// One node that may answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreTarget {
    /// For people.
    pub name: String,
    pub addresses: Vec<String>,
}

/// What a node has that asks.
#[derive(Clone, Copy)]
pub struct Applicant<'a> {
    pub environment: &'a Environment,
    pub transport: &'a TransportConfig,
    pub cookie: Option<&'a CookieKey>,
    /// Of the operator's own authority.
    pub pki: Option<&'a Credentials>,
    pub token: Option<&'a JoinToken>,
    pub candidate: &'a Candidate,
    /// The private half of the candidate's key.
    pub key: &'a SecretKey,
    /// The node that it is at present: it must not ask itself.
    pub own: Option<NodeId>,
    /// That of the cores that it has asked before.
    pub cluster: Option<ClusterId>,
    pub now: Timestamp,
}

/// What came of being let in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionGrant {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    /// Cores have one.
    pub election_slot: Option<u32>,
    pub credentials: StoredCredentials,
    pub peers: Vec<PeerHint>,
}

/// Why a core did not let a node in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    #[error("a token is needed, or a cookie in the configuration of both nodes")]
    NoProof,
    #[error("{0}")]
    Token(#[from] TokenError),
    #[error("{core} did not let this node in: {error}")]
    Visit {
        core: String,
        error: JoinConnectionError,
    },
    #[error("{core} was asked and has not answered: {error}")]
    Unanswered {
        core: String,
        error: JoinConnectionError,
    },
    #[error("{core} refused this node: {refusal}")]
    Refused {
        core: String,
        refusal: AdmissionRefusal,
    },
    #[error("{core} does not know the cookie that it accepted")]
    NoCookieBack { core: String },
    #[error("{core} answered what cannot be used: {detail}")]
    Unusable { core: String, detail: String },
    #[error("{core} leads to this node itself")]
    Itself { core: String },
    #[error("{core} is a replicant; name a core")]
    TowardsReplicant { core: String },
    #[error("the certificate that {core} shows is none of an authority of transport.ca: {why}")]
    OtherPki { core: String, why: UntrustedReason },
    #[error("{core} has a certificate of its operator's own authority, and this node has none")]
    NoPki { core: String },
    #[error("this node's own key is of no use: {0}")]
    Key(#[from] CaError),
}

/// All that may be asked, in the order in which they are: who was `named`, then the
/// others. `dial` says where to find nodes instead of where they say.
pub fn places(
    named: &[String],
    cores: &[PeerHint],
    dial: &BTreeMap<NodeName, String>,
) -> Vec<CoreTarget> {
    let is_named = |core: &&PeerHint| {
        let mut addresses = core.addresses.iter();
        addresses.any(|address| named.contains(address))
    };
    let others = cores.iter().filter(|core| !is_named(core));
    let others = others.map(|core| CoreTarget {
        name: core.name.to_string(),
        addresses: match dial.get(&core.name) {
            Some(address) => vec![address.clone()],
            None => core.addresses.clone(),
        },
    });
    let named = named.iter().map(|address| CoreTarget {
        name: address.clone(),
        addresses: vec![address.clone()],
    });
    named.chain(others).collect()
}

/// A connection over which a core is asked, with what it is shown.
pub struct AdmissionClient<'a> {
    applicant: Applicant<'a>,
    core: String,
    visit: JoinConnection,
    application: JoinApplication,
}

impl<'a> AdmissionClient<'a> {
    /// Dials, and shows nothing before it is known that a core is there.
    pub async fn begin(
        applicant: Applicant<'a>,
        place: CoreTarget,
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> Result<Self, AdmissionError> {
        let core = place.name;
        // A node that asks itself would wait for its own join to end.
        let is_ours = |address: &String| applicant.candidate.addresses.contains(address);
        if place.addresses.iter().any(is_ours) {
            return Err(AdmissionError::Itself { core });
        }
        let trust = applicant
            .token
            .map_or(Trust::ProofLater, |token| Trust::Authority(token.authority));
        let visit = JoinConnection::begin(
            applicant.environment,
            applicant.transport,
            socket,
            &place.addresses,
            trust,
        );
        let visit = visit.await.map_err(|error| AdmissionError::Visit {
            core: core.clone(),
            error,
        })?;
        let host = &visit.host().subject;
        if matches!(host, Subject::Node { node, .. } if applicant.own == Some(*node)) {
            return Err(AdmissionError::Itself { core });
        }
        if !visit.host().roles.is_core() {
            return Err(AdmissionError::TowardsReplicant { core });
        }
        match applicant.pki {
            Some(own) => {
                let checked = visit.check_host(own, applicant.now);
                let core = core.clone();
                checked.map_err(|why| AdmissionError::OtherPki { core, why })?;
            }
            None if matches!(visit.host().subject, Subject::Name(_)) => {
                return Err(AdmissionError::NoPki { core });
            }
            None => {}
        }
        let application = application(&applicant, &visit)?;
        Ok(Self {
            applicant,
            core,
            visit,
            application,
        })
    }

    /// Who else could be asked. Nobody is admitted by this.
    pub async fn cores(&self) -> Result<KnownCores, AdmissionError> {
        let request = AdmissionRequest::Cores(self.application.clone());
        let answer = self.visit.ask(request.encode(), TIMEOUT).await;
        let answer = answer.map_err(|error| AdmissionError::Visit {
            core: self.core.clone(),
            error,
        })?;
        match AdmissionResponse::decode(&answer) {
            Ok(AdmissionResponse::Cores(known)) => {
                self.check_cookie(&known)?;
                if known.cores.is_empty() {
                    return Err(self.unusable("it knows of no core"));
                }
                match self.applicant.cluster {
                    Some(asked) if asked != known.cluster => {
                        let other = known.cluster;
                        Err(self.unusable(format!("it is of cluster {other}, not of {asked}")))
                    }
                    _ => Ok(known),
                }
            }
            other => Err(self.refused(other)),
        }
    }

    /// Asks to be let in. From here on the cluster may have done so.
    pub async fn admit(&self) -> Result<AdmissionGrant, AdmissionError> {
        let request = AdmissionRequest::Admit(self.application.clone());
        let answer = self.visit.ask(request.encode(), TIMEOUT).await;
        let answer = answer.map_err(|error| AdmissionError::Unanswered {
            core: self.core.clone(),
            error,
        })?;
        match AdmissionResponse::decode(&answer) {
            Ok(AdmissionResponse::Admitted(admitted)) => self.accept(*admitted),
            other => Err(self.refused(other)),
        }
    }

    /// Where no token pinned the authority, whoever answers has to know the cookie.
    fn check_cookie(&self, known: &KnownCores) -> Result<(), AdmissionError> {
        let (Proof::Cookie { .. }, Some(cookie)) = (&self.application.proof, self.applicant.cookie)
        else {
            return Ok(());
        };
        let tag = known.cookie_tag.as_deref().unwrap_or_default();
        if cookie.is_proof(Prover::Member, self.visit.binding(), tag) {
            Ok(())
        } else {
            let core = self.core.clone();
            Err(AdmissionError::NoCookieBack { core })
        }
    }

    /// What this node is about to become has to hold before it gives up what it is.
    fn accept(&self, admitted: Admitted) -> Result<AdmissionGrant, AdmissionError> {
        let is_core = self.applicant.candidate.roles.is_core();
        if is_core && admitted.election_slot.is_none() {
            return Err(self.unusable("a core needs an election slot and was given none"));
        }
        let admission = AdmissionGrant {
            cluster: admitted.cluster,
            cluster_name: admitted.cluster_name,
            election_slot: admitted.election_slot,
            credentials: StoredCredentials {
                key: self.applicant.key.clone(),
                certificate: admitted.certificate,
                authorities: admitted.authorities,
                issued: self.applicant.now,
            },
            peers: admitted.peers,
        };
        let checked = self.check(&admission);
        checked.map_err(|detail| self.unusable(detail))?;
        Ok(admission)
    }

    fn check(&self, admission: &AdmissionGrant) -> Result<(), String> {
        if let Subject::Node { cluster, .. } = self.visit.host().subject
            && cluster != admission.cluster
        {
            let other = admission.cluster;
            return Err(format!("it is of cluster {cluster} and admits to {other}"));
        }
        let credentials = admission.credentials.load();
        let credentials = credentials.map_err(|error| error.to_string())?;
        let Candidate { id, roles, .. } = self.applicant.candidate;
        let own = PeerIdentity::of_node(admission.cluster, *id, *roles);
        let named = credentials.identity();
        if *named != own {
            return Err(format!("the certificate is for {named}, and this is {own}"));
        }
        let checked = credentials.check_own(self.applicant.now);
        checked.map_err(|why| format!("the certificate that it gave is of no use: {why}"))
    }

    fn refused<E: ToString>(&self, answer: Result<AdmissionResponse, E>) -> AdmissionError {
        match answer {
            Ok(AdmissionResponse::Refused(refusal)) => AdmissionError::Refused {
                core: self.core.clone(),
                refusal,
            },
            Ok(_) => self.unusable("it answered another question"),
            Err(error) => self.unusable(error),
        }
    }

    fn unusable(&self, detail: impl ToString) -> AdmissionError {
        AdmissionError::Unusable {
            core: self.core.clone(),
            detail: detail.to_string(),
        }
    }
}

fn application(
    applicant: &Applicant<'_>,
    visit: &JoinConnection,
) -> Result<JoinApplication, AdmissionError> {
    let proof = match (applicant.token, applicant.cookie) {
        (Some(token), _) => Proof::Token {
            id: token.id,
            signature: token.prove(visit.binding())?,
        },
        (None, Some(cookie)) => Proof::Cookie {
            tag: cookie.prove(Prover::Joiner, visit.binding()),
        },
        (None, None) => return Err(AdmissionError::NoProof),
    };
    let key = NodeKey::restore(applicant.key.as_bytes())?;
    Ok(JoinApplication {
        protocols: applicant.transport.protocols,
        candidate: applicant.candidate.clone(),
        possession: key.prove(visit.binding())?,
        proof,
        certificates: applicant.pki.map_or_else(Vec::new, shown),
    })
}

fn shown(own: &Credentials) -> Vec<Vec<u8>> {
    let chain = own.chain().into_iter();
    chain.map(|certificate| certificate.to_vec()).collect()
}

impl AdmissionError {
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Refused { refusal, .. } if refusal.is_passing())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use quorate_model::ids::Incarnation;

    use super::*;

    fn core(id: u64) -> PeerHint {
        PeerHint {
            node: NodeId::new(id),
            name: NodeName::new(format!("core{id}@h{id}")).unwrap(),
            addresses: vec![format!("h{id}:4370"), format!("i{id}:4370")],
            incarnation: Incarnation::new(1),
        }
    }

    #[test]
    fn who_was_named_comes_first_and_nobody_twice() {
        let named = ["new:1".to_owned(), "i2:4370".to_owned()];
        let cores = [core(1), core(2), core(3)];
        let dial = BTreeMap::from([(core(3).name, "proxy:1".to_owned())]);
        let place = |name: &str, addresses: &[&str]| CoreTarget {
            name: name.to_owned(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        let expected = [
            place("new:1", &["new:1"]),
            place("i2:4370", &["i2:4370"]),
            place("core1@h1", &["h1:4370", "i1:4370"]),
            place("core3@h3", &["proxy:1"]),
        ];
        assert_eq!(places(&named, &cores, &dial), expected);
    }
}
