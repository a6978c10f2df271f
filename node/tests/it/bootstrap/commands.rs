//! Tests the exact output and exit code of the membership commands on a node that has not joined a
//! cluster. They cover each combination of discovery strategy (how a node finds the cores) and
//! role: core (runs Raft), replicant (serves MQTT clients) or both.
//!
//! Exit codes follow `sysexits.h`: 64 usage, 69 unavailable, 77 not allowed, 78 configuration.

use crate::common::CommandOutput;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::wait::wait_until;

/// The commands that `check_commands` runs for each role, in the order of its `expected` arrays.
const COMMANDS: [&str; 6] = [
    "node join",
    "node leave",
    "cluster force-leave gone@127.0.0.1",
    "token list",
    "cluster discovery disable",
    "cluster discovery enable",
];

const MISSING_CORE_ERROR: &str = "error: missing --core: the core to join\n\
    hint: use `quorate node join --core NAME@HOST[:PORT]`, where NAME@HOST is a core listed by \
    `quorate cluster status` on the cluster to join\n";

/// Configures a node that cannot find a cluster: its discovery settings all point to unused ports.
fn isolated_node(dir: &std::path::Path, role: &str, strategy: &str) -> Node {
    let mut node = Node::new(dir, &format!("{}-{strategy}", role.replace(',', "-")));
    let unused_port = free_port();
    node.settings = vec![
        format!("node.roles={role}"),
        // The cookie is a shared secret that lets nodes join without a token.
        "node.cookie=a secret of all these nodes".to_owned(),
        format!("cluster.discovery_strategy={strategy}"),
        format!("cluster.static.seeds=core1@127.0.0.1:{unused_port}"),
        "cluster.dns.name=cores.test".to_owned(),
        format!("cluster.dns.servers=127.0.0.1:{unused_port}"),
        "cluster.mcast.iface=127.0.0.1".to_owned(),
        format!("cluster.mcast.ports={}", free_port()),
        format!("cluster.etcd.server=http://127.0.0.1:{unused_port}"),
        format!("cluster.k8s.apiserver=http://127.0.0.1:{unused_port}"),
    ];
    if role != "core" {
        let port = free_port();
        node.settings
            .push(format!("listeners.tcp.default.bind=127.0.0.1:{port}"));
    }
    node
}

/// Returns the exit code with stdout on success, or with stderr on failure.
fn code_and_output(output: &CommandOutput) -> (i32, &str) {
    let text = if output.code == 0 {
        &output.stdout
    } else {
        &output.stderr
    };
    (output.code, text.as_str())
}

#[test]
fn commands_with_static_discovery() {
    check_commands("static");
}

#[test]
fn commands_with_dns_discovery() {
    check_commands("dns");
}

#[test]
fn commands_with_mcast_discovery() {
    check_commands("mcast");
}

#[test]
fn commands_with_etcd_discovery() {
    check_commands("etcd");
}

#[test]
fn commands_with_k8s_discovery() {
    check_commands("k8s");
}

/// Runs the commands on a node of each role while its discovery with `strategy` finds no cores.
fn check_commands(strategy: &str) {
    let dir = tempfile::tempdir().unwrap();
    let disabled_message = "discovery disabled: this node no longer searches for cores or advertises \
        itself, even after a restart\n";
    let enabled_message = "discovery enabled: this node searches for cores when it needs them\n";
    let no_cluster_error = "error: this node is not in a cluster\n";
    let no_cluster_error_with_hint = "error: this node is not in a cluster\n\
        hint: run `quorate node join --core NAME@HOST` or `quorate node init`\n";
    let core_only_error = "error: this node is a replicant; this operation requires a core\n\
        hint: run the command on a core, or select one with --admin URL\n";
    for role in ["core", "core,replicant"] {
        let mut core = isolated_node(dir.path(), role, strategy);
        core.start();
        wait_until("the node responds", || core.status());
        let expected = [
            (64, MISSING_CORE_ERROR),
            (77, no_cluster_error),
            (77, no_cluster_error),
            (77, no_cluster_error_with_hint),
            (0, disabled_message),
            (0, enabled_message),
        ];
        for (command, expected) in COMMANDS.into_iter().zip(expected) {
            let output = core.run_cli(&command.split(' ').collect::<Vec<_>>());
            assert_eq!(
                code_and_output(&output),
                expected,
                "{role}, {strategy}: {command}"
            );
        }
        let unused_address = format!("127.0.0.1:{}", free_port());
        let join_output =
            core.run_cli(&["node", "join", "--core", &format!("core1@{unused_address}")]);
        let unreachable_error = format!(
            "error: cannot join through {unused_address}: no node responded: {unused_address}: \
             connection timed out\n\
             hint: check that a core is running there and that its transport port (UDP) is \
             reachable\n"
        );
        assert_eq!(
            code_and_output(&join_output),
            (69, unreachable_error.as_str()),
            "{role}, {strategy}"
        );
    }
    let mut replicant = isolated_node(dir.path(), "replicant", strategy);
    replicant.start();
    wait_until("the node responds", || replicant.status());
    let leave_error = format!(
        "error: a replicant leaves by being stopped; its clients reconnect to other nodes\n\
         hint: stop this process; to remove it immediately, run on a core: quorate cluster \
         force-leave {}\n",
        replicant.name
    );
    let expected = [
        (64, MISSING_CORE_ERROR),
        (77, leave_error.as_str()),
        (77, core_only_error),
        (77, core_only_error),
        (0, disabled_message),
        (0, enabled_message),
    ];
    for (command, expected) in COMMANDS.into_iter().zip(expected) {
        let output = replicant.run_cli(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(
            code_and_output(&output),
            expected,
            "replicant, {strategy}: {command}"
        );
    }
    let join_output = replicant.run_cli(&["node", "join", "--core", "core1@127.0.0.1"]);
    assert_eq!(
        code_and_output(&join_output),
        (
            78,
            "error: this node is a replicant; replicants join through discovery and cannot be \
             joined manually\n\
             hint: set cluster.discovery_strategy; see docs/guides/discovery.md\n"
        )
    );
    let init_output = replicant.run_cli(&["node", "init"]);
    assert_eq!(
        code_and_output(&init_output),
        (
            77,
            "error: a replicant cannot create a cluster\n\
             hint: start a node with the core role, and point this replicant at it\n"
        )
    );
}

/// `manual` means no discovery: a replicant refuses to start, and a core forms a cluster of one.
#[test]
fn commands_with_manual_discovery() {
    let dir = tempfile::tempdir().unwrap();
    let replicant = isolated_node(dir.path(), "replicant", "manual");
    let output = replicant.start_expecting_failure();
    assert_eq!(
        code_and_output(&output),
        (
            78,
            "error: cluster.discovery_strategy: a replicant needs discovery to find cores; \
             `manual` works only for cores (--set cluster.discovery_strategy)\n\
             hint: set cluster.discovery_strategy to \"static\" and list cores in \
             cluster.static.seeds\n"
        )
    );
    let mut core = isolated_node(dir.path(), "core", "manual");
    core.start();
    core.wait_until_member();
    let unknown_node_error = "error: there is no node gone@127.0.0.1 in the cluster\n\
        hint: check which nodes are up: quorate cluster status\n";
    for (command, expected) in [
        ("node join", (64, MISSING_CORE_ERROR)),
        (
            "node leave",
            (
                77,
                "error: this is the last core; removing it would lose the cluster state\n\
                 hint: join another core first or, to delete the cluster, stop this node and \
                 remove its data directory\n",
            ),
        ),
        (
            "cluster force-leave gone@127.0.0.1",
            (64, unknown_node_error),
        ),
        (
            "node init",
            (
                77,
                "error: this node is already in cluster quorate\n\
                 hint: check which nodes are up: quorate cluster status\n",
            ),
        ),
    ] {
        let output = core.run_cli(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(code_and_output(&output), expected, "manual: {command}");
    }
    for command in ["disable", "enable"] {
        let output = core.run_cli(&["cluster", "discovery", command]);
        assert_eq!(
            code_and_output(&output),
            (
                78,
                "error: discovery is not configured: cluster.discovery_strategy is \"manual\"\n\
                 hint: change cluster.discovery_strategy and restart; see \
                 docs/guides/discovery.md\n"
            )
        );
    }
}

/// `node init`, which creates a cluster, and `node join` work on a core that is still running
/// discovery.
#[test]
fn manual_init_and_join_override_discovery() {
    let dir = tempfile::tempdir().unwrap();
    let [mut first, mut second] =
        ["static", "dns"].map(|strategy| isolated_node(dir.path(), "core", strategy));
    for core in [&mut first, &mut second] {
        core.start();
        wait_until("the node responds", || core.status());
    }
    wait_until("discovery has run", || {
        let status = first.run_cli(&["cluster", "discovery", "status"]).stdout;
        status
            .contains("connection timed out")
            .then_some(())
            .ok_or(status)
    });
    let init_output = first.run_cli(&["node", "init"]);
    assert_eq!(init_output.code, 0, "{init_output:?}");
    wait_until("the node is healthy", || {
        let health = first.run_cli(&["node", "health"]);
        let is_ready = health.code == 0 && health.stdout.contains("[+] discovery: ");
        is_ready.then_some(()).ok_or(format!("{health:?}"))
    });
    // The second core has no cluster yet, so it is not ready, but it passes the liveness check.
    let health = second.run_cli(&["node", "health"]);
    assert_eq!(health.code, 69, "{health:?}");
    assert_eq!(second.run_cli(&["node", "health", "--live"]).code, 0);
    let join_output = second.run_cli(&["node", "join", "--core", &first.core_address()]);
    assert_eq!(join_output.code, 0, "{join_output:?}");
    assert_eq!(first.wait_until_member().nodes.len(), 2);
}
