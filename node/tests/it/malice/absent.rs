//! Clients that stay away while messages come for them.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use super::besieged::Besieged;
use super::client::{Client, message};
use crate::support::wait::until;

const VERSION: Version = Version::V3_1_1;
const PUBLISHERS: usize = 3;
const MESSAGES: usize = 60;
const KEPT: usize = 10;

#[test]
fn who_stays_away_finds_the_newest_messages() {
    let keeps = format!("sessions.max_backlog_messages={KEPT}");
    check(&keeps);
}

#[test]
fn who_stays_away_finds_no_more_than_so_many_bytes() {
    // With its topic and what is kept beside it, each takes more than 1,000 and less than 1,080.
    let keeps = format!("sessions.max_backlog_bytes={}", 1_080 * KEPT);
    check(&keeps);
}

#[test]
fn operators_see_for_whom_the_most_waits() {
    let besieged = Besieged::start(&[]);
    // The log has as much since this one was there, and nothing for it.
    leave(subscriber(&besieged, "early", "never"));
    leave(subscriber(&besieged, "reader", "news/#"));
    let _member = subscriber(&besieged, "worker", "$share/workers/jobs");
    let mut publisher = Client::let_in(besieged.mqtt, VERSION, "publisher");
    publisher.send(&Packet::Publish(message("news/x", QoS::AtLeastOnce, b"x")));
    assert_eq!(publisher.expect().first, 0x40);
    let list = |arguments: &[&str]| {
        let ended = besieged
            .node
            .run(&[&["session", "list"], arguments].concat());
        assert_eq!(ended.code, 0, "{ended:?}");
        let rows = ended.stdout.lines().skip(1);
        let names = rows.map(|row| row.split_whitespace().take(2).collect::<Vec<_>>().join(" "));
        names.collect::<Vec<_>>()
    };
    until("the neediest is seen", || {
        let found = list(&["--neediest", "--limit", "1"]);
        (found == ["reader away"])
            .then_some(())
            .ok_or(format!("{found:?}"))
    });
    let dropped = besieged.node.run(&["session", "drop", "reader"]);
    assert_eq!(dropped.code, 0, "{dropped:?}");
    let found = list(&[]);
    assert_eq!(found[..2], ["$share/workers/jobs group", "early away"]);
    assert!(!found.contains(&"reader away".to_owned()), "{found:?}");
}

fn lasting(id: &str) -> Connect<'_> {
    let mut connect = Connect::new(VERSION, id);
    connect.clean_start = false;
    connect
}

fn subscriber(besieged: &Besieged, id: &str, filter: &str) -> Client {
    let mut client = Client::open(besieged.mqtt, VERSION);
    client.send(&Packet::Connect(lasting(id)));
    client.expect_let_in();
    client.subscribe_to(filter, QoS::AtLeastOnce);
    client
}

fn leave(mut client: Client) {
    client.try_send(&[0xe0, 0]).unwrap();
    assert!(client.receive().is_none());
}

/// Of what comes from several publishers, the oldest go.
#[track_caller]
fn check(keeps: &str) {
    let besieged = Besieged::start(&[keeps]);
    leave(subscriber(&besieged, "absentee", "news/#"));

    let publishers = (0..PUBLISHERS).map(|number| {
        let id = format!("publisher-{number}");
        Client::let_in(besieged.mqtt, VERSION, &id)
    });
    let mut publishers: Vec<Client> = publishers.collect();
    let mut publish = |number: usize| {
        // Messages in different shards are ordered by their timestamps, which count milliseconds.
        thread::sleep(Duration::from_millis(2));
        let payload = format!("{number:>1000}");
        let news = message("news/of/today", QoS::AtLeastOnce, payload.as_bytes());
        let publisher = &mut publishers[number % PUBLISHERS];
        publisher.send(&Packet::Publish(news));
        assert_eq!(publisher.expect().first, 0x40);
    };
    (0..MESSAGES).for_each(&mut publish);
    let dropped = (MESSAGES - KEPT) as u64;
    until("the oldest messages go", || {
        let found = besieged.node.metric("quorate_message_log_dropped_total");
        (found == dropped).then_some(()).ok_or(found.to_string())
    });

    let mut absentee = Client::open(besieged.mqtt, VERSION);
    absentee.send(&Packet::Connect(lasting("absentee")));
    let connack = absentee.expect();
    assert_eq!((connack.first, &connack.body[..]), (0x20, &[1, 0][..]));
    // Published after the reconnect, so that the quota cannot drop another message.
    publish(MESSAGES);
    // An older one would come before the last of its publisher.
    let found = (0..=KEPT).map(|_| {
        let received = absentee.expect();
        let Packet::Publish(publish) = received.packet(VERSION) else {
            panic!("{received:?} instead of a message");
        };
        let number = std::str::from_utf8(publish.payload).unwrap();
        number.trim_start().parse().unwrap()
    });
    let found: BTreeSet<usize> = found.collect();
    assert_eq!(found, (MESSAGES - KEPT..=MESSAGES).collect());
}
