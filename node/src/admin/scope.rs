//! The tenant on which a request acts.
//!
//! An operation is *scoped* if it lists `TenantParam` among its parameters. The server refuses any
//! other to a key that is confined to a tenant.

use axum::extract::FromRequestParts;
use axum::http::Method;
use axum::http::request::Parts;
use quorate_admin::api::{Code, Identity, Problem};
use quorate_model::access::Tenants;
use quorate_model::ids::TenantId;
use quorate_model::tenant::without_prefixes;

/// As a handler's argument, the tenant of the caller's key, or else the one that `?tenant=` names,
/// or else the default one. The caller is permitted to act on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) tenant: TenantId,
    /// Whether the caller is the tenant's administrator, and not the cluster's operator.
    pub(crate) is_confined: bool,
}

impl Scope {
    /// The scope of a change that the node makes itself.
    pub(crate) const DEFAULT: Self = Self {
        tenant: TenantId::DEFAULT,
        is_confined: false,
    };

    /// The scope of a request for the tenant `name`, which the server has permitted.
    pub(super) fn resolve(tenants: &Tenants, name: &str, head: &Parts) -> Result<Self, Problem> {
        let tenant = tenants.id_of(name).ok_or_else(|| unknown_tenant(name))?;
        let is_read = head.method == Method::GET || head.method == Method::HEAD;
        if !is_read && !tenants.exists(tenant) {
            let error = format!("the tenant `{name}` is being deleted");
            return Err(Problem::new(Code::Conflict, error));
        }
        let identity = head.extensions.get::<Identity>();
        Ok(Self {
            tenant,
            is_confined: identity.is_some_and(|identity| identity.tenant.is_some()),
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Scope {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let scope = parts.extensions.get::<Self>().copied();
        scope.ok_or_else(|| Problem::new(Code::Internal, "the request has no scope"))
    }
}

pub(super) fn unknown_tenant(name: &str) -> Problem {
    Problem::new(Code::NotFound, format!("there is no tenant {name:?}"))
        .with_hint("list the tenants: quorate tenant list")
}

/// Fails unless the keys and operators of `tenant` are served. Returns its name, unless it is the
/// default tenant, whose keys are not confined.
pub(super) fn confinement(tenants: &Tenants, tenant: TenantId) -> Result<Option<String>, Problem> {
    if !tenants.is_active(tenant) {
        return Err(inactive_tenant());
    }
    Ok(tenants.get(tenant).map(|tenant| tenant.name.to_string()))
}

pub(super) fn inactive_tenant() -> Problem {
    let error = "your tenant is suspended, or does not exist";
    Problem::new(Code::NotAllowed, error).with_hint("ask the cluster's operator")
}

/// The name of the tenant that owns a listed key or operator, unless it is the default one.
pub(super) fn owner_name(tenants: &Tenants, tenant: TenantId) -> Option<String> {
    let name = tenants.name_of(tenant).unwrap_or("(deleted)");
    (!tenant.is_default()).then(|| name.to_owned())
}

/// Undoes what `{:?}` does to the prefix of a stored name in a message.
pub(super) fn unescape_prefixes(message: &str) -> String {
    let message = message.replace("$\\u{1f}/", "$\u{1f}/");
    message.replace("$\\u{1e}/", "$\u{1e}/")
}

/// Shows the stored names in a message as their tenant knows them.
pub(super) fn plain_message(message: &str) -> String {
    let message = unescape_prefixes(message);
    let message = without_prefixes(&message);
    // The `Debug` form of a name's type is `"NAME" (tenant ID)`.
    let marker = "\" (tenant ";
    let mut parts = message.split(marker);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let after_id = part.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        match after_id.strip_prefix(')') {
            Some(rest) => result.extend(["\"", rest]),
            None => result.extend([marker, part]),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use quorate_model::access::UserName;

    use super::*;

    #[test]
    fn errors_show_plain_names_however_they_were_formatted() {
        let name = UserName::in_tenant(TenantId::new(42), "alice").unwrap();
        let message = format!("{name}, {name:?} or {:?} (tenant x)", name.as_str());
        let expected = r#"alice, "alice" or "alice" (tenant x)"#;
        assert_eq!(plain_message(&message), expected);
    }
}
