//! Tenants in the test broker's cluster state.

use quorate_broker::BrokerConfig;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{TenantEdit, TenantName, TenantSettings};
use quorate_model::ids::TenantId;
use quorate_model::state::command::Command;

use super::LocalControlPlane;

/// With `TEST_IN_TENANT`, all listeners belong to this tenant, which is the first to be created.
pub(super) const UNDER_TEST: &str = "under-test";

/// The tenant of the clients and users of a test that names none.
pub(crate) fn under_test() -> TenantId {
    TenantId::new(std::env::var_os("TEST_IN_TENANT").is_some().into())
}

pub(super) fn move_listeners(config: &mut BrokerConfig) {
    if under_test().is_default() {
        return;
    }
    for listener in &mut config.listeners {
        let tenant = &mut listener.common.tenant;
        tenant.get_or_insert_with(|| TenantName::new(UNDER_TEST).unwrap());
    }
}

pub(crate) fn create(control_plane: &LocalControlPlane, name: &str) -> TenantId {
    let create = TenantEdit::Create {
        name: TenantName::new(name).unwrap(),
        settings: TenantSettings::default(),
    };
    edit(control_plane, Edit::Tenant(Box::new(create)));
    control_plane.read(|state| state.view().policy().tenants().id_of(name).unwrap())
}

pub(crate) fn edit(control_plane: &LocalControlPlane, edit: Edit) {
    control_plane.commit(Command::Access(Box::new(AccessCommand::Edit(edit))));
}
