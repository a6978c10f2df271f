//! Replicants that no cluster lets in.

use std::path::Path;

use quorate_admin::api::TokenRole;

use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::refused::{CONFIGURATION, assert_refused};
use crate::support::wait::until;

#[test]
fn a_replicant_without_discovery() {
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::new(home.path(), "rep1");
    node.sets = vec!["node.roles=replicant".to_owned()];
    let ended = node.start_in_vain();
    let error = ["cluster.discovery_strategy", "`manual` is for cores alone"];
    assert_refused(
        &ended,
        CONFIGURATION,
        &error,
        "set cluster.discovery_strategy",
    );
    assert!(!node.dir.exists(), "{}", node.dir.display());
}

/// One that has been let in does not need it again.
#[test]
fn a_replicant_without_anything_to_show() {
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::new(home.path(), "rep1");
    node.sets = [
        "node.roles=replicant",
        "cluster.discovery_strategy=static",
        "cluster.static.seeds=core1@127.0.0.1",
    ]
    .map(str::to_owned)
    .to_vec();
    let ended = node.start_in_vain();
    let error = ["node.token", "neither a token nor the cluster's cookie"];
    assert_refused(
        &ended,
        CONFIGURATION,
        &error,
        "quorate token create --role replicant",
    );
}

/// It asks again and again, which is told once, and the others go on.
#[test]
fn a_replicant_that_does_not_belong_here() {
    let home = tempfile::tempdir().unwrap();
    let host = Node::alone(home.path(), "core1");
    let other = Node::alone(home.path(), "other1");
    let cases = [
        (
            "quorate",
            host.core_token(),
            "the token is for the role core",
        ),
        (
            "quorate",
            token_for_replicants(&other),
            "does not belong to the cluster that the token names",
        ),
        (
            "elsewhere",
            token_for_replicants(&host),
            "is of the cluster quorate",
        ),
    ];
    let replicants = cases
        .iter()
        .enumerate()
        .map(|(number, (cluster, token, _))| {
            let mut node = guest(home.path(), &format!("rep{number}"), &host, token);
            node.sets.push(format!("cluster.name={cluster}"));
            node.start();
            node
        });
    let replicants: Vec<Node> = replicants.collect();
    until("they were refused several times", || {
        let refused = host.metric("quorate_peer_rejections_total");
        (refused > 2).then_some(()).ok_or(refused.to_string())
    });
    for (node, (_, _, why)) in replicants.iter().zip(cases) {
        until("it says why it is not let in", || {
            let log = node.whole_log();
            log.contains(why).then_some(()).ok_or(log)
        });
        assert_eq!(node.whole_log().matches(why).count(), 1);
    }
    assert_eq!(host.status().unwrap().nodes.len(), 1);
}

/// A new one becomes no member, and one that is a member learns nothing.
#[test]
fn a_replicant_of_a_version_that_is_not_understood() {
    const WHY: &str = "it speaks protocols 7 to 7, this build 1 to 1; upgrade the older one";
    let home = tempfile::tempdir().unwrap();
    let host = Node::alone(home.path(), "core1");
    let replicant = |name| guest(home.path(), name, &host, &token_for_replicants(&host));
    let mut member = replicant("rep1");
    member.start();
    until("the member is ready", || {
        is_ready(&member).then_some(()).ok_or(member.log())
    });
    member.terminate();
    for mut node in [member, replicant("rep2")] {
        let refused = || host.metric("quorate_peer_rejections_total");
        let refused_before = refused();
        node.environment = vec![("SPEAK_QUORATE_PROTOCOL", "7".to_owned())];
        node.start();
        until("it says why nobody talks to it", || {
            let log = node.whole_log();
            log.contains(WHY).then_some(()).ok_or(log)
        });
        until("it was refused several times", || {
            let refused = refused() - refused_before;
            (refused > 2).then_some(()).ok_or(refused.to_string())
        });
        assert!(!is_ready(&node));
    }
    // When it begins, and once more when it goes on, for each of them.
    let told = host.whole_log().matches(WHY).count();
    assert!((2..=4).contains(&told), "{}", host.whole_log());
    assert_eq!(host.status().unwrap().nodes.len(), 2);
}

fn token_for_replicants(host: &Node) -> String {
    host.token(TokenRole::Replicant, 600)
}

/// A replicant that looks for `host`.
fn guest(home: &Path, name: &str, host: &Node, token: &str) -> Node {
    let mut node = Node::new(home, name);
    node.sets = vec![
        "node.roles=replicant".to_owned(),
        format!("node.token={token}"),
        "cluster.discovery_strategy=static".to_owned(),
        format!("cluster.static.seeds={}", host.core_address()),
        format!("listeners.tcp.default.bind=127.0.0.1:{}", free_port()),
    ];
    node
}

fn is_ready(node: &Node) -> bool {
    let answer = node.get("/readyz");
    answer.is_some_and(|answer| answer.starts_with("HTTP/1.1 200"))
}
