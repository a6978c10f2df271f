//! Tests the text that `quorate cluster status` renders.
//!
//! A node is a core (a Raft member) or a replicant, which serves MQTT clients from a copy of the
//! cluster state. Its revision is the last Raft index that it has applied, and its lag is how far
//! that is behind the leader's revision, which is 16,726 in these tests.

use quorate_admin::api::{Quorum, ThisNode};

use super::*;

/// Disables terminal colours.
const PLAIN: Palette = Palette { enabled: false };

fn node(name: &str, role: &str, state: NodeState, revision: Option<u64>) -> NodeStatus {
    NodeStatus {
        name: name.to_owned(),
        id: "1".to_owned(),
        roles: vec![role.to_owned()],
        state,
        revision,
        lag: revision.map(|revision| 16_726 - revision),
        clients: (role == "replicant").then_some(12),
        version: "0.1.0".to_owned(),
        address: "127.0.0.1:4370".to_owned(),
    }
}

fn healthy_status() -> ClusterStatus {
    ClusterStatus {
        cluster_name: "quorate".to_owned(),
        cluster_id: Some("6f1c0a2b".to_owned()),
        leader: Some("core1@127.0.0.1".to_owned()),
        term: 3,
        quorum: Quorum {
            alive: 2,
            voters: 2,
            needed: 2,
        },
        stale: false,
        nodes: vec![
            node("core1@127.0.0.1", "core", NodeState::Leader, Some(16_726)),
            node("core2@127.0.0.1", "core", NodeState::Follower, Some(16_726)),
            node(
                "rep1@127.0.0.1",
                "replicant",
                NodeState::CatchingUp,
                Some(15_910),
            ),
        ],
        this_node: ThisNode {
            name: "core1@127.0.0.1".to_owned(),
            id: "1".to_owned(),
            phase: Phase::Member,
            detail: None,
        },
    }
}

/// The status of a node that lists no members. `phase` is its stage of membership, such as idle or
/// joining, and `detail` says what it is doing or waiting for.
fn status_without_cluster(phase: Phase, detail: Option<&str>) -> ClusterStatus {
    let mut status = healthy_status();
    status.nodes.clear();
    status.this_node.phase = phase;
    status.this_node.detail = detail.map(str::to_owned);
    status
}

#[test]
fn renders_healthy_cluster() {
    let expected = "\
CLUSTER quorate (6f1c…)   QUORUM 2/2   LEADER core1@127.0.0.1
NODE             ROLES      STATE        REVISION  LAG  CLIENTS  VERSION
core1@127.0.0.1  core       leader          16726    0        -  0.1.0
core2@127.0.0.1  core       follower        16726    0        -  0.1.0
rep1@127.0.0.1   replicant  catching up     15910  816       12  0.1.0
";
    assert_eq!(render(&healthy_status(), PLAIN), expected);
    assert_eq!(stale_warning(&healthy_status()), None);
}

#[test]
fn lost_quorum_is_marked_stale_with_a_warning() {
    let mut status = healthy_status();
    status.stale = true;
    status.leader = None;
    status.quorum.alive = 1;
    status.nodes[0].state = NodeState::Down;
    status.nodes[0].revision = None;
    status.nodes[2].state = NodeState::Down;
    let text = render(&status, PLAIN);
    let header = text.lines().next().unwrap();
    assert_eq!(
        header,
        "CLUSTER quorate (6f1c…)   QUORUM 1/2   LEADER -   STALE"
    );
    assert!(
        text.contains("core1@127.0.0.1  core       down             -"),
        "{text}"
    );
    assert_eq!(
        stale_warning(&status).unwrap(),
        "no quorum, so this status may be stale: 1 of 2 cores responding, 2 required; \
         down: core1@127.0.0.1"
    );
    // A majority responds but has not elected a leader yet.
    status.quorum.alive = 2;
    assert!(stale_warning(&status).unwrap().starts_with("no leader, so"));
}

#[test]
fn non_member_shows_its_phase_and_next_steps() {
    let idle = render(&status_without_cluster(Phase::Idle, None), PLAIN);
    assert!(
        idle.starts_with("core1@127.0.0.1 is not in a cluster\n"),
        "{idle}"
    );
    assert!(
        idle.contains("quorate node join --core NAME@HOST"),
        "{idle}"
    );

    let joining = render(
        &status_without_cluster(Phase::Joining, Some("learner")),
        PLAIN,
    );
    assert_eq!(joining, "core1@127.0.0.1 is joining a cluster: learner\n");

    let removed = render(&status_without_cluster(Phase::Removed, None), PLAIN);
    assert!(removed.contains("no longer in a cluster"), "{removed}");
}

#[test]
fn quorum_and_node_state_are_coloured() {
    let painted = render(&healthy_status(), Palette { enabled: true });
    assert!(painted.contains("\u{1b}[32m2/2\u{1b}[0m"), "{painted:?}");
    assert!(
        painted.contains("\u{1b}[33mcatching up\u{1b}[0m"),
        "{painted:?}"
    );
}
