//! Tests the exact output and exit code of the membership commands on a node that has not joined a
//! cluster, for each combination of discovery strategy and roles.

use super::{new_core, wait_for_discovery};
use crate::support::assertions::{
    EXIT_CONFIG, EXIT_NOT_ALLOWED, EXIT_UNAVAILABLE, EXIT_USAGE, assert_standalone,
};
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::{ensure, wait_until};

const FORCE_LEAVE: &str = "cluster force-leave gone@127.0.0.1";
const MISSING_CORE_ERROR: &str = "error: missing --core: the core to join\n\
    hint: use `quorate node join --core NAME@HOST[:PORT]`, where NAME@HOST is a core listed by \
    `quorate cluster status` on the cluster to join\n";

/// Configures a node that cannot find a cluster: its discovery settings all point to unused ports.
fn isolated_node(dir: &std::path::Path, role: &str, strategy: &str) -> Node {
    let name = format!("{}-{strategy}", role.replace(',', "-"));
    let unused_port = free_port();
    let mut node = new_core(dir, &name).with([
        format!("node.roles={role}"),
        format!("cluster.discovery_strategy={strategy}"),
        format!("cluster.static.seeds=core1@127.0.0.1:{unused_port}"),
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers=127.0.0.1:{unused_port}"),
        "cluster.mcast.iface=127.0.0.1".to_owned(),
        format!("cluster.mcast.ports={}", free_port()),
        format!("cluster.etcd.server=http://127.0.0.1:{unused_port}"),
        format!("cluster.k8s.apiserver=http://127.0.0.1:{unused_port}"),
    ]);
    if role != "core" {
        node.listen_mqtt();
    }
    node
}

/// Expects `code`, with `text` on stdout if that is 0 and on stderr otherwise.
#[track_caller]
fn check(node: &Node, command: &str, code: i32, text: &str) {
    let output = node.cli(command);
    let actual = if code == 0 {
        &output.stdout
    } else {
        &output.stderr
    };
    let context = format!("{}: {command}: {output:?}", node.name);
    assert_eq!((output.code, actual.as_str()), (code, text), "{context}");
}

fn check_discovery_switch(node: &Node) {
    let disabled = "discovery disabled: this node no longer searches for cores or advertises \
        itself, even after a restart\n";
    check(node, "cluster discovery disable", 0, disabled);
    let enabled = "discovery enabled: this node searches for cores when it needs them\n";
    check(node, "cluster discovery enable", 0, enabled);
}

#[test]
fn commands_with_static_discovery() {
    check_commands("static");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn commands_with_dns_discovery() {
    check_commands("dns");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn commands_with_mcast_discovery() {
    check_commands("mcast");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn commands_with_etcd_discovery() {
    check_commands("etcd");
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn commands_with_k8s_discovery() {
    check_commands("k8s");
}

/// Runs the commands on a node of each role while its discovery with `strategy` finds no cores.
fn check_commands(strategy: &str) {
    let dir = tempfile::tempdir().unwrap();
    let start = |role| {
        let mut node = isolated_node(dir.path(), role, strategy);
        node.start();
        wait_until("the node responds", || node.status());
        check(&node, "node join", EXIT_USAGE, MISSING_CORE_ERROR);
        node
    };
    for role in ["core", "core,replicant"] {
        let core = start(role);
        let error = "error: this node is not in a cluster\n";
        check(&core, "node leave", EXIT_NOT_ALLOWED, error);
        check(&core, FORCE_LEAVE, EXIT_NOT_ALLOWED, error);
        let error = "error: this node is not in a cluster\n\
            hint: run `quorate node join --core NAME@HOST` or `quorate node init`\n";
        check(&core, "token list", EXIT_NOT_ALLOWED, error);
        check_discovery_switch(&core);
        let unused_address = format!("127.0.0.1:{}", free_port());
        let join = format!("node join --core core1@{unused_address}");
        let error = format!(
            "error: cannot join through {unused_address}: no node responded: {unused_address}: \
             connection timed out\n\
             hint: check that a core is running there and that its transport port (UDP) is \
             reachable\n"
        );
        check(&core, &join, EXIT_UNAVAILABLE, &error);
    }

    let replicant = start("replicant");
    let error = format!(
        "error: a replicant leaves by being stopped; its clients reconnect to other nodes\n\
         hint: stop this process; to remove it immediately, run on a core: quorate cluster \
         force-leave {}\n",
        replicant.name
    );
    check(&replicant, "node leave", EXIT_NOT_ALLOWED, &error);
    let error = "error: this node is a replicant; this operation requires a core or an API key\n\
        hint: run the command on a core, or set QUORATE_API_KEY to a key from \
        `quorate api-key create`\n";
    check(&replicant, FORCE_LEAVE, EXIT_NOT_ALLOWED, error);
    let error = "error: this node is not in a cluster yet\n\
        hint: run `quorate cluster status` to see its progress\n";
    check(&replicant, "token list", EXIT_UNAVAILABLE, error);
    check_discovery_switch(&replicant);
    let join = "node join --core core1@127.0.0.1";
    let error = "error: this node is a replicant; replicants join through discovery and cannot be \
        joined manually\n\
        hint: set cluster.discovery_strategy; see docs/guides/discovery.md\n";
    check(&replicant, join, EXIT_CONFIG, error);
    let error = "error: a replicant cannot create a cluster\n\
        hint: start a node with the core role, and point this replicant at it\n";
    check(&replicant, "node init", EXIT_NOT_ALLOWED, error);
}

/// `manual` means no discovery: a replicant refuses to start, and a core forms a cluster of one.
#[test]
fn commands_with_manual_discovery() {
    let dir = tempfile::tempdir().unwrap();
    let output = isolated_node(dir.path(), "replicant", "manual").start_expecting_failure();
    let error = "error: cluster.discovery_strategy: a replicant needs discovery to find cores; \
        `manual` works only for cores (--set cluster.discovery_strategy)\n\
        hint: set cluster.discovery_strategy to \"static\" and list cores in \
        cluster.static.seeds\n";
    assert_eq!((output.code, output.stderr.as_str()), (EXIT_CONFIG, error));

    let core = new_core(dir.path(), "core-manual");
    let core = core.with(["node.roles=core"]).started();
    check(&core, "node join", EXIT_USAGE, MISSING_CORE_ERROR);
    let error = "error: this is the last core; removing it would lose the cluster state\n\
        hint: join another core first or, to delete the cluster, stop this node and \
        remove its data directory\n";
    check(&core, "node leave", EXIT_NOT_ALLOWED, error);
    let error = "error: there is no node gone@127.0.0.1 in the cluster\n\
        hint: check which nodes are up: quorate cluster status\n";
    check(&core, FORCE_LEAVE, EXIT_USAGE, error);
    let error = "error: this node is already in cluster quorate\n\
        hint: check which nodes are up: quorate cluster status\n";
    check(&core, "node init", EXIT_NOT_ALLOWED, error);
    let error = "error: discovery is not configured: cluster.discovery_strategy is \"manual\"\n\
        hint: change cluster.discovery_strategy and restart; see docs/guides/discovery.md\n";
    check(&core, "cluster discovery disable", EXIT_CONFIG, error);
    check(&core, "cluster discovery enable", EXIT_CONFIG, error);
    assert_standalone(&core);
}

/// `node init`, which creates a cluster, and `node join` work on a core that is still running
/// discovery.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn manual_init_and_join_override_discovery() {
    let dir = tempfile::tempdir().unwrap();
    let [mut first, mut second] =
        ["static", "dns"].map(|strategy| isolated_node(dir.path(), "core", strategy));
    for core in [&mut first, &mut second] {
        core.start();
        wait_until("the node responds", || core.status());
    }
    wait_for_discovery(&first, &["connection timed out"]);
    first.cli("node init").expect_success();
    wait_until("the node is healthy", || {
        let health = first.cli("node health");
        let is_ready = health.code == 0 && health.stdout.contains("[+] discovery: ");
        ensure(is_ready, health)
    });
    // The second core has no cluster yet, so it is not ready, but it passes the liveness check.
    let health = second.cli("node health");
    assert_eq!(health.code, EXIT_UNAVAILABLE, "{health:?}");
    assert_eq!(second.cli("node health --live").code, 0);
    second
        .run_cli(&["node", "join", "--core", &first.core_address()])
        .expect_success();
    assert_eq!(first.wait_until_member().nodes.len(), 2);
}
