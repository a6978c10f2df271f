//! Tests of replicants that cannot join a cluster, because of missing settings, wrong credentials
//! or an incompatible protocol version. Each must report why.

use std::path::Path;

use quorate_admin::api::TokenRole;

use crate::support::assertions::{EXIT_CONFIG, assert_refused};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

#[test]
fn replicant_without_discovery_fails_to_start() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(dir.path(), "rep1").with(["node.roles=replicant"]);
    let output = node.start_expecting_failure();
    // The default strategy, `manual`, disables discovery.
    let error = [
        "cluster.discovery_strategy",
        "`manual` works only for cores",
    ];
    let hint = "set cluster.discovery_strategy";
    assert_refused(&output, EXIT_CONFIG, &error, hint);
    assert!(!node.dir.exists(), "{}", node.dir.display());
}

/// A credential is only required until the replicant has been admitted once.
#[test]
fn replicant_without_token_or_secret_fails_to_start() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::new(dir.path(), "rep1").with([
        "node.roles=replicant",
        "cluster.discovery_strategy=static",
        "cluster.static.seeds=core1@127.0.0.1",
    ]);
    let output = node.start_expecting_failure();
    let error = ["node.token", "needs a join token or node.replicant_secret"];
    let hint = "quorate token create --role replicant";
    assert_refused(&output, EXIT_CONFIG, &error, hint);
}

/// A rejected replicant keeps retrying but logs the reason only once, and never becomes a member.
#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_with_wrong_token_or_cluster_name_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let core = Node::start_standalone(dir.path(), "core1");
    let foreign_core = Node::start_standalone(dir.path(), "other1");
    // Each case is the replicant's cluster name, its token and the reason that it must log. The
    // name of `core`'s cluster is the default, `quorate`.
    let cases = [
        (
            "quorate",
            core.create_core_token(),
            "the token is for the role core",
        ),
        (
            "quorate",
            replicant_token(&foreign_core),
            "does not belong to the cluster that the token names",
        ),
        (
            "elsewhere",
            replicant_token(&core),
            "belongs to cluster quorate",
        ),
    ];
    let replicants = cases
        .iter()
        .enumerate()
        .map(|(number, (cluster_name, token, _))| {
            let mut node = replicant_for(dir.path(), &format!("rep{number}"), &core, token);
            node.settings.push(format!("cluster.name={cluster_name}"));
            node.start();
            node
        });
    let replicants: Vec<Node> = replicants.collect();
    wait_until("the core has rejected several attempts", || {
        let rejections = core.metric("quorate_peer_rejections_total");
        ensure(rejections > 2, rejections)
    });
    for (node, (_, _, reason)) in replicants.iter().zip(cases) {
        node.wait_for_log(reason);
        assert_eq!(node.full_log().matches(reason).count(), 1);
    }
    assert_eq!(core.member_count(), Ok(1));
}

/// With an incompatible protocol version, a new replicant is not admitted and an existing member
/// does not become ready.
#[test]
fn replicant_with_incompatible_protocol_is_rejected() {
    const VERSION_ERROR: &str = "it speaks protocols 7 to 7, this build ";
    let dir = tempfile::tempdir().unwrap();
    let core = Node::start_standalone(dir.path(), "core1");
    let new_replicant = |name| replicant_for(dir.path(), name, &core, &replicant_token(&core));
    let mut member = new_replicant("rep1");
    member.start();
    wait_until("the member is ready", || {
        ensure(is_ready(&member), member.log_tail())
    });
    member.terminate();
    // Admission checks only the versions that the finalized cluster still accepts.
    for (mut node, range) in [(member, "3 to 4"), (new_replicant("rep2"), "4 to 4")] {
        let rejection_count = || core.metric("quorate_peer_rejections_total");
        let rejections_before = rejection_count();
        // Debug builds take their node-to-node protocol version from this variable.
        node.environment = vec![("SPEAK_QUORATE_PROTOCOL", "7".to_owned())];
        node.start();
        node.wait_for_log(&format!("{VERSION_ERROR}{range}; upgrade the older one"));
        wait_until("the core has rejected several attempts", || {
            let rejections = rejection_count() - rejections_before;
            ensure(rejections > 2, rejections)
        });
        assert!(!is_ready(&node));
    }
    // For each replicant, the core logs the first rejection and at most one repeat.
    let log_count = core.full_log().matches(VERSION_ERROR).count();
    assert!((2..=4).contains(&log_count), "{}", core.full_log());
    assert_eq!(core.member_count(), Ok(2));
}

/// Creates a join token for replicants that is valid for ten minutes.
fn replicant_token(core: &Node) -> String {
    core.create_token(TokenRole::Replicant, 600)
}

/// Configures, but does not start, a replicant that knows only the address of `core`.
fn replicant_for(dir: &Path, name: &str, core: &Node, token: &str) -> Node {
    let mut node = Node::replicant(dir, name, &core.core_address(), token);
    node.listen_mqtt();
    node
}

fn is_ready(node: &Node) -> bool {
    let response = node.http_get("/readyz");
    response.is_some_and(|response| response.starts_with("HTTP/1.1 200"))
}
