//! Tests of quotas: each table's ceiling, and the shares of it that a principal or client may use.
//! After every entry, `TestCluster` checks the tracked usage against a recount of the tables.

use super::*;
use crate::access::WillAuthor;
use crate::limits::{Resource, Scope};
use crate::quota::Quotas;
use crate::routing::LOGGED_GROUP_BYTES;
use crate::session::will::Will;

const MIB: u64 = 1 << 20;

fn cluster_with(configure: impl FnOnce(&mut Quotas)) -> TestCluster {
    let mut cluster = TestCluster::formed();
    let mut quotas = Quotas::DEFAULT;
    configure(&mut quotas);
    cluster.accepts(Command::SetQuotas(quotas));
    assert_eq!(*cluster.snapshot_round_trip().view().quotas(), quotas);
    cluster
}

/// Runs numbered commands until one is rejected. Returns its number and the quota that it exceeded.
fn fill(cluster: &mut TestCluster, command: impl Fn(usize) -> Command) -> (usize, Resource, Scope) {
    for number in 0..1_000 {
        match cluster.run(command(number)) {
            Reply::Rejected(Rejection::TooLarge {
                kind: CommandLimit::Quota(resource, scope),
                ..
            }) => return (number, resource, scope),
            Reply::Rejected(rejection) => panic!("{rejection}"),
            _ => {}
        }
    }
    panic!("no quota was reached");
}

fn retain_as(user: Option<&str>, client: u64, name: &str, bytes: usize) -> Command {
    let message = message(&"x".repeat(bytes));
    retain(name, message, RetainedOwner::new(user, client))
}

fn session_of(user: &str, expected: Option<Epoch>) -> SessionRequest {
    SessionRequest {
        user: Some(UserName::new(user).unwrap()),
        adopts_anonymous: true,
        ..session(expected, 60)
    }
}

#[test]
fn purge_spares_a_retained_message_that_another_principal_has_replaced() {
    let mut cluster = TestCluster::formed();
    for (owner, is_kept) in [(Some("bob"), true), (None, true), (Some("ann"), false)] {
        cluster.accepts(retain_as(owner, 1, "t", 10));
        cluster.accepts(Command::ClearRetainedOf {
            topic: topic("t"),
            user: UserName::new("ann").unwrap(),
        });
        let retained = cluster.state.view().retained(&topic("t"));
        assert_eq!(retained.is_some(), is_kept, "{owner:?}");
    }
}

#[test]
fn lingering_update_loses_only_to_a_later_write_of_another_client() {
    let update = |published_at| Command::UpdateRetained {
        topic: topic("t"),
        message: message("update"),
        owner: RetainedOwner::new(Some("ann"), 1),
        publisher: None,
        published_at,
    };
    let clear = Command::ClearRetained {
        topic: topic("t"),
        publisher: None,
    };
    let is_updated = |cluster: &TestCluster| {
        let retained = cluster.state.view().retained(&topic("t"));
        retained.is_some_and(|retained| retained.message.payload == b"update")
    };
    for (other_write, is_foreign) in [
        (retain_as(Some("bob"), 1, "t", 1), true),
        (retain_as(Some("ann"), 2, "t", 1), true),
        (clear, true),
        (retain_as(Some("ann"), 1, "t", 1), false),
    ] {
        let mut cluster = access::cluster_at(4);
        cluster.accepts(retain_as(Some("ann"), 1, "t", 1));
        // The update is published after the first of these writes, but before its node sees that.
        cluster.accepts(other_write.clone());
        cluster.time += 10;
        cluster.accepts(other_write);
        let written_at = cluster.state.time();
        assert_eq!(update(written_at).required_version(), Some(4));
        cluster.accepts(update(written_at));
        assert_eq!(is_updated(&cluster), !is_foreign);
        cluster.accepts(update(written_at.plus_millis(1)));
        assert!(is_updated(&cluster));
    }
}

#[test]
fn neither_a_client_nor_a_principal_can_fill_the_retained_store() {
    let mut cluster = cluster_with(|quotas| quotas.retained_bytes = MIB);
    // Each message is charged 20,480 bytes, about 2 % of the ceiling.
    let large =
        |user, client, number| retain_as(user, client, &format!("{client}/{number}"), 20_000);
    let fleet = Some("fleet");
    let resource = Resource::RetainedBytes;
    let one_client = fill(&mut cluster, |number| large(fleet, 0, number));
    assert_eq!(one_client, (12, resource, Scope::Client));
    let its_principal = fill(&mut cluster, |number| large(fleet, 1 + number as u64, 0));
    assert_eq!(its_principal, (26, resource, Scope::Principal));
    let others = fill(&mut cluster, |number| large(None, 100 + number as u64, 0));
    assert_eq!(others, (8, resource, Scope::Reserve));
    cluster.accepts(retain_as(None, 999, "small", 100));

    // At the quota, a message can be replaced, but cannot grow until another is cleared.
    cluster.accepts(large(fleet, 0, 0));
    let larger = retain_as(fleet, 0, "0/0", 40_000);
    assert!(cluster.run(larger.clone()).into_result().is_err());
    cluster.accepts(Command::ClearRetained {
        publisher: None,
        topic: topic("0/1"),
    });
    cluster.accepts(larger);
    cluster.snapshot_round_trip();
}

#[test]
fn lowered_retained_count_evicts_nothing_and_allows_replacement() {
    let mut cluster = cluster_with(|quotas| quotas.retained_messages = 2);
    let filled = fill(&mut cluster, |number| retain_bytes(&number.to_string(), 1));
    assert_eq!(filled, (2, Resource::RetainedMessages, Scope::Ceiling));
    cluster.accepts(Command::SetQuotas(Quotas {
        retained_messages: 1,
        ..Quotas::DEFAULT
    }));
    cluster.accepts(retain_bytes("0", 1_000));
    assert_eq!(cluster.state.view().retained_count(), 2);
}

#[test]
fn principal_cannot_fill_the_sessions_and_is_charged_for_adopted_ones() {
    let mut cluster = cluster_with(|quotas| quotas.session_bytes = MIB);
    let long = |number: usize| format!("{number}/{}", "x".repeat(30_000));
    let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
    for number in 0..10 {
        cluster.run(subscribe("a", epoch, &long(number), QoS::AtLeastOnce));
    }
    cluster.run(leave_session("a", epoch, Some(60)));
    let epoch = cluster
        .grant(1, "a", session_of("fleet", Some(epoch)))
        .epoch;
    let more = |number: usize| subscribe("a", epoch, &long(10 + number), QoS::AtLeastOnce);
    assert_eq!(
        fill(&mut cluster, more),
        (3, Resource::SessionBytes, Scope::Principal)
    );
    let create = |number: usize| claim_session(&number.to_string(), session_of("fleet", None));
    assert_eq!(fill(&mut cluster, create).2, Scope::Principal);
    // Existing sessions resume, and other principals are unaffected.
    cluster.grant(1, "a", session_of("fleet", Some(epoch)));
    let epoch = cluster.grant(1, "b", session(None, 60)).epoch;
    let anonymous = |number| subscribe("b", epoch, &long(number), QoS::AtLeastOnce);
    assert_eq!(
        fill(&mut cluster, anonymous),
        (2, Resource::SessionBytes, Scope::Reserve)
    );
    cluster.grant(1, "c", session_of("other", None));
    cluster.snapshot_round_trip();
}

#[test]
fn principal_cannot_fill_the_wills() {
    let mut cluster = cluster_with(|quotas| quotas.will_bytes = MIB);
    let claim_as = |user: &str, number: usize| {
        let request = session_of(user, None);
        let author = WillAuthor {
            user: request.user.clone(),
            address: "::1".parse().unwrap(),
            is_stored_user: true,
            is_granted: false,
        };
        let will = Some(Will {
            author: Some(Box::new(author)),
            ..will(&"x".repeat(100_000), 0)
        });
        claim_session(
            &format!("{user}{number}"),
            SessionRequest { will, ..request },
        )
    };
    let filled = fill(&mut cluster, |number| claim_as("fleet", number));
    assert_eq!(filled, (7, Resource::WillBytes, Scope::Principal));
    assert!(cluster.run(claim_as("other", 0)).into_result().is_ok());
}

#[test]
fn clients_of_a_principal_are_limited_but_may_reconnect() {
    let mut cluster = cluster_with(|quotas| quotas.clients_per_principal = 2);
    let connect = |number: usize| claim_session(&number.to_string(), session_of("fleet", None));
    assert_eq!(
        fill(&mut cluster, connect),
        (2, Resource::ClientsPerPrincipal, Scope::Ceiling)
    );
    let request = session_of("fleet", cluster.epoch_of("0"));
    let epoch = cluster.grant(1, "0", request).epoch;
    cluster.accepts(release("0", epoch));
    cluster.grant(1, "2", session_of("fleet", None));
}

#[test]
fn persistent_sessions_share_a_budget_of_complex_shapes() {
    let mut cluster = TestCluster::formed();
    let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
    let deep = |level: &str, number: usize| {
        let filter = level.repeat(12 + number) + "+";
        subscribe("a", epoch, &filter, QoS::AtMostOnce)
    };
    let filled = fill(&mut cluster, |number| deep("x/", number));
    assert_eq!(filled, (230, Resource::ComplexShapes, Scope::Reserve));
    for number in 0..27 {
        let client = number.to_string();
        let filter = "x/".repeat(300 + number) + "+";
        let epoch = cluster.grant(1, &client, session(None, 60)).epoch;
        let reply = cluster.run(subscribe(&client, epoch, &filter, QoS::AtMostOnce));
        assert_eq!(reply.into_result().is_ok(), 230 + number < 256);
    }
    let simple = subscribe("a", epoch, "a/+/b/+/c/+/#", QoS::AtMostOnce);
    for command in [deep("y/", 0), simple] {
        assert!(cluster.run(command).into_result().is_ok());
    }
}

#[test]
fn sessions_of_one_principal_leave_complex_shapes_to_others() {
    let mut cluster = access::cluster_at(4);
    cluster.accepts(Command::SetQuotas(Quotas {
        complex_shapes: 20,
        ..Quotas::DEFAULT
    }));
    let deep = |client: &str, epoch: Epoch, number: usize| {
        let filter = "x/".repeat(12 + number) + "+";
        subscribe(client, epoch, &filter, QoS::AtMostOnce)
    };
    // The principal is also charged for a session that it adopts.
    let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
    assert!(cluster.run(deep("a", epoch, 100)).into_result().is_ok());
    cluster.run(leave_session("a", epoch, Some(60)));
    cluster.grant(1, "a", session_of("fleet", Some(epoch)));
    let epoch = cluster.grant(1, "b", session_of("fleet", None)).epoch;
    let filled = fill(&mut cluster, |number| deep("b", epoch, number));
    assert_eq!(filled, (14, Resource::ComplexShapes, Scope::Principal));
    let epoch = cluster.grant(1, "c", session_of("other", None)).epoch;
    let filled = fill(&mut cluster, |number| deep("c", epoch, 20 + number));
    assert_eq!(filled, (3, Resource::ComplexShapes, Scope::Reserve));
    let epoch = cluster.grant(1, "d", session_of("other", None)).epoch;
    let filled = fill(&mut cluster, |number| deep("d", epoch, 30 + number));
    assert_eq!(filled, (0, Resource::ComplexShapes, Scope::Reserve));
    let epoch = cluster.grant(1, "e", session_of("third", None)).epoch;
    let filled = fill(&mut cluster, |number| deep("e", epoch, 30 + number));
    assert_eq!(filled, (1, Resource::ComplexShapes, Scope::Reserve));
}

#[test]
fn routes_have_a_ceiling() {
    let mut cluster = cluster_with(|quotas| quotas.route_bytes = 1_000);
    let filled = fill(&mut cluster, |number| add_route(&number.to_string()));
    assert_eq!(filled, (5, Resource::RouteBytes, Scope::Ceiling));
}

#[test]
fn logged_groups_are_charged_for_their_delivery_state() {
    let group = |number: usize| format!("$share/g/{number}");
    let add_group_route = |number| Command::AddGroupRoute {
        filter: filter(&group(number)),
        user: None,
    };
    for is_persistent in [false, true] {
        // With their routes, two groups fit.
        let ceiling = 3 * LOGGED_GROUP_BYTES as u64 + 2_000;
        let mut cluster = cluster_with(|quotas| quotas.route_bytes = ceiling);
        let epoch = cluster.grant(1, "a", session(None, 60)).epoch;
        for number in 0..3 {
            cluster.execute(2, 1, add_group_route(number));
        }
        let filled = fill(&mut cluster, |number| {
            if is_persistent {
                subscribe("a", epoch, &group(number), QoS::AtLeastOnce)
            } else {
                add_group_route(number)
            }
        });
        assert_eq!(filled, (2, Resource::RouteBytes, Scope::Ceiling));
        cluster.snapshot_round_trip();
    }
}
