//! What the cluster does with sessions while their clients are away.

use std::collections::BTreeMap;

use super::harness::{Cluster, client, filter};
use super::sessions::{enter, entered, note, position, subscribe, wish};
use super::*;
use crate::ids::Offset;
use crate::retained::QoS;
use crate::session::SessionRequest;

#[test]
fn who_is_away_goes_past_what_he_does_not_want() {
    let mut cluster = Cluster::formed();
    let mut epochs = BTreeMap::new();
    let mut leave = |name: &'static str, received: &[u64]| {
        let epoch = entered(cluster.one(1, 1, enter(name, wish(None, 60)))).epoch;
        let number = epoch.revision().get();
        epochs.insert(name, number);
        cluster.one(1, 1, subscribe(name, number, "t/+", QoS::AtLeastOnce));
        cluster.one(1, 1, subscribe(name, number, "u", QoS::AtMostOnce));
        cluster.one(1, 1, note(name, number, vec![position(0, 9, received)]));
        let client = client(name);
        let expiry_s = Some(60);
        if name != "here" {
            cluster.one(
                1,
                1,
                Command::LeaveSession {
                    client,
                    epoch,
                    expiry_s,
                },
            );
        }
    };
    leave("away", &[]);
    leave("here", &[]);
    // A message of QoS 2 is not released yet.
    leave("half", &[11]);
    let end = Offset::new(109);
    let sessions = cluster.state.kept_sessions();
    assert_eq!(sessions.far_behind(0, end, (101, 9), |_, _| true), []);
    assert_eq!(sessions.far_behind(1, end, (0, 9), |_, _| true), []);
    let behind = sessions.far_behind(0, end, (100, 9), |_, _| true);
    let expected = LaggingSession {
        client: client("away"),
        epoch: behind[0].epoch,
        next: Offset::new(9),
        filters: behind[0].filters.clone(),
    };
    assert_eq!(behind, [expected]);
    assert_eq!(behind[0].filters[0].0, filter("t/+"));
    let is_settled = |_: &_, (_, next)| next != Offset::new(9);
    assert_eq!(sessions.far_behind(0, end, (100, 9), is_settled), []);
    let held = [end, Offset::new(7)].map(|end| Offset::default()..end);
    let absentees = |least| {
        let (absentees, next) = sessions.absentees(&ClientId::least(), &held, (least, 9));
        assert_eq!(next, None);
        let absentees = absentees.into_iter();
        let absentees = absentees.map(|it| (it.client, it.need.next, it.need.filters[0].0.clone()));
        absentees.collect::<Vec<_>>()
    };
    let next = vec![Offset::new(9), Offset::new(0)];
    assert_eq!(absentees(99), [(client("away"), next, filter("t/+"))]);
    assert_eq!(absentees(100), []);
    let (_, next) = sessions.absentees(&ClientId::least(), &held, (0, 2));
    assert_eq!(next, Some(client("here")));
    let names = ["away", "here", "half", "nobody"].map(client);
    let pass_over = Command::PassOver {
        shard: 0,
        sessions: names.into_iter().map(|client| (client, end)).collect(),
        is_loss: true,
    };
    cluster.one(1, 1, pass_over);
    cluster.restored();
    let next = |name: &str| {
        let sessions = cluster.state.kept_sessions();
        let session = sessions.sessions.get(&client(name)).unwrap();
        session.positions.iter().next().unwrap().next.get()
    };
    assert_eq!(["away", "here", "half"].map(next), [109, 9, 9]);
    // The node that has had it does not know any more how far it is.
    let mut come_back = |name: &str| {
        let wish = SessionRequest {
            is_known: true,
            ..wish(Some(epochs[name]), 60)
        };
        let entrance = entered(cluster.one(1, 1, enter(name, wish)));
        let is_known = entrance.before.map(|epoch| epoch.revision().get()) == Some(epochs[name]);
        (is_known, entrance.subscriptions.len())
    };
    assert_eq!(come_back("away"), (false, 2));
    assert_eq!(come_back("half"), (true, 0));
}
