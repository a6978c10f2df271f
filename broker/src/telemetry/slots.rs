//! How tenants share the traces, rankings and topic trees of a node.

use quorate_model::ids::TenantId;

/// Whether `tenant` may take another slot, given the tenant of each one that is taken.
///
/// The default tenant has `limit` slots to itself, so that tenants cannot keep the cluster's
/// operator from looking into a problem. The others share as many, and none gets more than half.
pub(super) fn has_free_slot(
    tenant: TenantId,
    holders: impl Iterator<Item = TenantId>,
    limit: usize,
) -> bool {
    let mut own = 0;
    let mut total = 0;
    for holder in holders.filter(|holder| holder.is_default() == tenant.is_default()) {
        own += usize::from(holder == tenant);
        total += 1;
    }
    tenant.has_room(own, total, limit)
}
