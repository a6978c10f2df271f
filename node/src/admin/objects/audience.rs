//! Which objects a caller sees, and how it names the publishers of their messages.

use quorate_admin::api::{MessageSelector, Problem};
use quorate_model::access::{TenantName, Tenants};
use quorate_model::ids::TenantId;
use quorate_model::message_log::objects::MessageFilter;
use quorate_model::object::Object;
use quorate_model::tenant;

use crate::admin::local_node::LocalNode;
use crate::admin::scope::Scope;

/// A sink over all tenants holds their messages, so only the cluster's operator may know of it.
pub(in crate::admin) fn is_visible(object: &Object, scope: Scope) -> bool {
    let is_hidden = scope.is_confined && object.spec.spans_tenants();
    object.name.tenant() == scope.tenant && !is_hidden
}

pub(super) fn local_tenants(node: &LocalNode) -> Result<Tenants, Problem> {
    node.view(|view| view.policy().tenants().clone())
}

/// Splits `TENANT:NAME` if there is such a tenant, which may be the default one.
pub(super) fn split_tenant<'a>(tenants: &Tenants, text: &'a str) -> Option<(TenantId, &'a str)> {
    let (prefix, name) = text.split_once(TenantName::SEPARATOR)?;
    Some((tenants.id_of(prefix)?, name))
}

/// Whose messages an operation is about.
pub(super) enum Audience {
    Tenant(TenantId),
    /// A publisher outside the default tenant is selected as `TENANT:NAME`. One within it can be
    /// selected as `default:NAME`, and must be if its name starts with that of a tenant.
    AllTenants(Tenants),
}

impl Audience {
    pub(super) fn of(node: &LocalNode, object: &Object) -> Result<Self, Problem> {
        if object.spec.spans_tenants() {
            return local_tenants(node).map(Self::AllTenants);
        }
        Ok(Self::Tenant(object.name.tenant()))
    }

    pub(super) fn filter(&self, selector: MessageSelector) -> Result<MessageFilter, Problem> {
        let stored = |name: Option<String>| name.map(|name| self.stored_name(&name)).transpose();
        Ok(MessageFilter {
            principal: stored(selector.user)?,
            client_id: stored(selector.client)?,
            reason: selector.reason,
            ..MessageFilter::default()
        })
    }

    fn stored_name(&self, given: &str) -> Result<String, Problem> {
        let (owner, name) = match self {
            Self::Tenant(owner) => (*owner, given),
            Self::AllTenants(tenants) => {
                split_tenant(tenants, given).unwrap_or((TenantId::DEFAULT, given))
            }
        };
        if tenant::is_qualified(name) {
            return Err(Problem::usage("no user or client can have that name"));
        }
        Ok(owner.qualify(name).into_owned())
    }

    /// Whether a message on the stored `topic` may be shown.
    pub(super) fn includes(&self, topic: &str) -> bool {
        match self {
            Self::Tenant(owner) => owner.owns(topic),
            Self::AllTenants(_) => true,
        }
    }

    /// The name of the tenant of the stored `topic`, unless that goes without saying.
    pub(super) fn tenant_name(&self, topic: &str) -> Option<String> {
        let Self::AllTenants(tenants) = self else {
            return None;
        };
        let name = tenants.name_of(TenantId::of(topic));
        Some(name.unwrap_or("(deleted)").to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn principal(owner: TenantId, user: &str) -> Result<Option<String>, Problem> {
        let selector = MessageSelector {
            user: Some(user.to_owned()),
            ..MessageSelector::default()
        };
        Ok(Audience::Tenant(owner).filter(selector)?.principal)
    }

    #[test]
    fn selector_cannot_name_a_user_of_another_tenant() {
        let acme = TenantId::new(1);
        let stored = acme.qualify("fleet");
        assert_eq!(principal(acme, "fleet").unwrap().unwrap(), stored);
        assert!(principal(TenantId::DEFAULT, &stored).is_err());
    }

    #[test]
    fn selector_can_name_the_default_tenant_among_all() {
        let audience = Audience::AllTenants(Tenants::default());
        for (given, stored) in [
            ("aa:bb", "aa:bb"),
            ("default:acme:a", "acme:a"),
            ("default:default:a", "default:a"),
        ] {
            assert_eq!(audience.stored_name(given).unwrap(), stored);
        }
        let forged = format!("default:{}", TenantId::new(1).qualify("a"));
        assert!(audience.stored_name(&forged).is_err());
    }
}
