//! Decides which tenant a login belongs to. See `docs/design/tenants.md`.

use quorate_model::access::{Policy, TenantName, Tenants, UserName};
use quorate_model::ids::TenantId;
use serde_json::Value;

use crate::error::Refusal;

/// What is known of a client's tenant before its credentials are checked.
#[derive(Clone, Default)]
pub struct Tenancy {
    /// The tenant of the listener or of the certificate's CA. Credentials cannot name another.
    bound: Option<TenantId>,
    /// As they were when the login began. The broker checks the tenant again after the verdict.
    tenants: Tenants,
}

impl Tenancy {
    /// `bound` is the only tenant that the client may enter, if there is one.
    pub fn new(bound: Option<TenantId>, policy: &Policy) -> Self {
        let tenants = policy.tenants().clone();
        Self { bound, tenants }
    }

    /// Binds the client to the tenant of its certificate. `authorities` are the key hashes of the
    /// CAs in the verified path, from the root down. The first that has a tenant decides, so a
    /// tenant's CA gains nothing by signing the key of another's. If none has, one that a tenant
    /// has lost keeps the client out.
    pub fn add_certificate(
        &mut self,
        authorities: &[[u8; 32]],
        requires_tenant: bool,
    ) -> Result<(), Refusal> {
        let Some(owner) = self.tenants.find_by_path(authorities) else {
            let is_former = |hash| self.tenants.is_former_authority(hash);
            if authorities.iter().any(is_former) {
                return Err(Refusal::UnknownTenant);
            }
            if requires_tenant {
                return Err(Refusal::CertificateWithoutTenant);
            }
            return Ok(());
        };
        self.bound = Some(self.admit(owner.id)?);
        Ok(())
    }

    /// The client's tenant unless its credentials name one.
    pub(crate) fn tenant(&self) -> TenantId {
        self.bound.unwrap_or(TenantId::DEFAULT)
    }

    pub(crate) fn tenant_name(&self) -> Option<&str> {
        self.tenants.name_of(self.tenant())
    }

    /// The stored user that the user name of a login refers to, whether or not it exists.
    pub(crate) fn stored_user(&self, login: &str, policy: &Policy) -> Option<UserName> {
        let literal = UserName::in_tenant(self.tenant(), login).ok();
        let (named, name) = self.tenants.split_login(login);
        if named.is_default() || self.excludes(named) {
            return literal;
        }
        // Only the default tenant is kept from having names with a tenant's prefix.
        if literal.iter().any(|name| policy.user(name).is_some()) {
            return literal;
        }
        UserName::in_tenant(named, name).ok().or(literal)
    }

    /// Whether the login seems to be meant for another tenant than the one it would get if its
    /// credentials were ignored. That tenant may have been deleted, or its name mistyped.
    pub(crate) fn is_meant_for_another(&self, user_name: &str, has_password: bool) -> bool {
        let (named, _) = self.tenants.split_login(user_name);
        if !named.is_default() {
            return named != self.tenant();
        }
        let has_prefix = has_password && user_name.contains(TenantName::SEPARATOR);
        has_prefix && self.tenants.are_in_use() && self.tenant().is_default()
    }

    /// The tenant of a client for which a token or a backend has given `claim`, if any.
    pub(crate) fn resolve(&self, claim: Option<&Value>) -> Result<TenantId, Refusal> {
        let Some(claim) = claim else {
            return Ok(self.tenant());
        };
        let tenant = claim.as_str().and_then(|name| self.tenants.id_of(name));
        self.admit(tenant.ok_or(Refusal::UnknownTenant)?)
    }

    fn admit(&self, tenant: TenantId) -> Result<TenantId, Refusal> {
        if self.excludes(tenant) {
            return Err(Refusal::TenantMismatch);
        }
        check_active(&self.tenants, tenant)
    }

    fn excludes(&self, tenant: TenantId) -> bool {
        self.bound.is_some_and(|bound| bound != tenant)
    }
}

pub(crate) fn check_active(tenants: &Tenants, tenant: TenantId) -> Result<TenantId, Refusal> {
    if tenants.is_active(tenant) {
        Ok(tenant)
    } else if tenants.exists(tenant) {
        Err(Refusal::TenantSuspended(tenant))
    } else {
        Err(Refusal::UnknownTenant)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::access::PasswordHash;
    use serde_json::json;

    use super::*;
    use crate::fixture::{ACME, BETA, FORMER_CA, PAUSED, authority_of, policy_with_tenants};

    #[test]
    fn prefix_selects_a_tenant_only_where_the_client_may_enter_it() {
        let policy = policy_with_tenants(&[(ACME, "acme:bob", PasswordHash::new("opaque"))]);
        let default = TenantId::DEFAULT;
        for (bound, login, tenant, name) in [
            (None, "alice", default, "alice"),
            (None, "acme:alice", ACME, "alice"),
            (None, "acme:acme:bob", ACME, "acme:bob"),
            (None, "gone:alice", default, "gone:alice"),
            (None, "acme:", default, "acme:"),
            (Some(ACME), "alice", ACME, "alice"),
            (Some(ACME), "acme:alice", ACME, "alice"),
            (Some(ACME), "acme:bob", ACME, "acme:bob"),
            (Some(ACME), "beta:alice", ACME, "beta:alice"),
            (Some(default), "acme:alice", default, "acme:alice"),
        ] {
            let user = Tenancy::new(bound, &policy).stored_user(login, &policy);
            assert_eq!(user, UserName::in_tenant(tenant, name).ok(), "{login}");
        }
        let forged = ACME.qualify("alice");
        assert_eq!(Tenancy::default().stored_user(&forged, &policy), None);
    }

    #[test]
    fn claim_must_name_an_active_tenant_that_the_client_may_enter() {
        let policy = policy_with_tenants(&[]);
        let unbound = Tenancy::new(None, &policy);
        let of_acme = Tenancy::new(Some(ACME), &policy);
        assert_eq!(unbound.resolve(None), Ok(TenantId::DEFAULT));
        assert_eq!(of_acme.resolve(None), Ok(ACME));
        for (tenancy, claim, expected) in [
            (&unbound, json!("acme"), Ok(ACME)),
            (&unbound, json!("default"), Ok(TenantId::DEFAULT)),
            (
                &unbound,
                json!("paused"),
                Err(Refusal::TenantSuspended(PAUSED)),
            ),
            (&unbound, json!("gone"), Err(Refusal::UnknownTenant)),
            (&unbound, json!(""), Err(Refusal::UnknownTenant)),
            (&unbound, json!(["acme"]), Err(Refusal::UnknownTenant)),
            (&of_acme, json!(null), Err(Refusal::UnknownTenant)),
            (&of_acme, json!("acme"), Ok(ACME)),
            (&of_acme, json!("beta"), Err(Refusal::TenantMismatch)),
            (&of_acme, json!("default"), Err(Refusal::TenantMismatch)),
        ] {
            assert_eq!(tenancy.resolve(Some(&claim)), expected, "{claim}");
        }
    }

    #[test]
    fn certificate_belongs_to_the_tenant_closest_to_its_root() {
        let policy = policy_with_tenants(&[]);
        let tenant_of = |bound: Option<TenantId>, path: &[[u8; 32]], requires_tenant: bool| {
            let mut tenancy = Tenancy::new(bound, &policy);
            let added = tenancy.add_certificate(path, requires_tenant);
            added.map(|()| tenancy.tenant())
        };
        let shared = [0xff; 32];
        let path = [shared, authority_of(ACME), authority_of(BETA)];
        assert_eq!(tenant_of(None, &path, true), Ok(ACME));
        let mismatch = Err(Refusal::TenantMismatch);
        assert_eq!(tenant_of(Some(BETA), &path, false), mismatch);
        let suspended = Err(Refusal::TenantSuspended(PAUSED));
        assert_eq!(tenant_of(None, &[authority_of(PAUSED)], false), suspended);
        assert_eq!(tenant_of(None, &[shared], false), Ok(TenantId::DEFAULT));
        assert_eq!(tenant_of(Some(BETA), &[shared], false), Ok(BETA));
        let unowned = Err(Refusal::CertificateWithoutTenant);
        assert_eq!(tenant_of(None, &[shared], true), unowned);
        let former = Err(Refusal::UnknownTenant);
        assert_eq!(tenant_of(None, &[FORMER_CA, shared], false), former);
        let narrowed = [FORMER_CA, authority_of(ACME)];
        assert_eq!(tenant_of(None, &narrowed, false), Ok(ACME));
    }
}
