//! `quorate cluster resize`.

use crate::support::cluster::Cluster;
use crate::support::wait::{ensure, wait_until};

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn topology_marks_the_shards_of_a_resize_that_waits_for_a_core() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(directory.path(), 3, 0);
    let leader = cluster.leader_index();
    let follower = cluster.follower_index();
    cluster.cores[follower].kill();
    let core = &cluster.cores[leader];
    core.cli("cluster resize --shards 2 --yes --no-wait")
        .expect_success();
    wait_until("two session shards and an object shard wait", || {
        let alarms = core.cli("cluster alarms --json").stdout;
        for shard in 2..5 {
            let text = format!("Shard {shard} of the message log has no leader");
            assert!(!alarms.contains(&text), "{alarms}");
        }
        let topology = core.cli("cluster topology").stdout;
        ensure(topology.matches("(resizing)").count() == 3, topology)
    });
}
