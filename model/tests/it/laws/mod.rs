//! Property tests of the cluster state machine: invariants that must hold for any history of
//! commands. `histories` generates the histories.
//!
//! Cores (the Raft members) hold the whole state. Replicants (the other nodes) hold only a part of
//! it, the *view*. A *digest* is a hash of the tables, and the *chain hash* covers all applied
//! entries. A *batch* of requests forms one Raft entry, whose index is its *revision*.
//!
//! The number passed to `new` and `restore` seeds the in-memory hash tables. `History::run` calls
//! its closure after each entry, and `validate` asserts internal invariants.

mod histories;

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_model::ids::{Revision, Timestamp};
use quorate_model::protocol::wire;
use quorate_model::state::ClusterState;
use quorate_model::state::change::Change;
use quorate_model::state::view::ClusterView;

use self::histories::{History, history};

fn snapshot_chunks(state: &ClusterState) -> Vec<Vec<u8>> {
    let mut snapshot = state.snapshot();
    std::iter::from_fn(|| snapshot.next_chunk()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// A replicant that applies every change ends up with the same view as the cores.
    #[test]
    fn applying_all_changes_reproduces_the_view(history in history()) {
        let mut state = ClusterState::new(1);
        let mut view = ClusterView::new(2);
        history.run(&mut state, |state, changes: &[Change]| {
            changes.iter().for_each(|change| view.apply_change(change));
            prop_assert_eq!(view.digest(), state.view().digest());
            state.validate();
            Ok(())
        })?;
        view.validate();
        let rows = |view: &ClusterView| format!("{:?}", view.routes().collect::<Vec<_>>());
        prop_assert_eq!(rows(&view), rows(state.view()));
    }

    /// A member that has begun to leave the cluster (is retiring) stays so until it is removed,
    /// whatever commands it sends.
    #[test]
    fn retiring_is_irreversible(history in history()) {
        let mut state = ClusterState::new(1);
        let mut retiring = BTreeSet::new();
        history.run(&mut state, |state, _| {
            for node in &retiring {
                let member = state.view().member(*node);
                prop_assert!(member.is_none_or(|member| member.retiring), "{member:?}");
            }
            let members = state.view().members();
            retiring.extend(members.filter(|member| member.retiring).map(|member| member.id));
            Ok(())
        })?;
    }

    /// A restored copy equals the original and produces the same results for later commands.
    #[test]
    fn snapshot_then_restore_is_the_identity(history in history(), later in history()) {
        let mut state = ClusterState::new(1);
        history.run(&mut state, |_, _| Ok(()))?;
        let snapshot_digest = state.snapshot().digest();
        let mut copy = ClusterState::restore(9, snapshot_chunks(&state)).unwrap();
        copy.validate();
        prop_assert_eq!(copy.digest(), snapshot_digest);
        prop_assert_eq!(copy.chain_hash(), state.chain_hash());
        prop_assert_eq!(copy.revision(), state.revision());
        prop_assert_eq!(copy.time(), state.time());
        prop_assert_eq!(snapshot_chunks(&copy), snapshot_chunks(&state));
        let results = later.results(&mut state);
        prop_assert_eq!(later.results(&mut copy), results);
        prop_assert_eq!(copy.digest(), state.digest());
    }

    /// A snapshot is unaffected by entries that are applied while it is being written.
    #[test]
    fn snapshot_is_isolated_from_later_entries(history in history(), later in history()) {
        let mut state = ClusterState::new(1);
        history.run(&mut state, |_, _| Ok(()))?;
        let expected = snapshot_chunks(&state);
        let mut snapshot = state.snapshot();
        let first = snapshot.next_chunk();
        later.run(&mut state, |_, _| Ok(()))?;
        let rest = std::iter::from_fn(|| snapshot.next_chunk());
        prop_assert_eq!(first.into_iter().chain(rest).collect::<Vec<_>>(), expected);
    }

    /// The seed of the in-memory hash tables affects neither results nor digests.
    #[test]
    fn replicas_agree_whatever_their_hash_seed(history in history()) {
        let mut state_a = ClusterState::new(1);
        let mut state_b = ClusterState::new(u64::MAX);
        prop_assert_eq!(history.results(&mut state_a), history.results(&mut state_b));
        prop_assert_eq!(state_a.digest(), state_b.digest());
        prop_assert_eq!(state_a.chain_hash(), state_b.chain_hash());
    }

    /// Changes to independent rows yield the same digest in any order.
    #[test]
    fn the_digest_is_independent_of_the_order_of_rows(
        (ordered, shuffled) in histories::rows_in_two_orders()
    ) {
        let mut state_a = ClusterState::new(1);
        let mut state_b = ClusterState::new(1);
        ordered.run(&mut state_a, |_, _| Ok(()))?;
        shuffled.run(&mut state_b, |_, _| Ok(()))?;
        prop_assert_eq!(state_a.view().digest(), state_b.view().digest());
    }

    /// Encoding round-trips, and equal values encode to equal bytes.
    #[test]
    fn requests_and_batches_round_trip(history in history()) {
        for request in &history.requests {
            let bytes = wire::encode_request(request);
            prop_assert_eq!(&wire::decode_request(&bytes).unwrap(), request);
            prop_assert_eq!(wire::encode_request(&request.clone()), bytes);
        }
        let batch = history.batch(Timestamp::new(1));
        let bytes = wire::encode_batch(&batch);
        prop_assert_eq!(&wire::decode_batch(&bytes).unwrap(), &batch);
        let compressed = wire::compress_batch(bytes);
        prop_assert_eq!(wire::check_batch(&compressed), Ok(()));
        prop_assert_eq!(wire::decode_batch(&compressed).unwrap(), batch);
    }

    /// Corrupt input yields an error, never a panic or a partially restored state.
    #[test]
    fn corruption_is_detected(history in history(), position in any::<prop::sample::Index>(), flip in 1..=255_u8) {
        let bytes = wire::encode_batch(&history.batch(Timestamp::new(1)));
        let mut bytes = wire::compress_batch(bytes);
        let offset = position.index(bytes.len());
        bytes[offset] ^= flip;
        prop_assert!(wire::decode_batch(&bytes).is_err());

        let mut state = ClusterState::new(1);
        history.run(&mut state, |_, _| Ok(()))?;
        let mut chunks = snapshot_chunks(&state);
        let chunk = position.index(chunks.len());
        let offset = position.index(chunks[chunk].len());
        chunks[chunk][offset] ^= flip;
        prop_assert!(ClusterState::restore(1, &chunks).is_err());
        chunks[chunk][offset] ^= flip;
        chunks.remove(chunk);
        prop_assert!(ClusterState::restore(1, &chunks).is_err());
    }

    /// Arbitrary bytes inside a frame with a valid checksum must not cause a panic or restore as a
    /// state.
    #[test]
    fn garbage_with_valid_checksum_is_handled_safely(body in prop::collection::vec(any::<u8>(), 0..400)) {
        use quorate_model::protocol::frame::{self, Format};
        // The frame tags of a batch, a compressed frame, a request, an outcome and a snapshot
        // chunk. `Format::new` takes a tag and a format version.
        for kind in [*b"QBAT", *b"QLZ4", *b"QREQ", *b"QOUT", *b"QSNP"] {
            let framed = frame::encode_raw(Format::new(kind, 1), &body);
            prop_assert_eq!(wire::check_batch(&framed), wire::decode_batch(&framed).map(drop));
            let _ = wire::decode_request(&framed);
            let _ = wire::decode_outcome(&framed);
            prop_assert!(ClusterState::restore(1, [framed]).is_err());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// For a slightly corrupted batch with a valid checksum, `check_batch` and `decode_batch`
    /// agree, and any batch that is accepted round-trips.
    #[test]
    fn corrupt_batch_with_valid_checksum_is_rejected_or_valid(
        history in history(),
        corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        use quorate_model::protocol::frame::{self, Format, HEADER_BYTES};
        let mut bytes = wire::encode_batch(&history.batch(Timestamp::new(1)));
        let body = &mut bytes[HEADER_BYTES..];
        for (position, byte) in corruptions {
            body[position.index(body.len())] = byte;
        }
        let framed = frame::encode_raw(Format::new(*b"QBAT", 1), body);
        let decoded = wire::decode_batch(&framed);
        prop_assert_eq!(wire::check_batch(&framed), decoded.clone().map(drop));
        if let Ok(batch) = decoded {
            prop_assert_eq!(wire::decode_batch(&wire::encode_batch(&batch)), Ok(batch));
        }
    }
}

#[test]
fn generated_histories_cover_all_outcomes() {
    // The properties above would hold trivially if every generated command were rejected.
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let (mut done, mut claimed, mut wills_returned, mut rejected, mut sessions_granted) =
        (0, 0, 0, 0, 0);
    let mut seen_kinds = BTreeSet::new();
    for _ in 0..1_000 {
        let history: History = history().new_tree(&mut runner).unwrap().current();
        let mut state = ClusterState::new(1);
        // Count the kinds of reply by their names in the `Debug` output. A claim makes a node the
        // owner of a client ID, and may return the previous will or a persistent session.
        for line in history.results(&mut state) {
            done += line.matches("Done").count();
            claimed += line.matches("Claimed {").count();
            wills_returned += line.matches("ClaimedWithPreviousWill").count();
            sessions_granted += line.matches("SessionClaimed").count();
            rejected += line.matches("Rejected").count();
        }
        assert!(state.revision() > Revision::new(1));
        for (_, event) in state.events() {
            let debug_text = format!("{:?}", event.kind);
            seen_kinds.extend(debug_text.split(' ').next().map(ToOwned::to_owned));
        }
        if state.tokens().any(|(_, token)| token.used_by.is_some()) {
            seen_kinds.insert("Used".to_owned());
        }
    }
    assert!(
        done > 500 && claimed > 50 && wills_returned > 5 && rejected > 50 && sessions_granted > 50,
        "{done} {claimed} {wills_returned} {rejected} {sessions_granted}"
    );
    // All 11 kinds of cluster event, plus "Used" for a join token that admitted a core.
    assert_eq!(seen_kinds.len(), 12, "{seen_kinds:?}");
}
