//! Tenants in the test broker's cluster state.
//!
//! With `TEST_IN_TENANT` set, as in `.ci/full tenants`, a test's listeners belong to a tenant. A name
//! that bypasses MQTT, such as one in a command, must therefore come from the functions here. A test
//! whose subject does not exist in a tenant uses `TestBroker::in_default_tenant`.

use quorate_broker::BrokerConfig;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{TenantEdit, TenantName, TenantSettings, UserName};
use quorate_model::cluster::ban::BanSubject;
use quorate_model::ids::TenantId;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use super::LocalControlPlane;

/// The name of the tenant that `TEST_IN_TENANT` selects, which is the first to be created.
const UNDER_TEST: &str = "under-test";

/// The tenant of the clients and users of a test that names none.
pub(crate) fn under_test() -> TenantId {
    TenantId::new(std::env::var_os("TEST_IN_TENANT").is_some().into())
}

pub(crate) fn client_id(plain: &str) -> ClientId {
    ClientId::in_tenant(under_test(), plain).unwrap()
}

pub(crate) fn user(plain: &str) -> UserName {
    UserName::in_tenant(under_test(), plain).unwrap()
}

pub(crate) fn topic(plain: &str) -> TopicName {
    TopicName::in_tenant(under_test(), plain).unwrap()
}

pub(crate) fn filter(plain: &str) -> TopicFilter {
    TopicFilter::in_tenant(under_test(), plain).unwrap()
}

pub(crate) fn ban_subject(text: &str) -> BanSubject {
    BanSubject::in_tenant(under_test(), text).unwrap()
}

/// A topic as the log and other nodes have it. Unlike [`topic`], this accepts an invalid one.
pub(crate) fn stored(topic: &str) -> String {
    under_test().qualify_topic(topic).into_owned()
}

/// Binds the listeners that have no tenant to the one under test.
pub(crate) fn move_listeners(config: &mut BrokerConfig) {
    if under_test().is_default() {
        return;
    }
    for listener in &mut config.listeners {
        let common = &mut listener.common;
        if common.tenant.is_none() {
            common.tenant = Some(TenantName::new(UNDER_TEST).unwrap());
            // A tenant's listener does not inherit `auth.allow_anonymous = true`.
            let is_open = config.auth.allow_anonymous.filter(|&allows| allows);
            common.allow_anonymous = common.allow_anonymous.or(is_open);
        }
    }
}

/// Creates the tenant under test, unless that is the default one.
pub(crate) fn create_under_test(control_plane: &LocalControlPlane) {
    if !under_test().is_default() {
        assert_eq!(create(control_plane, UNDER_TEST), under_test());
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
