//! How the configuration selects users, client IDs and groups by name.

use quorate_model::access::Tenants;
use quorate_model::ids::TenantId;

/// Whether `pattern` selects the plain `name` in `tenant`. Like a login, the pattern is in the
/// default tenant unless it starts with another's name and a colon. A final `*` makes it a prefix.
pub(super) fn matches(pattern: &str, tenant: TenantId, name: &str, tenants: &Tenants) -> bool {
    let (named_tenant, pattern) = tenants.split_login(pattern);
    if named_tenant != tenant {
        return false;
    }
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}
