//! Tests of a core that also serves clients, and whose broker is hung.

use quorate_model::cluster::member::Roles;

use super::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn core_with_a_hung_broker_is_marked_down_once() {
    let machines = [
        TestMachine::new("one"),
        TestMachine::new("two"),
        TestMachine::with_roles("three", Roles::Both),
    ];
    let nodes = start_cluster_on(&machines).await;
    let node = &nodes[2];
    let has_lease = || node.is_up() && node.lease_deadline().is_some();
    wait_until("the core has a lease", has_lease).await;
    let incarnation = node.identity().incarnation;
    machines[2].hang_broker();
    // It keeps in contact, and so is not marked down again.
    wait_until("the next incarnation is suspended", || {
        let Some(core) = node.core().filter(|_| node.is_up()) else {
            return false;
        };
        let is_suspended = core.read_local(|state| state.view().is_suspended(core.node()));
        is_suspended && core.config().incarnation > incarnation
    })
    .await;
    stop_all(nodes).await;
}
