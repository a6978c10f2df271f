//! Measures the memory that offline persistent sessions take in the replicated cluster state, each
//! with five unique subscriptions, and the time to find the sessions that read a filter.
//!
//! `cargo bench -p quorate-benches --bench persistent_sessions`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]
#![allow(clippy::unwrap_used, reason = "the benchmark generates valid input")]

use std::time::Instant;

use quorate_benches::counting_allocator::CountingAllocator;
use quorate_benches::state_fixture::StateFixture;
use quorate_model::ids::{Epoch, Offset, Revision};
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::{
    Cursor, SessionRequest, Subscription, SubscriptionParams, SubscriptionRequest,
};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const SESSIONS: usize = 100_000;
const SUBSCRIPTIONS_PER_SESSION: usize = 5;
const SHARDS: u8 = 4;
const EXPIRY_S: u32 = 3_600;

fn main() {
    let mut fixture = StateFixture::with_single_node();
    let bytes_before = CountingAllocator::live_bytes();
    for index in 0..SESSIONS {
        // Multiply by a prime to shuffle the IDs: real clients do not connect in sorted order.
        add_offline_session(&mut fixture, index * 7_919 % SESSIONS);
    }
    let bytes = CountingAllocator::live_bytes() - bytes_before;
    println!("{SESSIONS} sessions with {SUBSCRIPTIONS_PER_SESSION} subscriptions each");
    println!("bytes per session       {}", bytes / SESSIONS);
    let sessions = fixture.state().sessions_snapshot();
    let start = Instant::now();
    for index in 0..SESSIONS {
        let filter = TopicFilter::new(format!("dev/dev-{index:08}/0")).unwrap();
        std::hint::black_box(sessions.readers(&filter, 0).count());
    }
    println!(
        "find a filter's readers {:?}",
        start.elapsed() / SESSIONS as u32
    );
}

/// Applies the commands of a client that connects, subscribes and disconnects.
fn add_offline_session(fixture: &mut StateFixture, index: usize) {
    let client = ClientId::new(format!("dev-{index:08}")).unwrap();
    let cursors = (0..SHARDS).map(|shard| Cursor {
        shard,
        next: Offset::new(1_000_000),
        sent: Offset::new(1_000_000),
        received: Vec::new(),
        unconfirmed: Vec::new(),
    });
    let request = SessionRequest {
        cursors: cursors.collect(),
        ..SessionRequest::new(None, EXPIRY_S)
    };
    fixture.apply_commands(vec![Command::ClaimSession {
        client: client.clone(),
        request,
    }]);
    // Later commands must name the session's epoch: the revision (Raft index) of the claim above.
    let epoch = Epoch::new(fixture.state().revision());
    let subscriptions = (0..SUBSCRIPTIONS_PER_SESSION).map(|topic| Command::Subscribe {
        client: client.clone(),
        request: SubscriptionRequest {
            epoch,
            subscription: Subscription {
                filter: TopicFilter::new(format!("dev/{client}/{topic}")).unwrap(),
                // A placeholder: the state records the revision at which the command is applied.
                since: Revision::default(),
                params: SubscriptionParams {
                    qos: QoS::AtLeastOnce,
                    no_local: false,
                    retain_as_published: false,
                    was_logged: false,
                    id: 0,
                },
            },
            wants_retained: false,
        },
    });
    fixture.apply_commands(subscriptions.collect());
    fixture.apply_commands(vec![Command::LeaveSession {
        client,
        epoch,
        expiry_s: Some(EXPIRY_S),
    }]);
}
