//! The name that a token's claims give its client, and the other settings that they would satisfy.

use quorate_model::access::UserName;
use serde_json::{Map, Value};

use crate::demands::{Demand, Demands, MAX_SPARE_DEMANDS, MetDemands, NameRule};
use crate::login::Login;

type Claims = Map<String, Value>;

/// Leaves room for the other claims.
const MAX_AUDIENCES: usize = 4;
/// These differ between any two tokens, so no configuration demands a value of them.
const UNIQUE_CLAIMS: [&str; 4] = ["exp", "iat", "jti", "nbf"];

/// Takes the name from the claim that `auth.jwt.username_claim` selects. Tokens issued for EMQX
/// often lack `sub`, the default. The name is then the CONNECT's user name if `auth.jwt.claims`
/// requires a claim to equal it, and otherwise `clientid:ID`. The caller must check that claim.
pub(super) fn principal_name(
    rule: NameRule<'_>,
    claims: &Claims,
    login: &Login,
) -> Option<UserName> {
    match claims.get(rule.claim) {
        Some(Value::String(name)) => UserName::external(name),
        Some(Value::Number(number)) => UserName::external(&number.to_string()),
        None if rule.trusts_user_name => UserName::external(login.user_name.as_deref()?),
        None if rule.claim == "sub" => login.name_from_client_id(),
        _ => None,
    }
}

/// The demands under which a login, which those `in_force` have admitted as `user`, would have the
/// same result. Not all may fit, so the likeliest come first.
pub(super) fn met_demands(
    in_force: &Demands,
    claims: &Claims,
    login: &Login,
    user: &UserName,
) -> Demands {
    let mut met = MetDemands::new(in_force);
    if let Some(issuer) = claims.get("iss").and_then(Value::as_str) {
        met.add(Demand::Issuer(issuer));
    }
    let audiences = claims.get("aud").into_iter().flat_map(items);
    for audience in audiences.filter_map(Value::as_str).take(MAX_AUDIENCES) {
        met.add(Demand::Audience(audience));
    }
    add_identity(&mut met, claims, login, user);
    // Arrays come last, so that a long one displaces no other claim.
    for wants_arrays in [false, true] {
        for (name, claim) in claims {
            if claim.is_array() != wants_arrays || UNIQUE_CLAIMS.contains(&name.as_str()) {
                continue;
            }
            for item in items(claim).iter().take(MAX_SPARE_DEMANDS) {
                if met.is_full() {
                    return met.finish();
                }
                add_value(&mut met, name, item, login);
            }
        }
    }
    met.finish()
}

/// Adds the settings that give the client the name and the tenant of `user`.
fn add_identity(met: &mut MetDemands, claims: &Claims, login: &Login, user: &UserName) {
    if login.tenancy.tenant() == user.tenant() {
        met.add(Demand::Tenant(None));
    }
    let of_claims = claims.keys().map(|claim| (claim.as_str(), false));
    let rules = [("sub", false), ("sub", true)].into_iter().chain(of_claims);
    for (claim, trusts_user_name) in rules {
        let rule = NameRule {
            claim,
            trusts_user_name,
        };
        let name = principal_name(rule, claims, login);
        if name.is_some_and(|name| name.plain() == user.plain()) {
            met.add(Demand::Name(rule));
        }
    }
    for (name, claim) in claims {
        if login.tenancy.resolve(Some(claim)) == Ok(user.tenant()) {
            met.add(Demand::Tenant(Some(name.as_str())));
        }
    }
}

/// Adds the entries of `auth.jwt.claims` that `value` matches with at most one placeholder.
fn add_value(met: &mut MetDemands, name: &str, value: &Value, login: &Login) {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Bool(flag) => flag.to_string(),
        Value::Number(number) => number.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => return,
    };
    // The value must not pass for the placeholder that it spells.
    if text.contains("${") {
        return;
    }
    met.add(Demand::Claim(name, &text));
    for (placeholder, field) in [
        ("${clientid}", Some(login.client_id.as_str())),
        ("${username}", login.user_name.as_deref()),
        ("${tenant}", login.tenancy.tenant_name()),
    ] {
        // An empty field matches nothing, and a search costs the length of the field.
        if let Some(field) = field
            && (1..=text.len()).contains(&field.len())
            && let Some((before, after)) = text.rsplit_once(field)
        {
            let template = format!("{before}{placeholder}{after}");
            met.add(Demand::Claim(name, &template));
        }
    }
}

fn items(claim: &Value) -> &[Value] {
    match claim {
        Value::Array(items) => items.as_slice(),
        single => std::slice::from_ref(single),
    }
}
