//! Cancels delayed messages in cluster version 3, whose shards cannot search them.

use quorate_admin::api::{MessageCount, Problem};
use quorate_model::ids::{ObjectId, TenantId};
use quorate_model::message_log::objects::PendingAction;

use super::{loss, messages};
use crate::admin::caller::Caller;
use crate::admin::discard;
use crate::admin::local_node::LocalNode;

/// The caller must have checked that `tenant` owns the message `id`, or else all of them.
pub(super) async fn cancel_not_due(
    node: &LocalNode,
    caller: &Caller,
    tenant: TenantId,
    id: Option<&str>,
) -> Result<MessageCount, Problem> {
    let action = PendingAction::CancelDelayed;
    discard::check(
        caller,
        loss::of_pending(node, ObjectId::DELAYED, action, id),
    )
    .await?;
    let name = tenant.qualify("$delayed");
    messages::resolve(node, caller, ObjectId::DELAYED, &name, action, id).await
}
