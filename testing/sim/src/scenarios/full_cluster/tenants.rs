//! Runs a plan inside a tenant, beside *twins*: clients in another tenant that have the same client
//! IDs and topics, and streams and queues of the same names.
//!
//! Only the planned clients are in the history, so every property holds for a tenant as it does for
//! a whole cluster. Each client also checks that it receives nothing from the other side.

use quorate_checkers::history::{Event, ReceivedMessage};
use quorate_core::CoreNode;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{TenantEdit, TenantName, TenantSettings};
use quorate_model::ids::TenantId;
use quorate_model::state::command::Command;

use crate::scenarios::full_cluster::World;
use crate::scenarios::full_cluster::plan::FullClusterPlan;

pub const ISOLATION: &str = "tenant isolation";
/// Tenant N has the Nth of these names, and the listener with index N.
pub(super) const NAMES: [&str; 2] = ["planned", "twins"];
/// The twins' messages have IDs from this one on.
const FIRST_TWIN_ID: u32 = 1 << 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Planned,
    Twin,
}

impl Side {
    pub(super) const fn first_id(self) -> u32 {
        match self {
            Self::Planned => 0,
            Self::Twin => FIRST_TWIN_ID,
        }
    }

    pub(super) fn tenant(self, plan: &FullClusterPlan) -> TenantId {
        match (self, plan.twin_tenant) {
            (_, None) => TenantId::DEFAULT,
            (Self::Planned, Some(_)) => TenantId::new(1),
            (Self::Twin, Some(tenant)) => tenant,
        }
    }

    /// Fails the run if `event` is the receipt of a message from the other side.
    pub(super) fn check(self, event: &Event, world: &World) {
        let (Event::Received(message) | Event::ReceivedFromObject { message, .. }) = event else {
            return;
        };
        let ReceivedMessage { id, topic, .. } = message;
        let Ok(id) = id.parse::<u32>() else {
            return;
        };
        if (id >= FIRST_TWIN_ID) != (self == Self::Twin) {
            let detail = format!("a {self:?} client received message {id} on `{topic}`");
            world.fail(ISOLATION, detail);
        }
    }
}

pub(super) async fn create(node: CoreNode) -> Option<()> {
    for name in NAMES {
        let edit = TenantEdit::Create {
            name: TenantName::new(name).ok()?,
            settings: TenantSettings::default(),
        };
        let command = AccessCommand::Edit(Edit::Tenant(Box::new(edit)));
        let proposal = Command::Access(Box::new(command));
        node.core()?.propose(proposal).await.ok()?;
    }
    Some(())
}
