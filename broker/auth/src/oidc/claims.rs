//! Checks the claims of an ID token (OpenID Connect Core 1.0, section 3.1.3.7), and maps them to a
//! person, a role and a tenant.

use std::cmp::Reverse;

use quorate_conf::{OidcConfig, OidcScope};
use quorate_model::access::TenantName;
use quorate_model::admin::{Person, Role};
use quorate_model::ids::Timestamp;
use serde_json::Value;

use super::error::{OidcError, excerpt};
use crate::jwt::{Object, check_period, has_value};

/// A person who may log in.
#[derive(Debug)]
pub struct Verified {
    pub person: Person,
    pub grant: Entitlement,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Entitlement {
    pub role: Role,
    /// The tenant to which the person is confined. It need not exist.
    pub tenant: Option<TenantName>,
}

/// What makes a token the response to one particular login.
pub(super) struct Expected<'a> {
    pub(super) issuer: &'a str,
    pub(super) client_id: &'a str,
    pub(super) nonce: &'a str,
    pub(super) now: Timestamp,
}

pub(super) fn check(claims: &Object, expected: &Expected<'_>) -> Result<(), &'static str> {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    if text("iss") != Some(expected.issuer) {
        return Err("wrong issuer");
    }
    let audiences = claims.get("aud");
    if !has_value(audiences, expected.client_id.as_bytes()) {
        return Err("wrong audience");
    }
    let is_shared = audiences
        .and_then(Value::as_array)
        .is_some_and(|all| all.len() > 1);
    if (is_shared || claims.contains_key("azp")) && text("azp") != Some(expected.client_id) {
        return Err("issued to another client");
    }
    if text("nonce") != Some(expected.nonce) {
        return Err("wrong nonce");
    }
    if !claims.contains_key("exp") {
        return Err("no exp claim");
    }
    check_period(claims, expected.now)
}

/// The claims must have passed [`check`].
pub(super) fn authorize(claims: &Object, config: &OidcConfig) -> Result<Verified, OidcError> {
    let text = |name: &str| {
        find(claims, name)
            .and_then(Value::as_str)
            .unwrap_or_default()
    };
    let person = Person::new(text("iss"), text("sub"), text(&config.name_claim));
    let person = person.ok_or(OidcError::InvalidToken("no valid sub claim"))?;

    // Many providers let a person enter any address.
    let is_unverified =
        config.role_claim == "email" && !has_value(claims.get("email_verified"), b"true");
    let values = find(claims, &config.role_claim).filter(|_| !is_unverified);
    let roles = config.roles.iter();
    let grants = roles.filter(|(value, _)| has_value(values, value.as_bytes()));
    let grants = grants.filter_map(|(_, grant)| {
        let tenant = match &grant.scope {
            OidcScope::Cluster => None,
            OidcScope::Tenant(name) => Some(name.clone()),
            OidcScope::ClaimedTenant => Some(claimed_tenant(claims, config)?),
        };
        let role = grant.role;
        Some(Entitlement { role, tenant })
    });
    // Of equal roles, that for the whole cluster applies, or else that of the first tenant.
    let grant =
        grants.max_by_key(|grant| (grant.role == Role::Admin, Reverse(grant.tenant.clone())));
    match grant {
        Some(grant) => Ok(Verified { person, grant }),
        None => Err(OidcError::NoRole {
            name: person.name().to_owned(),
            claim: config.role_claim.clone(),
            found: match values {
                Some(values) => excerpt(&values.to_string()),
                None if is_unverified => String::from("not verified"),
                None => String::from("missing"),
            },
        }),
    }
}

/// The claim must name exactly one tenant. The default one would not confine the person.
fn claimed_tenant(claims: &Object, config: &OidcConfig) -> Option<TenantName> {
    let name = match find(claims, &config.tenant_claim)? {
        Value::Array(names) if names.len() == 1 => names.first()?.as_str()?,
        value => value.as_str()?,
    };
    let name = TenantName::new(name).ok()?;
    (name.as_str() != TenantName::DEFAULT).then_some(name)
}

/// A claim of exactly this name takes precedence over a nested one, because names can be URLs.
fn find<'a>(claims: &'a Object, path: &str) -> Option<&'a Value> {
    if let Some(value) = claims.get(path) {
        return Some(value);
    }
    let (outer, rest) = path.split_once('.')?;
    find(claims.get(outer)?.as_object()?, rest)
}

#[cfg(test)]
mod tests {
    use quorate_conf::OidcGrant;
    use serde_json::json;

    use super::*;

    fn grant(value: &str, role: Role, scope: OidcScope) -> (String, OidcGrant) {
        (value.to_owned(), OidcGrant { role, scope })
    }

    fn role(role_claim: &str, mut claims: Value) -> Option<Role> {
        let roles = [
            ("ops", Role::Admin),
            ("staff", Role::Viewer),
            ("a@b.c", Role::Admin),
        ];
        let config = OidcConfig {
            role_claim: role_claim.to_owned(),
            roles: roles
                .map(|(value, role)| grant(value, role, OidcScope::Cluster))
                .into(),
            ..OidcConfig::default()
        };
        claims["sub"] = json!("1");
        let verified = authorize(claims.as_object().unwrap(), &config);
        verified.ok().map(|verified| verified.grant.role)
    }

    #[test]
    fn highest_matching_role_applies() {
        for (groups, expected) in [
            (json!(["staff", "ops"]), Some(Role::Admin)),
            (json!(["staff", "other"]), Some(Role::Viewer)),
            (json!("staff"), Some(Role::Viewer)),
            (json!(["OPS", "ops2", "admin", ""]), None),
            (json!({"ops": true}), None),
            (Value::Null, None),
        ] {
            assert_eq!(
                role("groups", json!({ "groups": groups })),
                expected,
                "{groups}"
            );
        }
    }

    #[test]
    fn claims_confine_a_person_to_one_tenant_or_give_no_role() {
        let acme = TenantName::new("acme").unwrap();
        let config = OidcConfig {
            roles: [
                grant("ops", Role::Admin, OidcScope::Cluster),
                grant("acme-ops", Role::Admin, OidcScope::Tenant(acme.clone())),
                grant("customers", Role::Admin, OidcScope::ClaimedTenant),
            ]
            .into(),
            ..OidcConfig::default()
        };
        let tenant = |groups: &[&str], claimed: Value| {
            let claims = json!({"sub": "1", "groups": groups, "tenant": claimed});
            let verified = authorize(claims.as_object().unwrap(), &config);
            verified.ok().map(|verified| verified.grant.tenant)
        };
        let confined = Some(Some(acme));
        assert_eq!(tenant(&["acme-ops"], json!("other")), confined);
        assert_eq!(tenant(&["customers"], json!("acme")), confined);
        assert_eq!(tenant(&["acme-ops", "ops"], Value::Null), Some(None));
        for claimed in [Value::Null, json!(""), json!("default"), json!(["a", "b"])] {
            assert_eq!(tenant(&["customers"], claimed), None);
        }
    }

    #[test]
    fn role_claim_can_be_nested_or_a_url() {
        let nested = json!({"realm_access": {"roles": ["ops"]}});
        assert_eq!(role("realm_access.roles", nested), Some(Role::Admin));
        let url = "https://example.com/roles";
        assert_eq!(role(url, json!({ url: ["ops"] })), Some(Role::Admin));
    }

    #[test]
    fn unverified_email_gives_no_role() {
        let claims = |verified: Value| json!({"email": "a@b.c", "email_verified": verified});
        assert_eq!(role("email", claims(json!(true))), Some(Role::Admin));
        assert_eq!(role("email", claims(json!(false))), None);
        assert_eq!(role("email", claims(Value::Null)), None);
    }
}
