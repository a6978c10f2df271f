//! `quorate cluster recover`.

use std::path::Path;

use quorate_admin::api::{
    NodeState, PersistentSessionInfo, Phase, RecoveryPlan, ShardInfo, Topology,
};
use quorate_replicant::ReplicantIdentity;

use super::wait_serving;
use crate::support::cluster::Cluster;
use crate::support::load::reserve_nodes;
use crate::support::mqtt::{expect_numbers, offline_session, publish_numbers, resume};
use crate::support::node::Node;
use crate::support::wait::{ensure, wait_for_value, wait_until};

/// Three cores and one replicant.
fn cluster_with_backlog(base_dir: &Path) -> Cluster {
    let cluster = Cluster::start(base_dir, 3, 1);
    queue_backlog(&cluster, base_dir);
    cluster
}

/// Queues 100 messages for the session `device`.
fn queue_backlog(cluster: &Cluster, base_dir: &Path) {
    wait_until("every shard has three replicas", || {
        let output = cluster.cores[0].cli("cluster topology --json");
        let topology: Topology =
            serde_json::from_str(&output.stdout).map_err(|error| error.to_string())?;
        let is_complete = |shard: &ShardInfo| {
            let voters = shard
                .replicas
                .iter()
                .filter(|replica| matches!(replica.state, NodeState::Leader | NodeState::Follower));
            voters.count() == 3 && shard.replicas.len() == 3
        };
        ensure(topology.shards.iter().all(is_complete), topology)
    });
    offline_session(cluster.address(0), "device");
    publish_numbers(cluster.address(0), "device", 0..100);
    catch_up(cluster, base_dir, "backlog");
}

/// A backup completes only once its core has caught up with every group of which it is a member.
fn catch_up(cluster: &Cluster, base_dir: &Path, name: &str) {
    for (index, core) in cluster.cores.iter().enumerate() {
        core.cli(&format!(
            "backup create {}/{name}{index}",
            base_dir.display()
        ))
        .expect_success();
    }
}

/// Retries while the core is starting.
fn recover(core: &Node) {
    wait_until("the recovery succeeds", || {
        let output = core.cli("cluster recover --yes");
        ensure(output.code == 0, output.stderr)
    });
}

fn revision(core: &Node) -> u64 {
    wait_until("the core reports its revision", || {
        let mut nodes = core.status()?.nodes.into_iter();
        let own = nodes.find(|node| node.name == core.name);
        own.and_then(|node| node.revision).ok_or_else(String::new)
    })
}

/// The second within its hour at which an offline session expires.
fn expiry_second(core: &Node, client: &str) -> u32 {
    let time = wait_until("the session has a deadline", || {
        let output = core.cli(&format!("session show {client} --json"));
        let session: PersistentSessionInfo =
            serde_json::from_str(&output.stdout).map_err(|error| error.to_string())?;
        session.expires.ok_or(output.stdout)
    });
    let minute: u32 = time[14..16].parse().unwrap();
    let second: u32 = time[17..19].parse().unwrap();
    60 * minute + second
}

fn lose(cluster: &mut Cluster, count: usize) -> Vec<Node> {
    let mut lost: Vec<Node> = (0..count).map(|_| cluster.remove(0)).collect();
    lost.iter_mut().for_each(Node::kill);
    lost
}

#[track_caller]
fn expect_backlog_and_new_messages(cluster: &Cluster) {
    wait_until("the replicant has followed the recovery", || {
        let status = cluster.replicants[0].status()?;
        ensure(
            !status.stale && status.nodes.len() == cluster.cores.len() + cluster.replicants.len(),
            status,
        )
    });
    cluster.replicants.iter().for_each(wait_serving);
    publish_numbers(cluster.address(0), "device", 100..110);
    expect_numbers(&mut resume(cluster.address(0), "device"), 110);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn one_survivor_of_three_recovers_and_shuts_out_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_backlog(directory.path());
    let refused = cluster.cores[0].cli("cluster recover --yes");
    assert!(refused.expect_failure(77).contains("nothing to recover"));
    // Without a backlog, it stays in the replicant's memory.
    offline_session(cluster.address(0), "idle");
    let deadline = expiry_second(&cluster.cores[2], "idle");
    catch_up(&cluster, directory.path(), "idle");

    let mut lost = lose(&mut cluster, 2);
    let unconfirmed = cluster.cores[0].cli("cluster recover");
    assert_eq!(unconfirmed.code, 64);
    assert!(
        unconfirmed
            .stdout
            .contains("lost cores: core1@127.0.0.1, core2@127.0.0.1")
    );
    assert!(unconfirmed.stdout.contains("writes after"));
    cluster.cores[0]
        .cli("cluster recover --yes")
        .expect_success();
    cluster.wait_healthy();

    // Together, these two were a majority.
    lost.iter_mut().for_each(Node::start);
    for core in &lost {
        wait_for_value("the phase", Ok(Phase::Removed), || core.phase());
    }
    expect_backlog_and_new_messages(&cluster);
    cluster.add(Node::start_standalone(directory.path(), "core4"));
    // The offset of the clocks, with which it is shown, may have changed slightly.
    let moved = expiry_second(&cluster.cores[0], "idle").abs_diff(deadline);
    assert!(moved <= 1 || moved == 3_599, "it moved by {moved} s");
    assert!(
        cluster.cores[1]
            .cli("audit list")
            .expect_success()
            .contains("cluster.recover")
    );
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn restarted_replicant_returns_to_the_lost_cores_only_after_a_force_leave() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_backlog(directory.path());
    let mut lost = lose(&mut cluster, 2);
    recover(&cluster.cores[0]);
    let replicant = &mut cluster.replicants[0];
    wait_until("the replicant has saved the recovered cores", || {
        let bytes = std::fs::read(replicant.dir.join("identity")).unwrap();
        let identity = ReplicantIdentity::decode(&bytes).unwrap();
        let cores = identity.membership.unwrap().cores;
        ensure(cores.len() == 1, cores)
    });
    replicant.kill();
    cluster.cores[0].kill();

    lost.iter_mut().for_each(Node::start);
    replicant.start();
    replicant.wait_for_log("probably removed by a recovery");

    let force_leave = format!("cluster force-leave {} --yes", cluster.cores[0].name);
    wait_until("the recovered core is given up", || {
        let output = lost[0].cli(&force_leave);
        ensure(output.code == 0, output.stderr)
    });
    wait_serving(replicant);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn two_survivors_of_five_both_remain_members() {
    let directory = tempfile::tempdir().unwrap();
    reserve_nodes(6);
    // By default, the fifth core would give each shard five replicas.
    let core = |name| Node::new(directory.path(), name).with(["sessions.log_replicas=3"]);
    let mut cluster = Cluster::new(vec![core("core1").started()]);
    for name in ["core2", "core3", "core4", "core5"] {
        cluster.add(core(name).started());
    }
    cluster.add_replicant(cluster.new_replicant(directory.path(), "rep1"));
    queue_backlog(&cluster, directory.path());
    let _lost = lose(&mut cluster, 3);
    let output = cluster.cores[0].cli("cluster recover --dry-run --json");
    let plan: RecoveryPlan = serde_json::from_str(output.expect_success()).unwrap();
    assert_eq!((plan.survivors.len(), plan.lost.len()), (2, 3));
    cluster.cores[0]
        .cli("cluster recover --yes")
        .expect_success();
    wait_until("the other survivor has rejoined", || {
        let status = cluster.cores[1].status()?;
        ensure(
            !status.stale && (status.quorum.alive, status.quorum.voters) == (2, 2),
            status,
        )
    });
    // The three lost cores may have held all replicas of a shard.
    if plan.groups.iter().all(|group| group.source.is_some()) {
        expect_backlog_and_new_messages(&cluster);
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicants_rejoin_although_the_survivor_missed_their_start() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_backlog(directory.path());
    let late = cluster.new_replicant(directory.path(), "late");
    catch_up(&cluster, directory.path(), "token");
    cluster.cores[2].kill();
    cluster.add_replicant(late);
    cluster.replicants[0].kill();
    cluster.replicants[0].start();
    wait_serving(&cluster.replicants[0]);
    let mut lost = lose(&mut cluster, 2);
    cluster.cores[0].start();
    recover(&cluster.cores[0]);
    expect_backlog_and_new_messages(&cluster);

    // The recovered core is lost too, and another one returns. It has none of those 10 messages.
    let first_revision = revision(&cluster.cores[0]);
    drop(cluster.remove(0));
    lost[0].start();
    recover(&lost[0]);
    assert!(revision(&lost[0]) > first_revision);
    cluster.cores.push(lost.remove(0));
    wait_until("the replicant has followed the second recovery", || {
        let status = cluster.replicants[0].status()?;
        ensure(
            status.leader.as_ref() == Some(&cluster.cores[0].name),
            status,
        )
    });
    expect_backlog_and_new_messages(&cluster);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn crash_during_recovery_leaves_either_the_old_or_the_new_state() {
    for (point, has_recovered) in [("RecoveryCopied", false), ("RecoverySwapped", true)] {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = cluster_with_backlog(directory.path());
        let _lost = lose(&mut cluster, 2);
        let core = &mut cluster.cores[0];
        core.kill();
        core.crash_at = Some(point);
        core.start();
        wait_until("the core crashes", || {
            let output = core.cli("cluster recover --yes");
            ensure(!core.is_running(), output.stderr)
        });
        core.wait_for_exit();
        core.crash_at = None;
        core.start();
        if !has_recovered {
            recover(core);
        }
        cluster.wait_healthy();
        expect_backlog_and_new_messages(&cluster);
    }
}
