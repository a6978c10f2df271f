//! The joining node's side of admission: asks one core to make it a member of the cluster.
//!
//! 1. `AdmissionClient::connect` dials the target and checks that it is a core.
//! 2. `list_cores` authenticates and fetches the cluster's cores, which the caller persists.
//! 3. `request_admission` asks for membership and validates the certificate that is returned.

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

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const UNEXPECTED_RESPONSE: &str = "the response does not match the request";

/// A core to which a join request can be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreTarget {
    /// The node name or address to show in messages.
    pub name: String,
    pub addresses: Vec<String>,
}

/// The joining node's identity, credentials and settings.
#[derive(Clone, Copy)]
pub struct Applicant<'a> {
    pub environment: &'a Environment,
    pub transport: &'a TransportConfig,
    pub cookie: Option<&'a CookieKey>,
    /// Presented instead of `cookie` if set. It admits only replicants.
    pub replicant_secret: Option<&'a CookieKey>,
    /// Credentials issued by the operator's own CA, if configured.
    pub external_credentials: Option<&'a Credentials>,
    pub token: Option<&'a JoinToken>,
    /// The credentials of the core that this node was before it lost its store. If set, `key` is
    /// that core's key and takes the place of a token or secret.
    pub former_credentials: Option<&'a Credentials>,
    /// The member record that the node asks for: its ID, roles, addresses and public key.
    pub candidate: &'a Candidate,
    /// The private key that matches the candidate's public key.
    pub key: &'a SecretKey,
    /// The ID under which this node currently runs, if any, which may differ from the ID in
    /// `candidate`. Used to detect an address that leads back to this node.
    pub own_id: Option<NodeId>,
    /// The cluster of the cores contacted earlier, if any. A core of another cluster is rejected.
    pub expected_cluster: Option<ClusterId>,
    pub now: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmissionGrant {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub credentials: StoredCredentials,
    pub peers: Vec<PeerHint>,
}

/// Why an attempt to join through a core failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    #[error("a join token is required, unless both nodes have the same node.cookie")]
    NoProof,
    #[error("{0}")]
    Token(#[from] TokenError),
    /// The connection failed before admission was requested.
    #[error("cannot join through {core}: {error}")]
    Connection {
        core: String,
        error: JoinConnectionError,
    },
    /// The admission request may or may not have taken effect.
    #[error("{core} did not respond to the admission request: {error}")]
    NoResponse {
        core: String,
        error: JoinConnectionError,
    },
    #[error("{core} refused this node: {refusal}")]
    Refused {
        core: String,
        refusal: AdmissionRefusal,
    },
    /// Cookie authentication is mutual, and the core's proof was missing or wrong. The core may be
    /// an impostor.
    #[error("{core} accepted the shared secret but did not prove that it knows it")]
    InvalidCookieProof { core: String },
    #[error("invalid response from {core}: {detail}")]
    InvalidResponse { core: String, detail: String },
    #[error("{core} leads to this node itself")]
    SelfConnection { core: String },
    #[error("{core} is a replicant; name a core")]
    NotACore { core: String },
    #[error("the certificate of {core} is not valid under the CAs in transport.ca: {reason}")]
    UntrustedCertificate {
        core: String,
        reason: UntrustedReason,
    },
    #[error("{core} uses a certificate from an external CA, but this node has none")]
    ExternalCertificateRequired { core: String },
    #[error("this node's private key is invalid: {0}")]
    Key(#[from] CaError),
}

/// Lists the cores to try, in order. The `explicit` addresses, given by the operator or found by
/// discovery, come first. The known `cores` follow, except those that have an explicit address.
///
/// A known core with an entry in `dial_overrides` is dialled at that address instead of the ones
/// that it advertises.
pub fn join_targets(
    explicit: &[String],
    cores: &[PeerHint],
    dial_overrides: &BTreeMap<NodeName, String>,
) -> Vec<CoreTarget> {
    let is_explicit = |core: &&PeerHint| {
        let mut addresses = core.addresses.iter();
        addresses.any(|address| explicit.contains(address))
    };
    let others = cores.iter().filter(|core| !is_explicit(core));
    let others = others.map(|core| CoreTarget {
        name: core.name.to_string(),
        addresses: match dial_overrides.get(&core.name) {
            Some(address) => vec![address.clone()],
            None => core.addresses.clone(),
        },
    });
    let explicit = explicit.iter().map(|address| CoreTarget {
        name: address.clone(),
        addresses: vec![address.clone()],
    });
    explicit.chain(others).collect()
}

/// A connection to one core, together with the `JoinApplication` that authenticates each request.
pub struct AdmissionClient<'a> {
    applicant: Applicant<'a>,
    /// The core's name or address, for error messages.
    core: String,
    connection: JoinConnection,
    application: JoinApplication,
}

impl<'a> AdmissionClient<'a> {
    /// Connects to `target` and checks that it is a core. This node does not authenticate yet.
    pub async fn connect(
        applicant: Applicant<'a>,
        target: CoreTarget,
        socket: Arc<dyn AsyncUdpSocket>,
    ) -> Result<Self, AdmissionError> {
        let core = target.name;
        // A node that sent the request to itself would wait forever for its own join to finish.
        let is_ours = |address: &String| applicant.candidate.addresses.contains(address);
        if target.addresses.iter().any(is_ours) {
            return Err(AdmissionError::SelfConnection { core });
        }
        // Without a token, any CA is accepted for now, and `check_cookie` authenticates the core.
        let pinned_ca = applicant.token.map(|token| token.ca_fingerprint);
        let trust = pinned_ca.map_or(Trust::AnyCa, Trust::PinnedCa);
        let connection = JoinConnection::connect(
            applicant.environment,
            applicant.transport,
            socket,
            &target.addresses,
            trust,
        );
        let connection = match connection.await {
            Ok(connection) => connection,
            Err(error) => return Err(AdmissionError::Connection { core, error }),
        };
        let remote_subject = &connection.server_identity().subject;
        if matches!(remote_subject, Subject::Node { node, .. } if applicant.own_id == Some(*node)) {
            return Err(AdmissionError::SelfConnection { core });
        }
        if !connection.server_identity().roles.is_core() {
            return Err(AdmissionError::NotACore { core });
        }
        let trusted = applicant.external_credentials;
        match trusted.or(applicant.former_credentials) {
            Some(credentials) => {
                let result = connection.verify_server(credentials, applicant.now);
                let core = core.clone();
                result.map_err(|reason| AdmissionError::UntrustedCertificate { core, reason })?;
            }
            // Only certificates from an external CA identify a node by name; those from the
            // cluster's own CA identify it by cluster and node ID.
            None if matches!(remote_subject, Subject::Name(_)) => {
                return Err(AdmissionError::ExternalCertificateRequired { core });
            }
            None => {}
        }
        let application = build_application(&applicant, &connection)?;
        Ok(Self {
            applicant,
            core,
            connection,
            application,
        })
    }

    /// Whether `core` is the one at the other end of the connection.
    pub fn is_connected_to(&self, core: &PeerHint) -> bool {
        match &self.connection.server_identity().subject {
            Subject::Node { node, .. } => *node == core.node,
            Subject::Name(name) => *name == core.name,
        }
    }

    /// Fetches the cluster's cores, as alternatives to this one. Does not change the cluster.
    pub async fn list_cores(&self) -> Result<KnownCores, AdmissionError> {
        let request = AdmissionRequest::ListCores(self.application.clone());
        let failed = |core, error| AdmissionError::Connection { core, error };
        let AdmissionResponse::Cores(known) = self.call(request, failed).await? else {
            return Err(self.invalid_response(UNEXPECTED_RESPONSE));
        };
        self.check_cookie(&known)?;
        if known.cores.is_empty() {
            return Err(self.invalid_response("the list of cores is empty"));
        }
        match self.applicant.expected_cluster {
            Some(expected) if expected != known.cluster => {
                let actual = known.cluster;
                let detail = format!("it belongs to cluster {actual}, expected {expected}");
                Err(self.invalid_response(detail))
            }
            _ => Ok(known),
        }
    }

    /// Requests membership. Even if this fails, the cluster may have admitted the node.
    pub async fn request_admission(&self) -> Result<AdmissionGrant, AdmissionError> {
        let request = AdmissionRequest::Admit(self.application.clone());
        let failed = |core, error| AdmissionError::NoResponse { core, error };
        match self.call(request, failed).await? {
            AdmissionResponse::Admitted(admitted) => self.build_grant(*admitted),
            _ => Err(self.invalid_response(UNEXPECTED_RESPONSE)),
        }
    }

    /// Returns the response unless it is a refusal. `failed` builds the error if there is none.
    async fn call(
        &self,
        request: AdmissionRequest,
        failed: fn(String, JoinConnectionError) -> AdmissionError,
    ) -> Result<AdmissionResponse, AdmissionError> {
        let core = self.core.clone();
        let call = self.connection.call(request.encode(), REQUEST_TIMEOUT);
        let response = match call.await {
            Ok(response) => AdmissionResponse::decode(&response),
            Err(error) => return Err(failed(core, error)),
        };
        match response.map_err(|error| self.invalid_response(error))? {
            AdmissionResponse::Refused(refusal) => Err(AdmissionError::Refused { core, refusal }),
            response => Ok(response),
        }
    }

    /// Without a token nothing pins the CA, so the core must prove that it also knows the secret
    /// that this node presented.
    fn check_cookie(&self, known: &KnownCores) -> Result<(), AdmissionError> {
        let key = match self.application.proof {
            Proof::Token { .. } | Proof::MemberKey => return Ok(()),
            Proof::Cookie { .. } => self.applicant.cookie,
            Proof::ReplicantSecret { .. } => self.applicant.replicant_secret,
        };
        let tag = known.cookie_proof.as_deref().unwrap_or_default();
        if key.is_some_and(|key| key.verify(Prover::Member, self.connection.binding(), tag)) {
            Ok(())
        } else {
            let core = self.core.clone();
            Err(AdmissionError::InvalidCookieProof { core })
        }
    }

    /// Builds the grant from the core's response. Validates it first, because the caller will
    /// replace the node's current identity with it.
    fn build_grant(&self, admitted: Admitted) -> Result<AdmissionGrant, AdmissionError> {
        let grant = AdmissionGrant {
            cluster: admitted.cluster,
            cluster_name: admitted.cluster_name,
            credentials: StoredCredentials {
                key: self.applicant.key.clone(),
                certificate: admitted.certificate,
                authorities: admitted.authorities,
                issued_at: self.applicant.now,
            },
            peers: admitted.peers,
        };
        let result = self.validate_grant(&grant);
        result.map_err(|detail| self.invalid_response(detail))?;
        Ok(grant)
    }

    /// Checks that the grant is for the core's own cluster, and that the issued certificate names
    /// this node and is signed by one of the CAs that came with it.
    fn validate_grant(&self, grant: &AdmissionGrant) -> Result<(), String> {
        if let Subject::Node { cluster, .. } = self.connection.server_identity().subject
            && cluster != grant.cluster
        {
            let actual = grant.cluster;
            return Err(format!(
                "it belongs to cluster {cluster} but admitted this node to {actual}"
            ));
        }
        let credentials = grant.credentials.load();
        let credentials = credentials.map_err(|error| error.to_string())?;
        let Candidate { id, roles, .. } = self.applicant.candidate;
        let expected = PeerIdentity::for_node(grant.cluster, *id, *roles);
        let actual = credentials.identity();
        if *actual != expected {
            return Err(format!(
                "the issued certificate is for {actual}, but this node is {expected}"
            ));
        }
        let result = credentials.verify_own_chain(self.applicant.now);
        result.map_err(|reason| format!("the issued certificate is invalid: {reason}"))
    }

    fn invalid_response(&self, detail: impl ToString) -> AdmissionError {
        AdmissionError::InvalidResponse {
            core: self.core.clone(),
            detail: detail.to_string(),
        }
    }
}

/// `proof` shows that the node holds a join credential, and `key_proof` that it holds its
/// private key. Both are bound to this TLS session, so they cannot be replayed.
fn build_application(
    applicant: &Applicant<'_>,
    connection: &JoinConnection,
) -> Result<JoinApplication, AdmissionError> {
    let proof = match (
        applicant.token,
        applicant.replicant_secret,
        applicant.cookie,
    ) {
        _ if applicant.former_credentials.is_some() => Proof::MemberKey,
        (Some(token), _, _) => Proof::Token {
            id: token.id,
            signature: token.prove(connection.binding())?,
        },
        (None, Some(secret), _) => Proof::ReplicantSecret {
            tag: secret.prove(Prover::Joiner, connection.binding()),
        },
        (None, None, Some(cookie)) => Proof::Cookie {
            tag: cookie.prove(Prover::Joiner, connection.binding()),
        },
        (None, None, None) => return Err(AdmissionError::NoProof),
    };
    let key = NodeKey::restore(applicant.key.as_bytes())?;
    let chain = applicant.external_credentials.map(Credentials::chain);
    let chain = chain.unwrap_or_default();
    Ok(JoinApplication {
        protocols: applicant.transport.protocols,
        candidate: applicant.candidate.clone(),
        key_proof: key.prove(connection.binding())?,
        proof,
        certificates: chain.iter().map(|der| der.to_vec()).collect(),
    })
}

impl AdmissionError {
    /// Whether a core refused only because the cluster is unavailable for now, so that the same
    /// request may succeed later. Connection errors do not count as transient.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Refused { refusal, .. } if refusal.is_transient())
    }
}

#[cfg(test)]
mod tests {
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
    fn explicit_addresses_come_first_without_duplicates() {
        let explicit = ["new:1".to_owned(), "i2:4370".to_owned()];
        let cores = [core(1), core(2), core(3)];
        let dial_overrides = BTreeMap::from([(core(3).name, "proxy:1".to_owned())]);
        let target = |name: &str, addresses: &[&str]| CoreTarget {
            name: name.to_owned(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        let expected = [
            target("new:1", &["new:1"]),
            target("i2:4370", &["i2:4370"]),
            target("core1@h1", &["h1:4370", "i1:4370"]),
            target("core3@h3", &["proxy:1"]),
        ];
        assert_eq!(join_targets(&explicit, &cores, &dial_overrides), expected);
    }
}
