//! The author of a change, for the audit log.

use std::net::IpAddr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use quorate_admin::Peer;
use quorate_admin::api::{AdminRole, Code, DiscardOptions, Identity, Problem};
use quorate_model::admin::SOCKET_ACTOR;
use quorate_model::ids::{ApiKeyId, TenantId, Timestamp};
use quorate_model::state::view::ClusterView;

use super::gateway::invalid_key;
use super::key_secret::parse_id;
use super::scope::{Scope, confinement};

/// As a handler's argument, the sender of the request, which the server has already authorised.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(super) identity: Identity,
    /// The API key that must still be valid when the change is made. `None` if the request has no
    /// key, such as a login.
    pub(super) key: Option<ApiKeyId>,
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
            key: None,
            address: peer.address(),
            via,
            may_discard: false,
            tenant: TenantId::DEFAULT,
        }
    }
}

/// Fails if a key that has admitted a request would no longer do so.
pub(super) fn check_still_valid(
    id: ApiKeyId,
    view: &ClusterView,
    now: Timestamp,
) -> Result<(), Problem> {
    let key = view.api_key(id).filter(|key| !key.has_expired(now));
    let key = key.ok_or_else(invalid_key)?;
    confinement(view.policy().tenants(), key.tenant()).map(drop)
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
        caller.key = caller.identity.key_id.as_deref().and_then(parse_id);
        let options = extensions.get::<DiscardOptions>();
        caller.may_discard = options.is_some_and(|options| options.force);
        if let Some(scope) = extensions.get::<Scope>() {
            caller.tenant = scope.tenant;
        }
        Ok(caller)
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use quorate_model::admin::{ApiKey, KeyHash, Role};
    use quorate_model::state::change::Change;

    use super::*;
    use crate::admin::api_keys::identity;

    #[tokio::test]
    async fn admitted_caller_loses_its_rights_with_its_key() {
        let id = ApiKeyId::new(0xabc);
        let key = Box::new(ApiKey {
            hash: KeyHash::default(),
            role: Role::Admin,
            name: None,
            operator: None,
            created: Timestamp::new(0),
            expires: Some(Timestamp::new(2_000)),
        });
        let mut view = ClusterView::new(0);
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.extensions.insert(Peer::Socket);
        parts.extensions.insert(identity(id, &key, &view).unwrap());
        let caller = Caller::from_request_parts(&mut parts, &()).await.unwrap();
        assert_eq!(caller.key, Some(id));

        let check =
            |view: &ClusterView, millis| check_still_valid(id, view, Timestamp::new(millis));
        view.apply_change(&Change::ApiKeySet { id, key });
        assert_eq!(check(&view, 1_000), Ok(()));
        assert_eq!(check(&view, 2_000), Err(invalid_key()));
        view.apply_change(&Change::ApiKeyRemoved { id });
        assert_eq!(check(&view, 1_000), Err(invalid_key()));
    }
}
