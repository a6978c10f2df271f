//! Compares the sizes that the quotas charge with the heap memory that the cluster state takes.
//! This binary has a single test, because the allocator counts the allocations of all threads.

#![allow(clippy::unwrap_used, reason = "the test generates valid input")]

use std::collections::BTreeMap;

use quorate_benches::counting_allocator::CountingAllocator;
use quorate_benches::state_fixture::StateFixture;
use quorate_model::access::UserName;
use quorate_model::ids::{Epoch, NodeId, Revision, Timestamp};
use quorate_model::retained::{Message, QoS, RetainedOwner};
use quorate_model::routing::LOGGED_GROUP_BYTES;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::session::{
    SessionRequest, Subscription, SubscriptionParams, SubscriptionRequest,
};
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::index::FilterIndex;
use quorate_model::topic::name::TopicName;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const ROWS: usize = 2_000;

/// Applies one Raft entry per row. `commands` builds it from the row's number and the entry's
/// revision. Asserts that the heap grows by between 1/4 and 4/3 of the size that the quotas charge.
#[track_caller]
fn assert_estimated(commands: impl Fn(usize, Revision) -> Vec<Command>) {
    let mut fixture = StateFixture::with_single_node();
    let before = CountingAllocator::live_bytes();
    for row in 0..ROWS {
        let revision = fixture.state().revision().next();
        fixture.apply_commands(commands(row, revision));
    }
    // A route is also charged for its place in its node's index of subscriptions, which is like this.
    let mut subscriptions = FilterIndex::<BTreeMap<TopicFilter, [usize; 2]>>::new(1);
    for (_, filter, _) in fixture.state().view().routes() {
        let groups = subscriptions.get_or_insert_filter_with(&filter, BTreeMap::new);
        if filter.share_group().is_some() {
            groups.insert(filter, [0; 2]);
        }
    }
    let real = (CountingAllocator::live_bytes() - before) as u64;
    let state = fixture.state();
    let view = fixture.state().view();
    let estimate =
        view.route_bytes() + view.retained_bytes() + state.session_bytes() + state.will_bytes();
    // The delivery state of logged groups is charged, but is not part of the cluster state.
    let first_group = TopicFilter::new("$share/g/000000").unwrap();
    let groups = ROWS * usize::from(view.has_route(NodeId::LOG, &first_group));
    let estimate = estimate - (groups * LOGGED_GROUP_BYTES) as u64;
    assert!(
        (estimate / 4..=estimate * 4 / 3).contains(&real),
        "{real} bytes were estimated as {estimate}"
    );
}

/// A wildcard filter whose literal levels are `width` bytes long and occur in no other row.
fn unique_filter(row: usize, levels: usize, width: usize) -> String {
    let level = |level| format!("{:0width$}/", row * levels + level);
    (0..levels).map(level).collect::<String>() + "#"
}

fn message(expires: Option<Timestamp>) -> Message {
    Message {
        qos: QoS::AtLeastOnce,
        payload: vec![1],
        properties: Vec::new(),
        expires,
    }
}

fn client(row: usize) -> ClientId {
    ClientId::new(format!("{row:06}")).unwrap()
}

fn claim(row: usize, will: Option<Will>) -> Command {
    let request = SessionRequest {
        user: UserName::new(format!("{row:06}")).ok(),
        will,
        ..SessionRequest::new(None, 60)
    };
    let client = client(row);
    Command::ClaimSession { client, request }
}

fn subscribe(row: usize, revision: Revision, filter: String) -> Command {
    let subscription = Subscription {
        filter: TopicFilter::new(filter).unwrap(),
        since: revision,
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            was_logged: false,
            id: 0,
        },
    };
    Command::Subscribe {
        client: client(row),
        request: SubscriptionRequest {
            epoch: Epoch::new(revision),
            subscription,
            wants_retained: false,
        },
    }
}

#[test]
fn estimates_are_close_to_the_real_memory_of_adversarial_rows() {
    let filters: [fn(usize) -> String; 6] = [
        |row| format!("{row:06}"),
        |row| format!("{row:06}/+/+/+/+/+/+/+"),
        |row| format!("$share/g/{row:06}"),
        |row| unique_filter(row, 8, 1),
        |row| unique_filter(row, 8, 100),
        |row| unique_filter(row, 127, 1),
    ];
    for text in filters {
        assert_estimated(|row, _| {
            let filter = TopicFilter::new(text(row)).unwrap();
            vec![Command::AddRoute { filter }]
        });
        assert_estimated(|row, revision| {
            vec![claim(row, None), subscribe(row, revision, text(row))]
        });
    }
    assert_estimated(|row, _| vec![claim(row, None)]);
    assert_estimated(|row, _| {
        let will = Will {
            topic: TopicName::new("t").unwrap(),
            message: message(None),
            retain: false,
            delay_s: 0,
            expiry_s: None,
            author: None,
            is_persistent: false,
        };
        vec![claim(row, Some(will))]
    });
    assert_estimated(|row, _| {
        let name = format!("{row:06}");
        vec![Command::Retain {
            publisher: None,
            owner: RetainedOwner::new(Some(&name), row as u64),
            topic: TopicName::new(name).unwrap(),
            message: message(Some(Timestamp::NEVER)),
        }]
    });
}
