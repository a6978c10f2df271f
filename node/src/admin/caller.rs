//! The author of a change, for the audit log.

use std::net::IpAddr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use quorate_admin::Peer;
use quorate_admin::api::{AdminRole, Code, Identity, Problem};
use quorate_model::admin::SOCKET_ACTOR;

/// As a handler's argument, the sender of the request, which the server has already authorised.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(super) identity: Identity,
    pub(super) address: Option<IpAddr>,
    /// The replicant that forwarded the request.
    pub(super) via: Option<String>,
}

impl Caller {
    /// The caller of a change that needs no key, such as one that the node makes itself.
    pub(crate) fn local(name: &str) -> Self {
        let identity = Identity {
            actor: name.to_owned(),
            role: AdminRole::Admin,
            key_id: None,
            operator: None,
            expires: None,
        };
        Self::new(identity, &Peer::Socket)
    }

    pub(super) fn new(identity: Identity, peer: &Peer) -> Self {
        let via = match peer {
            Peer::Forwarded { node, .. } => Some(node.clone()),
            Peer::Socket | Peer::Tcp(_) => None,
        };
        Self {
            identity,
            address: peer.address(),
            via,
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let extensions = &parts.extensions;
        match (extensions.get::<Peer>(), extensions.get::<Identity>()) {
            (Some(peer), Some(identity)) => Ok(Self::new(identity.clone(), peer)),
            (Some(Peer::Socket), None) => Ok(Self::local(SOCKET_ACTOR)),
            _ => Err(Problem::new(
                Code::Unauthenticated,
                "this request requires an API key",
            )),
        }
    }
}
