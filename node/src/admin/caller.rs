//! The author of a change, for the audit log.

use std::net::IpAddr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use quorate_admin::Peer;
use quorate_admin::api::{AdminRole, Code, DiscardOptions, Identity, Problem};
use quorate_model::admin::SOCKET_ACTOR;
use quorate_model::ids::TenantId;

use super::scope::Scope;

/// As a handler's argument, the sender of the request, which the server has already authorised.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(super) identity: Identity,
    pub(super) address: Option<IpAddr>,
    /// The replicant that forwarded the request.
    pub(super) via: Option<String>,
    /// Whether the caller has confirmed that its change may discard messages.
    pub(super) may_discard: bool,
    /// The tenant on which the request acts.
    pub(super) tenant: TenantId,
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
            tenant: None,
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
            may_discard: false,
            tenant: TenantId::DEFAULT,
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let extensions = &parts.extensions;
        let mut caller = match (extensions.get::<Peer>(), extensions.get::<Identity>()) {
            (Some(peer), Some(identity)) => Self::new(identity.clone(), peer),
            (Some(Peer::Socket), None) => Self::local(SOCKET_ACTOR),
            _ => {
                let error = "this request requires an API key";
                return Err(Problem::new(Code::Unauthenticated, error));
            }
        };
        let options = extensions.get::<DiscardOptions>();
        caller.may_discard = options.is_some_and(|options| options.force);
        if let Some(scope) = extensions.get::<Scope>() {
            caller.tenant = scope.tenant;
        }
        Ok(caller)
    }
}
