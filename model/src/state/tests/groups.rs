//! The log keeps messages for groups that have a member whose session is kept.

use super::harness::{Cluster, claim, client, filter, route};
use super::sessions::{enter, entered, leave, reader, subscribe, targets, wish};
use super::*;
use crate::ids::{Epoch, Offset};
use crate::retained::QoS;

const SHARED: &str = "$share/g/t";

fn member(cluster: &mut Cluster, name: &str, qos: QoS) -> u64 {
    let epoch = entered(cluster.one(1, 1, enter(name, wish(None, 60)))).epoch;
    let epoch = epoch.revision().get();
    let subscribed = cluster.one(1, 1, subscribe(name, epoch, SHARED, qos));
    assert!(matches!(subscribed, Reply::Subscribed { .. }));
    epoch
}

fn stand(cluster: &Cluster) -> Option<(u64, u64)> {
    let group = cluster.state.group(&filter(SHARED), 0)?;
    Some((group.since.get(), group.next.get()))
}

fn unsubscribe(name: &str, epoch: u64) -> Command {
    Command::Unsubscribe {
        client: client(name),
        epoch: Epoch::new(Revision::new(epoch)),
        filter: filter(SHARED),
    }
}

#[test]
fn a_group_is_kept_as_long_as_it_has_members() {
    let mut cluster = Cluster::formed();
    member(&mut cluster, "live", QoS::AtMostOnce);
    assert_eq!(stand(&cluster), None);
    let epoch = member(&mut cluster, "a", QoS::AtLeastOnce);
    let began = cluster.state.revision().get();
    assert_eq!(stand(&cluster), Some((began, 5)));
    let held = targets(cluster.state.view(), "t");
    assert!(held[0].contains("Group") && held[1] == "Log", "{held:?}");

    let passed = (client(SHARED), Offset::new(9));
    let pass_over = Command::PassOver {
        shard: 0,
        sessions: vec![passed],
        is_loss: false,
    };
    cluster.one(2, 1, pass_over);
    assert_eq!(stand(&cluster), Some((began, 9)));
    // Nor does it lose what is too much for who is away.
    let all = Offset::default()..Offset::new(99);
    let (sessions, held) = (cluster.state.kept_sessions(), [all]);
    let (absentees, _) = sessions.absentees(&ClientId::least(), &held, (0, 9));
    assert_eq!(absentees, []);

    // The other one's session ends with its connection, and it gets what is on its way.
    cluster.one(2, 1, route(SHARED));
    cluster.one(1, 1, unsubscribe("a", epoch));
    for _ in 0..2 {
        cluster.time += 100_000;
        cluster.one(2, 1, Command::EndSessions);
        assert_eq!(stand(&cluster), Some((began, 9)));
    }
    let filter = filter(SHARED);
    cluster.one(2, 1, Command::RemoveRoute { filter });
    cluster.time += 100_000;
    cluster.one(2, 1, Command::EndSessions);
    assert_eq!(stand(&cluster), None);
    assert!(targets(cluster.state.view(), "t").is_empty());
}

#[test]
fn who_comes_back_in_time_finds_the_group_as_it_was() {
    let mut cluster = Cluster::formed();
    let epoch = member(&mut cluster, "a", QoS::AtLeastOnce);
    let began = stand(&cluster);
    cluster.one(1, 1, leave("a", epoch, Some(5)));
    cluster.one(1, 1, unsubscribe("a", epoch));
    member(&mut cluster, "b", QoS::ExactlyOnce);
    cluster.time += 1_000_000;
    cluster.one(2, 1, Command::EndSessions);
    assert_eq!(stand(&cluster), began);
}

#[test]
fn nobody_is_a_group() {
    let mut cluster = Cluster::formed();
    member(&mut cluster, "a", QoS::AtLeastOnce);
    let refused = Reply::Rejected(Rejection::OtherUser);
    assert_eq!(cluster.one(1, 1, claim(SHARED, None)), refused);
    assert_eq!(cluster.one(1, 1, enter(SHARED, wish(None, 9))), refused);
    let kick = Command::Kick {
        client: client(SHARED),
    };
    let refused = Reply::Rejected(Rejection::NoSuchClient);
    assert_eq!(cluster.one(1, 1, kick), refused);
}

#[test]
fn who_publishes_nothing_need_not_know_what_the_log_keeps() {
    let mut cluster = Cluster::formed();
    let epoch = member(&mut cluster, "a", QoS::AtLeastOnce);
    cluster.one(1, 1, subscribe("a", epoch, "t/1", QoS::AtLeastOnce));
    cluster.state.leave_out_log();
    cluster.one(1, 1, subscribe("a", epoch, "t/2", QoS::AtLeastOnce));
    for topic in ["t/1", "t/2"] {
        assert_eq!(targets(cluster.state.view(), topic), [reader(1)]);
    }
    cluster.one(1, 1, unsubscribe("a", epoch));
    cluster.state.validate();
}
