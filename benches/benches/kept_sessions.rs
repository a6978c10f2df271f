//! What a core keeps in memory of sessions whose clients are away, with five subscriptions each that
//! nobody else has, and how long it takes to look at all of them.
//!
//! `cargo bench -p quorate-benches --bench kept_sessions`

#![allow(clippy::print_stdout, reason = "the summary is what this is run for")]
#![allow(clippy::unwrap_used, reason = "the bench makes its own valid input")]

use std::time::Instant;

use quorate_benches::counting_allocator::CountingAllocator;
use quorate_benches::routes::RouteFeed;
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
const SUBSCRIPTIONS: usize = 5;
const SHARDS: u8 = 4;
const EXPIRY_S: u32 = 3_600;

fn main() {
    let mut feed = RouteFeed::formed();
    let before = CountingAllocator::live_bytes();
    for number in 0..SESSIONS {
        // Clients do not come in the order of their names.
        leave_behind(&mut feed, number * 7_919 % SESSIONS);
    }
    let bytes = CountingAllocator::live_bytes() - before;
    println!("{SESSIONS} sessions with {SUBSCRIPTIONS} subscriptions each");
    println!("bytes a session         {}", bytes / SESSIONS);
    let sessions = feed.state().kept_sessions();
    let started = Instant::now();
    assert!(sessions.slowest(0).is_some());
    println!("who holds the log back  {:?}", started.elapsed());
}

/// A session as it is when its client has gone.
fn leave_behind(feed: &mut RouteFeed, number: usize) {
    let client = ClientId::new(format!("dev-{number:08}")).unwrap();
    let positions = (0..SHARDS).map(|shard| Cursor {
        shard,
        next: Offset::new(1_000_000),
        sent: Offset::new(1_000_000),
        received: Vec::new(),
    });
    let wish = SessionRequest {
        expected: None,
        is_clean: false,
        expiry_s: EXPIRY_S,
        user: None,
        will: None,
        positions: positions.collect(),
        is_known: false,
        is_urgent: true,
    };
    feed.apply_commands(vec![Command::ClaimSession {
        client: client.clone(),
        wish,
    }]);
    let epoch = Epoch::new(feed.state().revision());
    let subscriptions = (0..SUBSCRIPTIONS).map(|topic| Command::Subscribe {
        client: client.clone(),
        wish: SubscriptionRequest {
            epoch,
            subscription: Subscription {
                filter: TopicFilter::new(format!("dev/{client}/{topic}")).unwrap(),
                since: Revision::default(),
                terms: SubscriptionParams {
                    qos: QoS::AtLeastOnce,
                    no_local: false,
                    retain_as_published: false,
                    was_logged: false,
                    id: 0,
                },
            },
        },
    });
    feed.apply_commands(subscriptions.collect());
    feed.apply_commands(vec![Command::LeaveSession {
        client,
        epoch,
        expiry_s: Some(EXPIRY_S),
    }]);
}
