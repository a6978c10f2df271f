//! Measures the work that a large session row causes, by the bytes that are allocated. This binary
//! has a single test, because the allocator counts the allocations of all threads.

#![allow(clippy::unwrap_used, reason = "the test generates valid input")]

use quorate_benches::counting_allocator::CountingAllocator;
use quorate_benches::state_fixture::StateFixture;
use quorate_model::ids::{Epoch, ObjectId, Offset, Revision, StreamOffset};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::{
    SessionCheckpoint, SessionRequest, StreamCursor, Subscription, SubscriptionParams,
    SubscriptionRequest,
};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn client() -> ClientId {
    ClientId::new("device").unwrap()
}

fn filters() -> impl Iterator<Item = TopicFilter> {
    (0..20).map(|number| TopicFilter::new(format!("t/{number}")).unwrap())
}

fn session_with_streams(streams: u64) -> (StateFixture, Epoch) {
    let mut fixture = StateFixture::with_single_node();
    let epoch = Epoch::new(fixture.state().revision().next());
    fixture.apply_commands(vec![Command::ClaimSession {
        client: client(),
        request: SessionRequest::new(None, 60),
    }]);
    let cursor = |subscription| StreamCursor {
        subscription,
        stream: ObjectId::new(1),
        offset: StreamOffset::new(0),
        shard_offset: Offset::new(0),
    };
    fixture.apply_commands(vec![Command::CommitCursors {
        client: client(),
        epoch,
        checkpoint: SessionCheckpoint {
            streams: (0..streams).map(cursor).collect(),
            ..SessionCheckpoint::default()
        },
    }]);
    assert!(fixture.state().session_bytes() > streams * 32);
    (fixture, epoch)
}

fn subscribe(epoch: Epoch, filter: TopicFilter) -> Command {
    let subscription = Subscription {
        filter,
        since: Revision::default(),
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            was_logged: false,
            id: 0,
        },
    };
    Command::Subscribe {
        client: client(),
        request: SubscriptionRequest {
            epoch,
            subscription,
            wants_retained: false,
        },
    }
}

/// The bytes allocated to subscribe to the filters, look up their readers and unsubscribe.
fn allocated_bytes(streams: u64) -> usize {
    let (mut fixture, epoch) = session_with_streams(streams);
    let before = CountingAllocator::allocated_bytes();
    fixture.apply_commands(filters().map(|filter| subscribe(epoch, filter)).collect());
    let sessions = fixture.state().sessions_snapshot();
    for filter in filters() {
        assert_eq!(sessions.readers(&filter, 0).count(), 1);
    }
    let unsubscribe = |filter| Command::Unsubscribe {
        client: client(),
        epoch,
        filter,
    };
    fixture.apply_commands(filters().map(unsubscribe).collect());
    CountingAllocator::allocated_bytes() - before
}

#[test]
fn subscription_changes_and_retention_do_not_decode_a_large_session_row() {
    const STREAMS: usize = 10_000;
    let small = allocated_bytes(0);
    let large = allocated_bytes(STREAMS as u64);
    let decoded_once = STREAMS * size_of::<StreamCursor>();
    assert!(large < small + decoded_once, "{large} against {small}");
}
