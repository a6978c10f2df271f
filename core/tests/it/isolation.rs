//! Tests of a core that is partitioned from its quorum, overloaded or sent malformed requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_core::{Core, MemoryNetwork, ProposeError, ReadError};
use quorate_model::ids::NodeId;
use quorate_raft_store::MemoryEngine;
use tokio::runtime::Runtime;

use crate::support::*;

const SHORT_TIMEOUT: Duration = Duration::from_millis(400);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_serves_only_stale_reads() {
    let (network, cores) = start_cluster(|_| ()).await;
    write_setting(&cores[0], "k", "before").await;
    let isolated = find_leader(&cores).unwrap();
    let others = all_except(&cores, &isolated);
    network.set_isolated(isolated.node(), true);

    let in_flight = isolated.propose_with_timeout(set_setting("k", "timed out"), SHORT_TIMEOUT);
    assert_eq!(in_flight.await, Err(ProposeError::Timeout));
    // The first proposal is still in flight, so this one never leaves the queue.
    let queued = isolated.propose_with_timeout(set_setting("k", "queued"), SHORT_TIMEOUT);
    assert_eq!(queued.await, Err(ProposeError::NotSent));
    let read = isolated
        .read_with_timeout(SHORT_TIMEOUT, |state| state.revision())
        .await;
    assert_eq!(read.unwrap_err(), ReadError::Timeout);

    // The majority keeps committing. The isolated node serves stale reads and flags them as such.
    write_setting(&others[0], "k", "after").await;
    assert_eq!(read_setting(&others[1], "k").await, "after");
    wait_until("the leader to notice its isolation", || {
        isolated.read_stale(|_| ()).is_isolated.then_some(())
    })
    .await;
    let stale = isolated.read_stale(|state| state.view().setting("k").map(str::to_owned));
    assert_eq!(stale.value.as_deref(), Some("before"));

    // After healing, the old leader follows the new one. The proposal that timed out may have been
    // applied, but the one that was never sent must not be.
    network.set_isolated(isolated.node(), false);
    write_setting(&isolated, "healed", "yes").await;
    let value = read_setting(&isolated, "k").await;
    assert!(matches!(&*value, "after" | "timed out"), "{value:?}");
    assert_same_state(&others[0], &isolated).await;
    let leader = isolated.metrics().leader;
    let stale = isolated.read_stale(|_| ());
    assert_eq!((stale.leader, stale.is_isolated), (leader, false));
    stop_all(cores, &network).await;
}

/// The followers still receive the leader's heartbeats and the retries of its uncommitted entry, so
/// they never start an election unless the leader pauses both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_inbound_traffic_blocked_is_replaced() {
    let network = MemoryNetwork::default();
    let mut cores = Vec::new();
    let mut drop_flags = Vec::new();
    for id in 1..=3 {
        let drop_responses = Arc::new(AtomicBool::new(false));
        drop_flags.push(Arc::clone(&drop_responses));
        let should_drop = move |_: &Bytes| drop_responses.load(Ordering::SeqCst);
        let engine = Arc::new(MemoryEngine::new());
        cores.push(start_lossy(config(id, 1), engine, &network, should_drop).await);
    }
    form_cluster(&cores[0], &[1, 2, 3]).await;
    let old_leader = find_leader(&cores).unwrap();
    let is_old_leader = |core: &Core| core.node() == old_leader.node();
    let other = cores.iter().find(|core| !is_old_leader(core)).unwrap();
    // Block everything that is sent to the old leader: `detach` blocks requests, and the flag drops
    // the responses to its own calls.
    network.detach(old_leader.node());
    drop_flags[cores.iter().position(is_old_leader).unwrap()].store(true, Ordering::SeqCst);
    let uncommitted = set_setting("other", "value");
    let proposal = old_leader.propose_with_timeout(uncommitted, Duration::from_millis(100));
    assert!(proposal.await.is_err());

    write_setting(other, "k", "after").await;
    assert_ne!(other.metrics().leader, Some(old_leader.node()));

    // Restore inbound traffic; the old leader catches up as a follower.
    for drop_responses in &drop_flags {
        drop_responses.store(false, Ordering::SeqCst);
    }
    old_leader.attach_to(&network);
    assert_eq!(read_setting(&old_leader, "k").await, "after");
    stop_all(cores, &network).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_limits_are_enforced() {
    let network = MemoryNetwork::default();
    // At most four commands may be queued, and a request to the leader holds at most two commands
    // or 4 KiB.
    let mut limited_config = config(1, 1);
    limited_config.limits.proposal_commands = 4;
    limited_config.limits.request_commands = 2;
    limited_config.limits.request_bytes = 4096;
    let core = start(limited_config, Arc::new(MemoryEngine::new()), &network).await;
    let large_command = set_setting("k", &"x".repeat(5000));
    let too_large = core.propose(large_command).await.unwrap_err();
    assert!(
        matches!(too_large, ProposeError::TooLarge { limit: 4096, .. }),
        "{too_large:?}"
    );
    let commands = 3;
    let limit = 2;
    let too_many = core.propose_many(vec![set_setting("k", "v"); 3]).await;
    assert_eq!(too_many, Err(ProposeError::TooMany { commands, limit }));

    // The Raft group is not initialised, so proposals pile up: one in flight and four queued.
    let propose = || {
        let core = core.clone();
        tokio::spawn(async move { core.propose(set_setting("k", "v")).await })
    };
    let mut proposals = vec![propose()];
    wait_until("one proposal to be in flight", || {
        (core.metrics().proposals.commands == 1).then_some(())
    })
    .await;
    proposals.extend((0..4).map(|_| propose()));
    wait_until("four proposals to be queued", || {
        (core.metrics().proposals.waiting_commands == 4).then_some(())
    })
    .await;
    assert_eq!(
        core.propose(set_setting("k", "v")).await,
        Err(ProposeError::Overloaded)
    );
    core.shutdown().await;
    for proposal in proposals {
        let outcome = proposal.await.unwrap();
        let is_expected = matches!(outcome, Err(ProposeError::Stopped | ProposeError::NotSent));
        assert!(is_expected, "{outcome:?}");
    }
    assert_eq!(
        core.propose(set_setting("k", "v")).await,
        Err(ProposeError::Stopped)
    );
    assert_eq!(core.read(|_| ()).await, Err(ReadError::Stopped));
}

/// One core for all cases of the property test.
fn shared_core() -> &'static (Runtime, Core) {
    static SHARED: OnceLock<(Runtime, Core)> = OnceLock::new();
    SHARED.get_or_init(|| {
        let runtime = Runtime::new().unwrap();
        let core = runtime.block_on(async {
            let network = MemoryNetwork::default();
            let core = start(config(1, 1), Arc::new(MemoryEngine::new()), &network).await;
            form_cluster(&core, &[1]).await;
            core
        });
        (runtime, core)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn garbage_request_gets_response_and_changes_nothing(
        from in 0..4_u64,
        is_framed in any::<bool>(),
        garbage in proptest::collection::vec(any::<u8>(), 0..512),
    ) {
        let (runtime, core) = shared_core();
        // Wrapping the garbage in a valid frame lets it pass the checksum and reach the decoder.
        // `QPRQ` tags a request and `QPRS` a response.
        let request = if is_framed {
            let format = quorate_model::protocol::frame::Format::new(*b"QPRQ", 1);
            quorate_model::protocol::frame::encode_raw(format, &garbage)
        } else {
            garbage
        };
        let revision_before = core.read_stale(|state| state.revision()).value;
        let response = runtime.block_on(core.handle(NodeId::new(from), Bytes::from(request)));
        prop_assert_eq!(&response[..4], b"QPRS");
        prop_assert_eq!(core.read_stale(|state| state.revision()).value, revision_before);
        let read = runtime.block_on(core.read(|state| state.revision()));
        prop_assert!(read.is_ok());
    }
}
