//! Operators change the membership of a cluster of cores under a continuous write load. No
//! acknowledged write may be lost when nodes join, leave or lose their disk.
//!
//! The tests also check the cluster's history, its list of recent membership events.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorate_admin::api::HistoryEvent;

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};
use crate::support::writer::Writer;

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn writes_survive_joins_and_leaves() {
    run_fault_under_writes(grow_and_shrink);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn writes_survive_a_lost_disk() {
    run_fault_under_writes(|cluster, writer, _| replace_lost_disk(cluster, writer));
}

/// Runs `fault` on three cores under writes, then checks every acknowledged write on every core.
/// The path passed to `fault` is the directory in which to create further nodes.
fn run_fault_under_writes(fault: impl FnOnce(&mut Cluster, &Writer, &Path)) {
    let base_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::form(base_dir.path(), 3);
    let writer = Writer::start(cluster.targets.clone());
    wait_until("the first writes are acknowledged", || {
        let writes = writer.ledger.write_count();
        ensure(writes >= 3, writes)
    });
    fault(&mut cluster, &writer, base_dir.path());

    let ledger = writer.stop();
    cluster.wait_healthy();
    cluster.cores[0].wait_for_http("/readyz?verbose", &["[+] leader: core"]);
    cluster.cores.iter().for_each(|node| ledger.verify(node));
    for node in &mut cluster.cores {
        assert!(node.terminate().success(), "{}", node.name);
    }
    println!("{} writes were acknowledged", ledger.write_count());
}

fn verify_writes(cluster: &Cluster, writer: &Writer) {
    for node in &cluster.cores {
        writer.ledger.verify(node);
    }
}

/// Adds two cores, then makes first the leader and then a follower leave the cluster.
fn grow_and_shrink(cluster: &mut Cluster, writer: &Writer, base_dir: &Path) {
    for short_name in ["core4", "core5"] {
        cluster.add(Node::start_standalone(base_dir, short_name));
    }
    let mut departed = Vec::new();
    for is_leader in [true, false] {
        let index = if is_leader {
            cluster.leader_index()
        } else {
            cluster.follower_index()
        };
        // `remove` only makes the fixture stop tracking the node; `node leave` ends its membership.
        let mut node = cluster.remove(index);
        let output = node.cli("node leave");
        output.expect_quiet_success();
        // Only a leader has to transfer leadership before it leaves.
        let has_transferred = output.stdout.contains("transferring leadership");
        assert!(is_leader || !has_transferred, "{output:?}");
        cluster.wait_healthy();
        assert!(node.terminate().success(), "{}", node.name);
        departed.push(node.name.clone());
    }
    verify_writes(cluster, writer);
    let history = check_history(cluster);
    for name in departed {
        let removals = count_events(&history, &format!("{name} was removed"));
        assert_eq!(removals, 1, "{name}");
        assert_eq!(leave_requester(&history, &name), Some(&name));
    }
}

/// Wipes a follower's data directory, has another node remove it from the cluster, and joins it
/// again under the same name.
fn replace_lost_disk(cluster: &mut Cluster, writer: &Writer) {
    let index = cluster.follower_index();
    let name = cluster.cores[index].name.clone();
    let old_id = node_id(&cluster.cores[index], &name);
    let mut wiped_node = cluster.remove(index);
    wiped_node.kill();
    fs::remove_dir_all(&wiped_node.dir).unwrap();

    let removed_before = count_events(&cluster.cores[0].history(), &format!("{name} was removed"));
    let output = cluster.cores[0].run_cli(&["cluster", "force-leave", &name]);
    let expected = format!("removed {name} from the cluster\n");
    assert_eq!(output.expect_success(), expected);
    cluster.wait_healthy();

    // With no data, the node forms a single-node cluster of its own, until `add` joins it to ours.
    wiped_node.start_as_member();
    cluster.add(wiped_node);
    let new_id = node_id(&cluster.cores[0], &name);
    assert_ne!(old_id, new_id, "{name} must rejoin with a new node ID");
    verify_writes(cluster, writer);
    let history = check_history(cluster);
    let removed = count_events(&history, &format!("{name} was removed"));
    assert_eq!(removed, removed_before + 1);
    assert_eq!(
        leave_requester(&history, &name),
        Some(&cluster.cores[0].name)
    );
}

/// The ID of the member called `name`, according to `observer`.
fn node_id(observer: &Node, name: &str) -> String {
    let status = observer.status().unwrap();
    let member = status.nodes.iter().find(|node| node.name == name);
    member.unwrap().id.clone()
}

fn count_events(history: &[HistoryEvent], description: &str) -> usize {
    history
        .iter()
        .filter(|event| event.event == description)
        .count()
}

/// The node that requested the most recent leave of the node called `name`.
fn leave_requester<'a>(history: &'a [HistoryEvent], name: &str) -> Option<&'a String> {
    let description = format!("{name} is leaving");
    let leave_event = history.iter().rfind(|event| event.event == description);
    leave_event.and_then(|event| event.by.as_ref())
}

/// Checks the invariants of the cluster's event history and returns the first node's copy: all
/// nodes agree, events are ordered by revision, the cluster was formed at most once, and
/// incarnations never decrease. The "was formed" event may be missing, because old events are
/// discarded.
fn check_history(cluster: &Cluster) -> Vec<HistoryEvent> {
    let history = cluster.cores[0].history();
    assert!(!history.is_empty());
    assert!(history.is_sorted_by_key(|event| event.revision));
    assert!(count_events(&history, "cluster quorate was formed") <= 1);
    // Voters are shown by name rather than by ID, even if they are no longer members.
    for event in &history {
        if let Some(voters) = event.event.strip_prefix("voters changed to ") {
            let are_names = voters.split(", ").all(|voter| voter.contains('@'));
            assert!(are_names, "{event:?}");
        }
    }
    let mut incarnations: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, incarnation) in history.iter().filter_map(parse_up_event) {
        let previous = incarnations.insert(name, incarnation);
        assert!(
            previous.is_none_or(|previous| previous <= incarnation),
            "{name}: {incarnation}"
        );
    }
    for node in &cluster.cores[1..] {
        // The histories are read at different times, so compare only the revisions that both cover.
        // Skip the oldest such revision, since some of its events may have been discarded.
        let other = node.history();
        let last = |events: &[HistoryEvent]| events.last().unwrap().revision;
        let last_revision = last(&history).min(last(&other));
        let first_revision = history[0].revision.max(other[0].revision);
        let overlap = |events: &[HistoryEvent]| -> Vec<HistoryEvent> {
            let in_range = events
                .iter()
                .filter(|event| (first_revision + 1..=last_revision).contains(&event.revision));
            in_range.cloned().collect()
        };
        assert_eq!(overlap(&history), overlap(&other), "{}", node.name);
    }
    history
}

/// Parses an event of the form `NAME is up (incarnation N) at ADDRESSES` into `(NAME, N)`.
fn parse_up_event(event: &HistoryEvent) -> Option<(&str, u64)> {
    let (name, rest) = event.event.split_once(" is up (incarnation ")?;
    let incarnation = rest.split(')').next()?.parse();
    Some((name, incarnation.expect("the incarnation must be a number")))
}
