//! Persistent sessions go on at another node, with all that was acknowledged, in its order, and
//! once where that was asked for.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_faults::LoopDisk;
use quorate_model::retained::QoS;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;

use super::fixture::{Tiers, client};
use super::lasting::{END, GIVES_UP, Numbers, Receipts, Subscriber, publish};
use crate::client::{Client, message};
use crate::support::load::quick_or_full;
use crate::support::wait::until;

/// Per publisher, in scenarios with many rounds or a shared subscription.
const FEWER: u32 = 2_000;

fn pace() -> Duration {
    quick_or_full(Duration::from_millis(20), Duration::from_millis(2))
}

/// Of each of two publishers.
fn message_count() -> u32 {
    quick_or_full(200, 8_000)
}

fn group_count() -> u32 {
    quick_or_full(200, FEWER)
}

/// Waits for messages of both publishers, so that a fault strikes mid-stream.
fn wait_for_traffic(numbers: &Mutex<Numbers>) {
    until("messages of both publishers arrive", || {
        let counts = numbers.lock().unwrap().each_ref().map(Vec::len);
        let is_flowing = counts.iter().all(|count| *count >= quick_or_full(20, 500));
        is_flowing.then_some(()).ok_or(format!("{counts:?}"))
    });
}

/// All replicants, beginning with each of them.
fn ways(tiers: &Tiers) -> [Vec<SocketAddr>; 3] {
    [0, 1, 2].map(|first| (first..first + 3).map(|at| tiers.address(at % 3)).collect())
}

/// Has `happens` run while a subscriber at the first replicant gets messages that clients of the
/// second and the third publish. All go to the next one when theirs is gone.
pub(crate) fn go_on(
    tiers: &mut Tiers,
    name: &str,
    hops: Option<Duration>,
    happens: impl FnOnce(&mut Tiers),
) {
    go_on_with(message_count(), tiers, name, hops, happens);
}

fn go_on_with(
    count: u32,
    tiers: &mut Tiers,
    name: &str,
    hops: Option<Duration>,
    happens: impl FnOnce(&mut Tiers),
) {
    let [here, second, third] = ways(tiers);
    let receipts = std::thread::scope(|scope| {
        let subscriber = Subscriber::new(name, &here);
        let numbers = subscriber.numbers();
        let receiving = scope.spawn(move || subscriber.receive_all(hops));
        scope.spawn(|| publish(name, &second, QoS::AtLeastOnce, count, pace()));
        scope.spawn(|| publish(name, &third, QoS::ExactlyOnce, count, pace()));
        wait_for_traffic(&numbers);
        happens(tiers);
        receiving.join().unwrap()
    });
    let Receipts {
        numbers,
        resumed,
        connections,
    } = receipts;
    let [at_least_once, exactly_once] = std::mem::take(&mut *numbers.lock().unwrap());
    let all = || (0..count).chain([END]);
    assert!(exactly_once.iter().copied().eq(all()), "{exactly_once:?}");
    let mut first = Vec::new();
    for number in at_least_once {
        // Those that have come before may come again.
        if first.last().is_none_or(|last| *last < number) {
            first.push(number);
        }
    }
    assert!(first.iter().copied().eq(all()), "{first:?}");
    println!("{name}: {connections} connections, messages {resumed:?} after a CONNACK at most");
}

/// The same with a group that has a member at each replicant: somebody gets each message.
pub(crate) fn share(
    tiers: &mut Tiers,
    name: &str,
    hops: Option<Duration>,
    happens: impl FnOnce(&mut Tiers),
) {
    let ways = ways(tiers);
    let numbers = Arc::<Mutex<Numbers>>::default();
    std::thread::scope(|scope| {
        for nodes in &ways {
            let member = Subscriber::member(name, nodes, &numbers, have_all);
            scope.spawn(move || member.receive_all(hops));
        }
        let [_, second, third] = &ways;
        scope.spawn(|| publish(name, second, QoS::AtLeastOnce, group_count(), pace()));
        scope.spawn(|| publish(name, third, QoS::ExactlyOnce, group_count(), pace()));
        wait_for_traffic(&numbers);
        happens(tiers);
    });
    let came = numbers.lock().unwrap().each_ref().map(Vec::len);
    println!("{name}: {came:?} of {} messages each", group_count() + 1);
}

fn have_all(numbers: &Numbers) -> bool {
    numbers
        .iter()
        .all(|numbers| is_whole(numbers, group_count()))
}

fn is_whole(numbers: &[u32], count: u32) -> bool {
    let different = || numbers.iter().collect::<BTreeSet<_>>().len();
    numbers.len() > count as usize && different() == count as usize + 1
}

/// Another one at the same node gets the rest, and all when the first has gone.
pub(crate) fn a_member_keeps_what_it_gets(tiers: &Tiers) {
    let (name, node) = ("kept", [tiers.address(0)]);
    let mut keeper = persistent(node[0], "keeper");
    keeper.subscribe_to(&format!("$share/group/{name}/+"), QoS::AtLeastOnce);
    let numbers = Arc::<Mutex<Numbers>>::default();
    let has_all = |numbers: &Numbers| is_whole(&numbers[0], FEWER);
    let member = Subscriber::member(name, &node, &numbers, has_all);
    std::thread::scope(|scope| {
        scope.spawn(move || member.receive_all(None));
        scope.spawn(|| publish(name, &node, QoS::AtLeastOnce, FEWER, Duration::ZERO));
        let start = Instant::now();
        while numbers.lock().unwrap()[0].len() < FEWER as usize * 9 / 10 {
            let so_far = numbers.lock().unwrap()[0].len();
            assert!(start.elapsed() < GIVES_UP, "only {so_far} have come");
            std::thread::sleep(Duration::from_millis(50));
        }
        drop(keeper);
    });
}

pub(crate) fn the_replicant_dies(tiers: &mut Tiers, name: &str, victim: usize) {
    go_on(tiers, name, None, |tiers| {
        tiers.replicants[victim].node.kill();
    });
    tiers.replicants[victim].node.start();
    tiers.replicants[victim].wait_ready();
}

pub(crate) fn cores_die(tiers: &mut Tiers, name: &str, victims: &[usize]) {
    go_on(tiers, name, None, |tiers| {
        for victim in victims {
            tiers.cores.nodes[*victim].kill();
        }
        for victim in victims {
            tiers.cores.nodes[*victim].start();
        }
        tiers.cores.wait_whole();
    });
}

/// If they have a disk of their own, that loses its power: what it had not synced is gone.
pub(crate) fn everything_dies(tiers: &mut Tiers, name: &str, disk: Option<&mut LoopDisk>) {
    let count = if disk.is_some() {
        quick_or_full(200, FEWER)
    } else {
        message_count()
    };
    go_on_with(count, tiers, name, None, |tiers| {
        if let Some(disk) = &disk {
            disk.pull_the_plug().unwrap();
        }
        let cores = tiers.cores.nodes.iter_mut();
        let replicants = tiers.replicants.iter_mut().map(|it| &mut it.node);
        let mut all: Vec<_> = cores.chain(replicants).collect();
        all.iter_mut().for_each(|node| node.kill());
        if let Some(disk) = disk {
            disk.restart().unwrap();
        }
        all.iter_mut().for_each(|node| node.start());
        tiers.cores.wait_whole();
    });
    for replicant in &tiers.replicants {
        replicant.wait_ready();
    }
}

/// It comes back when its clients have long been elsewhere.
pub(crate) fn the_replicant_is_paused(tiers: &mut Tiers) {
    go_on(tiers, "paused", None, |tiers| {
        tiers.replicants[0].node.pause();
        until("the leader marks the paused node down", || {
            let name = &tiers.replicants[0].node.name;
            let history = tiers.cores.nodes[0].history();
            let is_down = history
                .iter()
                .any(|event| event.what.starts_with(&format!("{name} went down")));
            is_down.then_some(()).ok_or(format!("{history:?}"))
        });
        tiers.replicants[0].node.go_on();
    });
    tiers.replicants[0].wait_ready();
}

fn persistent(node: SocketAddr, id: &str) -> Client {
    let mut client = Client::open(node, Version::V5);
    let mut connect = Connect::new(Version::V5, id);
    (connect.clean_start, connect.session_expiry_s) = (false, Some(60));
    client.connect(&connect);
    client
}

/// Each of them is done before the next begins, as with a command line in a loop.
pub(crate) fn many_publish_for_who_is_away(tiers: &Tiers) {
    let mut before = persistent(tiers.address(0), "away");
    before.subscribe_to("loop", QoS::AtLeastOnce);
    before.leave();
    for number in 0..24_u8 {
        let mut publisher = client(
            tiers.address(usize::from(number) % 3),
            &format!("p{number}"),
        );
        publisher.publish(&message("loop", QoS::AtLeastOnce, &[number]));
        publisher.leave();
    }
    let mut after = persistent(tiers.address(1), "away");
    for number in 0..24 {
        after.take_message("loop", &[number]);
    }
}
