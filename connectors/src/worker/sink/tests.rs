//! A sink's worker between an in-memory shard and a scripted target, in paused time. Every test also
//! checks that each publisher's messages arrive once and in order, and that none is lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::cluster::{Cluster, ClusterName};
use quorate_model::ids::{ClusterId, NodeId, ObjectId, Offset, TenantId, Timestamp};
use quorate_model::message_log::objects::{Failure, Pending};
use quorate_model::object::{
    CatalogChange, ConnectorSpec, Object, ObjectKind, ObjectName, ObjectSpec, Options, Relocation,
};
use quorate_model::stable_hash::{AddressHash, stable_hash};
use quorate_model::state::change::Change;
use quorate_model::state::view::ClusterView;
use quorate_rules::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Births, SinkReader, Turns};
use crate::contract::{
    Attempt, Delivery, Fault, Limits, Order, Outcome, Postponement, SendError, Sending, Sink,
};
use crate::settings::{Context, Settings, Share};
use crate::worker::fixture::{MemoryHost, Shard};
use crate::worker::retry::{Retrier, State, Status};
use crate::worker::sink_log::SinkLog;

const RULE: &str = r#"SELECT * FROM "t" WHERE payload.n > 0"#;
const GOOD: &str = r#"{"n":1}"#;
const EXCLUDED: &str = r#"{"n":0}"#;
const UNPARSABLE: &str = "?";
/// The target fails, rejects or never answers a request that has one of these.
const FAILING: &str = r#"{"n":2}"#;
const REJECTED: &str = r#"{"n":3}"#;
const HANGING: &str = r#"{"n":4}"#;
/// The target responds as if the request had exceeded its rate.
const THROTTLED: &str = r#"{"n":6}"#;
/// The target blames itself, as for a missing privilege.
const FORBIDDEN: &str = r#"{"n":42}"#;
/// The target finds fault with its data.
const INVALID: &str = r#"{"n":5,"items":[1]}"#;
/// The sink cannot encode its outputs, so it does not wait for the target.
const UNENCODABLE: &str = r#"{"n":7,"#;
/// Each output of this message fills its request, so the sink postpones the outputs behind it.
const BULKY: &str = r#"{"n":8,"all":[1,2,3]}"#;
/// A request has only one output of these.
const OPEN: &str = r#"{"n":9,"all":[1,2,3]}"#;
/// More than the window of these tests holds.
const FLOOD: u64 = 9_000;
const LATENCY: Duration = Duration::from_millis(100);
/// Longer than an offender waits for a bypass.
const STALL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default)]
enum Mood {
    #[default]
    Healthy,
    Broken(Fault),
    /// Fails every other request, at random.
    Flaky,
    /// Turns away what exceeds this many requests.
    Limited(usize),
    /// Serves one request at a time.
    Serial,
    /// Responds at once, and refuses what exceeds a rate per second, like nginx's `limit_req`.
    RateLimited {
        rate: u32,
        burst: u32,
    },
}

#[derive(Default)]
struct Target {
    mood: Mood,
    /// The next requests fail with these, whatever the mood.
    next_faults: VecDeque<Fault>,
    /// Its reports of overload start no pace, for comparison with those that can.
    forbids_pacing: bool,
    /// The pause that it asks for with each failure.
    retry_after: Duration,
    accepted: BTreeMap<Offset, u64>,
    /// The number of accepted outputs.
    outputs: usize,
    /// The times of arrival in all requests, including failed ones.
    times: BTreeSet<u64>,
    newest: BTreeMap<u64, (Offset, Option<u32>)>,
    requests: u64,
    largest_request: usize,
    in_flight: usize,
    max_in_flight: usize,
    busy_until: Option<Instant>,
    unencodable_requests: usize,
    on_unencodable: Arc<Notify>,
}

#[derive(Clone, Copy)]
struct Setup {
    batch_size: usize,
    rule: Option<&'static str>,
    /// That of an earlier edition, which has accepted all messages.
    earlier_rule: Option<&'static str>,
    cluster_version: u16,
    options: &'static [(&'static str, &'static str)],
    partitions: u8,
    is_closed: bool,
}

const SINGLE: Setup = Setup {
    batch_size: 1,
    rule: None,
    earlier_rule: None,
    cluster_version: 4,
    options: &[],
    partitions: 1,
    is_closed: false,
};
const BATCHED: Setup = Setup {
    batch_size: 100,
    ..SINGLE
};
const CLOSED: Setup = Setup {
    is_closed: true,
    ..SINGLE
};
const PARTITIONED: Setup = Setup {
    options: &[
        ("timeout", "1s"),
        ("max_backoff", "500ms"),
        ("max_attempts", "2"),
    ],
    partitions: 2,
    ..SINGLE
};
const FILTERED: Setup = Setup {
    rule: Some(RULE),
    ..SINGLE
};

struct Rig {
    setup: Setup,
    host: Arc<MemoryHost>,
    target: Mutex<Target>,
    status: Arc<Mutex<Status>>,
}

impl Target {
    /// Returns when to respond, and with which fault.
    fn receive(&mut self) -> (Instant, Option<Fault>) {
        self.requests += 1;
        self.in_flight += 1;
        self.max_in_flight = self.max_in_flight.max(self.in_flight);
        let random = stable_hash(self.requests, b"");
        let now = Instant::now();
        let due = now + LATENCY + Duration::from_millis(random % 101);
        match self.next_faults.pop_front() {
            Some(Fault::Stalled) => return (now + STALL, Some(Fault::Stalled)),
            Some(fault) => return (due, Some(fault)),
            None => {}
        }
        match self.mood {
            Mood::Broken(fault) => (due, Some(fault)),
            Mood::Flaky if random.is_multiple_of(2) => (due, Some(Fault::Ambiguous)),
            Mood::Limited(limit) if self.in_flight > limit => (now, Some(Fault::Overloaded)),
            Mood::Serial => {
                let free = self.busy_until.unwrap_or(now).max(now);
                (*self.busy_until.insert(free + LATENCY), None)
            }
            Mood::RateLimited { rate, burst } => {
                let due = now + Duration::from_millis(2);
                let interval = Duration::from_secs(1) / rate;
                let free = self.busy_until.unwrap_or(now).max(now);
                if free > now + burst * interval {
                    return (due, Some(Fault::Overloaded));
                }
                self.busy_until = Some(free + interval);
                (due, None)
            }
            _ => (due, None),
        }
    }
}

impl Sink for Rig {
    fn limits(&self) -> Limits {
        Limits {
            messages: self.setup.batch_size,
            messages_per_publisher: self.setup.batch_size,
            requests: 1_024,
            order: Order::PerPublisher,
            timeout_fault: Fault::Stalled,
        }
    }

    fn may_deny_by_rejecting(&self) -> bool {
        true
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn send<'a>(&'a self, request: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        let has = |payload: &str| {
            request
                .iter()
                .any(|each| each.message.record.payload.starts_with(payload.as_bytes()))
        };
        Box::pin(async move {
            if has(HANGING) {
                return std::future::pending().await;
            }
            let taken = postpone(request);
            let request = taken.as_slice();
            let has_item = |item: &'static str| {
                let mut outputs = request.iter().map(|each| each.output());
                outputs.any(|output| *output.get("item") == Value::from(item))
            };
            if has(UNENCODABLE) || has_item("unencodable") {
                for delivery in request {
                    delivery.settle(Outcome::Invalid(String::from("no")));
                }
                let mut target = self.target.lock();
                target.unencodable_requests += 1;
                target.on_unencodable.notify_one();
                return Ok(());
            }
            let (due, fault) = self.target.lock().receive();
            sleep_until(due).await;
            let mut target = self.target.lock();
            target.in_flight -= 1;
            target.largest_request = target.largest_request.max(request.len());
            let times = request.iter().map(|each| each.message.received_ms);
            target.times.extend(times);
            assert!(request.len() <= self.setup.batch_size);
            let fault = fault
                .or(has_item("bad").then_some(Fault::Rejected))
                .or(has_item("failing").then_some(Fault::Ambiguous))
                .or(has(INVALID).then_some(Fault::Invalid))
                .or(has(FAILING).then_some(Fault::Ambiguous))
                .or(has(THROTTLED).then_some(Fault::Overloaded))
                .or(has(FORBIDDEN).then_some(Fault::Unavailable))
                .or(has(REJECTED).then_some(Fault::Rejected));
            if let Some(fault) = fault {
                return Err(SendError {
                    needs_pacing: fault == Fault::Overloaded && !target.forbids_pacing,
                    retry_after: target.retry_after,
                    ..SendError::new(fault, "no")
                });
            }
            for delivery in request {
                let publisher = delivery.message.publisher();
                let position = (delivery.offset, delivery.element);
                let previous = target.newest.insert(publisher, position);
                assert!(previous < Some(position), "repeated or out of order");
                target.outputs += 1;
                target.accepted.insert(delivery.offset, publisher);
            }
            Ok(())
        })
    }
}

/// Returns the other deliveries.
fn postpone<'a>(request: &[&'a Delivery<'a>]) -> Vec<&'a Delivery<'a>> {
    let mut taken = Vec::new();
    let mut is_full = false;
    let mut has_open = false;
    for delivery in request {
        let payload = delivery.message.record.payload;
        if is_full {
            delivery.postpone(Postponement::NoRoom);
        } else if has_open && payload == OPEN.as_bytes() {
            delivery.postpone(Postponement::EndsRequest);
        } else {
            has_open |= payload == OPEN.as_bytes();
            is_full = payload == BULKY.as_bytes();
            taken.push(*delivery);
        }
    }
    taken
}

impl Rig {
    fn new(setup: Setup) -> Self {
        let mut view = ClusterView::new(0);
        view.apply_change(&Change::ClusterSet(Cluster {
            id: ClusterId::new(1),
            name: ClusterName::new("test").unwrap(),
            formed_at: Timestamp::default(),
            version: setup.cluster_version,
            awaited_cores: 0,
        }));
        let host = MemoryHost {
            view: Mutex::new(Some(view)),
            shard: Mutex::default(),
        };
        Self {
            setup,
            host: Arc::new(host),
            target: Mutex::default(),
            status: Arc::default(),
        }
    }

    /// Runs a worker until the script has ended.
    async fn run(&self, script: impl Future<Output = ()>) {
        let mut spec = ConnectorSpec {
            url: String::from("memory://server"),
            sql: self.setup.rule.map(String::from),
            ..ConnectorSpec::default()
        };
        for &(name, value) in self.setup.options {
            spec.options.set(name, value);
        }
        let mut context = Context::offline();
        context.share.count = self.setup.partitions;
        context.share.is_closed = self.setup.is_closed;
        let stop = context.stop.clone();
        let secrets = Options::default();
        let mut settings = Settings::new(&spec, &secrets, &[], context.clone()).unwrap();
        if let Some(rule) = self.setup.earlier_rule {
            spec.sql = Some(String::from(rule));
            let earlier = Settings::new(&spec, &secrets, &[], context).unwrap();
            settings.add_earlier(Offset::MAX, earlier);
        }
        let log = SinkLog::new(self.host.clone());
        // These leave the worker the smallest window.
        let _other_sinks: Vec<_> = (0..64).map(|_| log.share_windows()).collect();
        let reader = SinkReader {
            object: &Object {
                id: ObjectId::new(1),
                name: ObjectName::new("test").unwrap(),
                created: Timestamp::default(),
                spec: ObjectSpec::new(ObjectKind::Sink, Vec::new()),
            },
            settings: &settings,
            host: &*self.host,
            log: &log,
            births: &Births::new(Share::WHOLE),
            effort: &Turns::default().enter(TenantId::DEFAULT),
        };
        let status = Arc::clone(&self.status);
        let mut retrier = Retrier::new(self.host.clone(), String::new(), status, stop.clone());
        let script = async {
            script.await;
            stop.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            result = super::run(reader, self, &mut retrier) => result.unwrap(),
            never = log.run() => never,
            () = script => unreachable!(),
        }
        for (offset, (_, payload)) in &self.shard().acked {
            assert!(
                *payload == EXCLUDED || self.has_accepted(*offset),
                "{offset} is lost"
            );
        }
    }

    fn shard(&self) -> MutexGuard<'_, Shard> {
        self.host.shard.lock()
    }

    /// The next worker continues an outage of eight minutes.
    async fn inherit_outage(&self) {
        *self.status.lock() = Status {
            state: State::Failing(Instant::now()),
            is_inherited: true,
            ..Status::default()
        };
        wait(480).await;
    }

    fn set(&self, mood: Mood) {
        self.target.lock().mood = mood;
    }

    /// The publishers from 0 on take turns.
    fn publish(&self, publishers: u64, messages: u64, payload: &'static str) {
        for number in 0..messages {
            self.shard().append(number % publishers, payload);
        }
    }

    /// Publishes a good message from an address that no other publisher has.
    fn publish_remotely(&self, publisher: u32) -> Offset {
        let mut shard = self.shard();
        shard
            .addresses
            .insert(publisher.into(), AddressHash(1 + publisher));
        shard.append(publisher.into(), GOOD)
    }

    fn has_accepted(&self, offset: Offset) -> bool {
        self.target.lock().accepted.contains_key(&offset)
    }

    /// The numbers of accepted messages and of dead letters.
    fn totals(&self) -> (usize, usize) {
        (
            self.target.lock().accepted.len(),
            self.shard().dead_letters.len(),
        )
    }

    async fn drain_within(&self, seconds: u64) {
        for _ in 0..seconds {
            wait(1).await;
            if self.shard().held.is_empty() {
                return;
            }
        }
        panic!("not drained: {:?}", self.status.lock());
    }

    async fn deliver_elsewhere(&self, seconds: u64) {
        for _ in 0..seconds {
            self.shard().delivered_elsewhere += 1;
            wait(1).await;
        }
    }

    async fn expect_prompt_bystander(&self) {
        let offset = self.shard().append(u64::MAX, GOOD);
        wait(1).await;
        assert!(self.has_accepted(offset), "{:?}", self.status.lock());
    }
}

fn padded(payload: &str, bytes: usize) -> &'static str {
    format!("{payload}{}", " ".repeat(bytes)).leak()
}

async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_data_never_makes_the_target_look_down() {
    for rule in [None, Some(r#"FOREACH payload.items FROM "t""#)] {
        for publishers in [2, 20] {
            let rig = Rig::new(Setup { rule, ..BATCHED });
            rig.publish(publishers, 80, INVALID);
            rig.run(async {
                while !rig.shard().held.is_empty() {
                    sleep(LATENCY).await;
                    assert!(!matches!(rig.status.lock().state, State::Failing(_)));
                }
            })
            .await;
            assert_eq!(rig.totals(), (0, 80));
        }
    }
}

/// Rules take no time here, so the test counts how many have failed before the bystander is served.
#[tokio::test(start_paused = true)]
async fn payloads_that_exceed_the_budget_do_not_precede_other_publishers() {
    const MESSAGES: usize = 100;
    for rule in [
        r#"SELECT pad('', payload.n) AS text FROM "t""#,
        r#"SELECT * FROM "t" WHERE pad('', payload.n) <> ''"#,
    ] {
        let rule = Some(rule);
        let rig = Rig::new(Setup { rule, ..BATCHED });
        let payload = padded(r#"{"n":1000000000}"#, 300_000);
        rig.publish(1, MESSAGES as u64, payload);
        rig.run(async {
            rig.expect_prompt_bystander().await;
            let failures = rig.status.lock().rule_failures as usize;
            assert!(failures < MESSAGES / 4, "{failures}");
            rig.drain_within(60).await;
        })
        .await;
        assert_eq!(rig.totals(), (1, MESSAGES));
    }
}

/// Rules take no time here, so the test counts how many messages the rule has excluded before the
/// bystander is served.
#[tokio::test(start_paused = true)]
async fn flood_is_not_filtered_before_other_publishers_are_served() {
    const PAIRS: usize = 8_000;
    let rule = Some(r#"SELECT * FROM "t" WHERE pad('', 16000) <> '' AND payload.n > 0"#);
    let rig = Rig::new(Setup { rule, ..BATCHED });
    for _ in 0..PAIRS {
        rig.publish(1, 1, GOOD);
        rig.publish(1, 1, EXCLUDED);
    }
    rig.run(async {
        rig.expect_prompt_bystander().await;
        let skipped = rig.status.lock().skipped as usize;
        assert!(skipped < PAIRS / 2, "{skipped}");
        rig.drain_within(60).await;
    })
    .await;
    assert_eq!(rig.totals(), (PAIRS + 1, 0));
}

/// No client ID exceeds its own allowance.
#[tokio::test(start_paused = true)]
async fn flood_under_many_client_ids_is_not_filtered_before_other_addresses_are_served() {
    const IDS: u64 = 8;
    const ROUNDS: u64 = 500;
    const BYSTANDER: u32 = 100;
    let rule = Some(r#"SELECT * FROM "t" WHERE pad('', 28000) <> '' AND payload.n > 0"#);
    let rig = Rig::new(Setup { rule, ..SINGLE });
    for _ in 0..ROUNDS {
        rig.publish(IDS, IDS, GOOD);
        rig.publish(IDS, IDS, EXCLUDED);
    }
    let good = rig.publish_remotely(BYSTANDER);
    rig.run(async {
        wait(1).await;
        assert!(rig.has_accepted(good));
        let skipped = rig.status.lock().skipped;
        assert!(skipped < IDS * ROUNDS * 3 / 4, "{skipped}");

        // The other address still has its allowance, so this needs no request.
        rig.shard().append(BYSTANDER.into(), HANGING);
        let excluded = rig.shard().append(BYSTANDER.into(), EXCLUDED);
        wait(4).await;
        assert!(rig.shard().acked.contains_key(&excluded));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn concurrency_grows_for_a_distant_target() {
    let rig = Rig::new(SINGLE);
    rig.publish(500, 4_000, GOOD);
    rig.run(rig.drain_within(4)).await;
    assert_eq!(rig.shard().messages_read, 4_000);
}

#[tokio::test(start_paused = true)]
async fn one_throttled_publisher_does_not_end_the_growth_of_concurrency() {
    let rig = Rig::new(SINGLE);
    rig.publish(1, 100, THROTTLED);
    for number in 0..2_000 {
        rig.shard().append(1 + number % 500, GOOD);
    }
    rig.run(wait(4)).await;
    assert_eq!(rig.totals().0, 2_000);
}

#[tokio::test(start_paused = true)]
async fn concurrency_stays_near_what_the_target_can_take() {
    let rig = Rig::new(SINGLE);
    rig.set(Mood::Serial);
    rig.publish(500, 1_000, GOOD);
    rig.run(rig.drain_within(105)).await;
    assert!(rig.target.lock().max_in_flight <= 32);

    let rig = Rig::new(SINGLE);
    rig.set(Mood::Limited(20));
    rig.publish(500, 3_000, GOOD);
    rig.run(rig.drain_within(40)).await;
    assert_eq!(rig.totals(), (3_000, 0));
    let requests = rig.target.lock().requests;
    assert!(requests < 3_600, "{requests}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn rate_stays_near_what_the_target_allows() {
    for (rate, burst, seconds, max_percent) in [
        (20, 0, 90, 40),
        (20, 20, 65, 35),
        (100, 0, 75, 20),
        (100, 20, 65, 20),
    ] {
        let messages = 60 * u64::from(rate);
        let rig = Rig::new(SINGLE);
        rig.set(Mood::RateLimited { rate, burst });
        rig.publish(200, messages, GOOD);
        rig.run(rig.drain_within(seconds)).await;
        assert_eq!(rig.totals(), (messages as usize, 0));
        let requests = rig.target.lock().requests;
        let refused_percent = 100 * (requests - messages) / requests;
        assert!(
            refused_percent <= max_percent,
            "{refused_percent}% at {rate}+{burst}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_of_one_publisher_stays_near_the_rate_that_the_target_allows() {
    // Retries alone take 90, 125 and 60 s, and half or more of the requests are refused.
    for (rate, burst, seconds) in [(5, 0, 90), (20, 0, 110), (10, 5, 65)] {
        let messages = 60 * u64::from(rate);
        let rig = Rig::new(SINGLE);
        rig.set(Mood::RateLimited { rate, burst });
        rig.publish(1, messages, GOOD);
        rig.run(rig.drain_within(seconds)).await;
        assert_eq!(rig.totals(), (messages as usize, 0));
        let requests = rig.target.lock().requests;
        let refused_percent = 100 * (requests - messages) / requests;
        assert!(
            refused_percent <= 30,
            "{refused_percent}% at {rate}+{burst}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn pace_of_one_backlog_does_not_apply_to_another() {
    let rig = Rig::new(SINGLE);
    rig.set(Mood::RateLimited { rate: 5, burst: 0 });
    rig.publish(1, 100, GOOD);
    rig.run(async {
        wait(6).await;
        rig.set(Mood::RateLimited {
            rate: 1_000,
            burst: 1_000,
        });
        let mut last = Offset::default();
        for _ in 0..100 {
            last = rig.shard().append(1, GOOD);
        }
        wait(1).await;
        assert!(rig.has_accepted(last));
        assert!(rig.totals().0 < 150, "the first backlog is not paced");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn publisher_that_is_always_throttled_does_not_get_the_others_paced() {
    for setup in [SINGLE, BATCHED] {
        let mut deliveries = [Vec::new(), Vec::new()];
        for (forbids_pacing, counts) in [false, true].into_iter().zip(&mut deliveries) {
            let rig = Rig::new(setup);
            rig.target.lock().forbids_pacing = forbids_pacing;
            rig.run(async {
                rig.publish(1, 100, THROTTLED);
                for second in 0..20 {
                    for publisher in 0..1 + second * second {
                        rig.shard().append(1 + publisher, GOOD);
                    }
                    wait(1).await;
                    counts.push(rig.totals().0);
                }
            })
            .await;
        }
        assert_eq!(deliveries[0], deliveries[1]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn floods_beyond_the_window_delay_no_bystander_and_survive_a_restart() {
    for publishers in [1, 40] {
        let batch_size = 120 / publishers as usize;
        let rig = Rig::new(Setup {
            batch_size,
            ..SINGLE
        });
        rig.publish(publishers, 2 * FLOOD, GOOD);
        rig.run(async {
            wait(1).await;
            rig.expect_prompt_bystander().await;
        })
        .await;
        rig.run(rig.drain_within(40)).await;
        assert_eq!(rig.totals(), (2 * FLOOD as usize + 1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn bad_message_holds_up_only_its_publisher_and_becomes_a_dead_letter() {
    let unfinalized = Setup {
        cluster_version: 3,
        ..SINGLE
    };
    for setup in [SINGLE, BATCHED, unfinalized] {
        for (payload, seconds) in [(REJECTED, 2), (FAILING, 20), (HANGING, 400)] {
            let rig = Rig::new(setup);
            rig.publish(1, 1, payload);
            rig.publish(1, 3, GOOD);
            rig.run(async {
                wait(1).await;
                rig.expect_prompt_bystander().await;
                rig.drain_within(seconds).await;
            })
            .await;
            assert_eq!(rig.totals(), (4, 1));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bad_messages_under_many_client_ids_delay_no_bystander() {
    for (payload, publishers) in [(REJECTED, 200), (FAILING, 200), (HANGING, 8)] {
        let rig = Rig::new(SINGLE);
        rig.run(async {
            rig.expect_prompt_bystander().await;
            rig.publish(publishers, 1_000, payload);
            for _ in 0..10 {
                wait(2).await;
                rig.expect_prompt_bystander().await;
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn window_full_of_bad_messages_is_read_past() {
    for (setup, publishers, messages, bytes) in [
        (SINGLE, 40, 40, 1_000_000),
        (SINGLE, 300, 300, 100_000),
        (BATCHED, 300, 300, 100_000),
        (SINGLE, 100, 400, 10_000),
    ] {
        let rig = Rig::new(setup);
        rig.publish(publishers, messages, padded(FAILING, bytes));
        let first = rig.shard().append(u64::MAX, GOOD);
        rig.run(async {
            wait(5).await;
            assert!(rig.has_accepted(first), "{publishers} of {bytes} bytes");
            while !rig.shard().held.is_empty() {
                rig.expect_prompt_bystander().await;
                assert!(rig.totals().0 < 600, "{:?}", rig.status.lock());
            }
        })
        .await;
        assert_eq!(rig.totals().1, messages as usize);
    }
}

#[tokio::test(start_paused = true)]
async fn bystanders_overtake_more_bad_client_ids_than_the_window_holds() {
    let rig = Rig::new(SINGLE);
    rig.publish(30_000, 30_000, FAILING);
    let newest = rig.shard().append(u64::MAX, GOOD);
    rig.run(async {
        wait(5).await;
        assert!(rig.has_accepted(newest));
        for round in 1..=2 {
            for publisher in 100_000..100_005 {
                rig.publish_remotely(publisher);
            }
            rig.shard().append(u64::MAX, GOOD);
            rig.publish(30_000, 10, FAILING);
            wait(10).await;
            assert_eq!(rig.totals().0, 1 + 6 * round);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn bystander_overtakes_many_bursts_that_saturate_the_target() {
    const PUBLISHERS: u32 = 100;
    const BURST: u32 = 180;
    // The bursts are interleaved, or follow each other.
    for run_length in [1, BURST] {
        let rig = Rig::new(SINGLE);
        rig.set(Mood::Serial);
        for number in 0..PUBLISHERS * BURST {
            rig.publish_remotely(number / run_length % PUBLISHERS);
        }
        rig.run(async {
            for _ in 0..2 {
                let offset = rig.publish_remotely(PUBLISHERS);
                wait(20).await;
                assert!(rig.has_accepted(offset), "runs of {run_length}");
            }
            rig.set(Mood::Healthy);
            rig.drain_within(600).await;
        })
        .await;
        assert_eq!(rig.totals(), ((PUBLISHERS * BURST) as usize + 2, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn unanswered_requests_under_many_client_ids_leave_room_for_bystanders() {
    let rig = Rig::new(SINGLE);
    rig.run(async {
        rig.expect_prompt_bystander().await;
        rig.publish(200, 200, HANGING);
        wait(8).await;
        rig.expect_prompt_bystander().await;
        wait(8).await;
        let offset = rig.publish_remotely(1_000);
        wait(1).await;
        assert!(rig.has_accepted(offset));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unanswered_requests_from_many_addresses_leave_turns_for_a_split_batch() {
    let rig = Rig::new(BATCHED);
    let good = rig.shard().append(u64::MAX, GOOD);
    rig.publish(1, 1, HANGING);
    rig.run(async {
        // Ends 2 s after their batch has timed out.
        for publisher in 1..=64_u32 {
            sleep(Duration::from_millis(500)).await;
            let address = AddressHash(1 + publisher);
            rig.shard().addresses.insert(publisher.into(), address);
            rig.shard().append(publisher.into(), HANGING);
        }
        assert!(rig.has_accepted(good));
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn batch_of_all_publishers_is_split_although_the_target_blames_itself() {
    for payload in [FORBIDDEN, THROTTLED] {
        for bad in [0, 7] {
            let rig = Rig::new(BATCHED);
            for publisher in 0..20 {
                let first = if publisher == bad { payload } else { GOOD };
                rig.shard().append(publisher, first);
            }
            rig.publish(20, 40, GOOD);
            rig.run(wait(120)).await;
            assert_eq!(rig.totals(), (19 * 3, 0), "{payload} of {bad}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn parked_lanes_outlast_an_outage() {
    for fault in [Fault::Ambiguous, Fault::Overloaded, Fault::Unavailable] {
        let rig = Rig::new(BATCHED);
        rig.set(Mood::Broken(fault));
        rig.publish(100, 200, padded(GOOD, 100_000));
        rig.run(async {
            wait(60).await;
            rig.set(Mood::Healthy);
            rig.drain_within(30).await;
        })
        .await;
        assert_eq!(rig.totals(), (200, 0), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_bad_messages_of_batches_become_dead_letters() {
    let rig = Rig::new(BATCHED);
    for number in 0..3_000 {
        let payload = match number % 202 {
            0 => FAILING,
            101 => REJECTED,
            _ => GOOD,
        };
        rig.shard().append(number % 200, payload);
    }
    rig.run(rig.drain_within(30)).await;
    assert_eq!(rig.totals(), (2_970, 30));
}

#[tokio::test(start_paused = true)]
async fn sink_recovers_although_every_publisher_starts_with_bad_messages() {
    for (payload, publishers) in [(FAILING, 1), (FAILING, 20), (REJECTED, 20)] {
        let rig = Rig::new(SINGLE);
        rig.publish(publishers, 2 * publishers, payload);
        rig.publish(publishers, publishers, GOOD);
        rig.run(rig.drain_within(180)).await;
        assert_eq!(rig.totals(), (publishers as usize, 2 * publishers as usize));
    }
}

#[tokio::test(start_paused = true)]
async fn long_runs_of_rejected_messages_are_passed() {
    let rig = Rig::new(SINGLE);
    rig.publish(10, 400, REJECTED);
    rig.publish(10, 10, GOOD);
    rig.run(rig.drain_within(240)).await;
    assert_eq!(rig.totals(), (10, 400));
}

#[tokio::test(start_paused = true)]
async fn lone_gateway_waits_long_only_for_its_first_bad_message() {
    for setup in [SINGLE, BATCHED] {
        let rig = Rig::new(setup);
        for _ in 0..10 {
            rig.publish(1, 1, FAILING);
            rig.publish(1, 3, GOOD);
        }
        rig.run(rig.drain_within(75)).await;
        assert_eq!(rig.totals(), (30, 10));
    }
}

#[tokio::test(start_paused = true)]
async fn time_that_a_batch_has_hung_does_not_count_towards_a_bypass() {
    let rig = Rig::new(BATCHED);
    rig.publish(1, 1, REJECTED);
    rig.publish(1, 1, GOOD);
    rig.run(async {
        rig.drain_within(5).await;
        let faults = [Fault::Overloaded, Fault::Stalled, Fault::Ambiguous];
        rig.target.lock().next_faults.extend(faults);
        rig.publish(1, 2, GOOD);
        rig.drain_within(15).await;
    })
    .await;
    assert_eq!(rig.totals(), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_few_publishers_wait_while_all_are_rejected() {
    let rig = Rig::new(SINGLE);
    rig.set(Mood::Broken(Fault::Rejected));
    rig.publish(3, 900, GOOD);
    rig.run(wait(60)).await;
    assert_eq!(rig.totals(), (0, 31));
}

#[tokio::test(start_paused = true)]
async fn relocated_worker_believes_rejections_only_after_a_success() {
    let rig = Rig::new(SINGLE);
    let relocation = Relocation {
        from: NodeId::new(1),
        to: NodeId::new(2),
        time: Timestamp::default(),
    };
    let change = CatalogChange::Relocated(ObjectId::new(1), relocation);
    let change = Change::Catalog(Box::new(change));
    rig.host.view.lock().as_mut().unwrap().apply_change(&change);
    rig.set(Mood::Broken(Fault::Rejected));
    rig.publish(20, 20, GOOD);
    rig.run(async {
        wait(60).await;
        assert_eq!(rig.totals(), (0, 0));
        rig.set(Mood::Healthy);
        rig.drain_within(15).await;
        rig.publish(1, 1, REJECTED);
        rig.drain_within(5).await;
    })
    .await;
    assert_eq!(rig.totals(), (20, 1));
}

#[tokio::test(start_paused = true)]
async fn inherited_outage_keeps_its_start_and_blames_no_message() {
    for fault in [Fault::Ambiguous, Fault::Stalled, Fault::Rejected] {
        let rig = Rig::new(SINGLE);
        rig.inherit_outage().await;
        let inherited = rig.status.lock().state;
        rig.set(Mood::Broken(fault));
        rig.publish(20, 60, GOOD);
        rig.run(async {
            wait(40).await;
            assert_eq!(rig.status.lock().state, inherited, "{fault:?}");
            rig.set(Mood::Healthy);
            rig.drain_within(30).await;
        })
        .await;
        assert_eq!(rig.totals(), (60, 0), "{fault:?}");
        assert_eq!(rig.status.lock().state, State::Running, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn bad_message_does_not_prolong_an_inherited_outage_of_a_lone_gateway() {
    for (fault, bad) in [(Fault::Ambiguous, REJECTED), (Fault::Stalled, FAILING)] {
        let rig = Rig::new(SINGLE);
        rig.inherit_outage().await;
        rig.set(Mood::Broken(fault));
        rig.publish(1, 1, bad);
        rig.publish(1, 5, GOOD);
        rig.run(async {
            wait(40).await;
            rig.set(Mood::Healthy);
            rig.drain_within(120).await;
        })
        .await;
        assert_eq!(rig.totals(), (5, 1), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn inherited_outage_continues_the_backoff_of_bypasses() {
    let rig = Rig::new(SINGLE);
    rig.inherit_outage().await;
    rig.publish(1, 2, FAILING);
    rig.publish(1, 1, GOOD);
    rig.run(async {
        // Otherwise, a bypass would be two messages deep after 36 s.
        wait(380).await;
        assert_eq!(rig.totals(), (0, 0));
        rig.drain_within(40).await;
    })
    .await;
    assert_eq!(rig.totals(), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn messages_wait_while_everything_fails() {
    for setup in [SINGLE, BATCHED] {
        for (fault, publishers) in [
            (Fault::Ambiguous, 1),
            (Fault::Ambiguous, 100),
            (Fault::Unavailable, 100),
            (Fault::Overloaded, 100),
            (Fault::Rejected, 100),
        ] {
            let rig = Rig::new(setup);
            rig.run(async {
                rig.expect_prompt_bystander().await;
                rig.set(Mood::Broken(fault));
                rig.publish(publishers, 5 * publishers, GOOD);
                wait(60).await;
                assert!(
                    matches!(rig.status.lock().state, State::Failing(_)),
                    "{fault:?}"
                );
                assert_eq!(rig.status.lock().is_refused, fault == Fault::Rejected);
                assert!(rig.target.lock().requests < 400, "{fault:?}");
                rig.set(Mood::Healthy);
                rig.drain_within(15).await;
            })
            .await;
            // The first rejections are believed.
            let believed = if fault == Fault::Rejected { 7 } else { 0 };
            assert_eq!(rig.totals().1, believed, "{fault:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn closed_partition_gives_up_bad_messages_although_none_succeeds() {
    for (publishers, messages, payload, seconds) in [
        (1, 1, FAILING, 60),
        (1, 3, FAILING, 600),
        (20, 20, FAILING, 600),
        (1, 2, HANGING, 3_600),
    ] {
        let rig = Rig::new(CLOSED);
        rig.publish(publishers, messages, payload);
        rig.run(rig.drain_within(seconds)).await;
        assert_eq!(rig.totals(), (0, messages as usize));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run by .ci/full slow-tests"]
async fn closed_partition_waits_for_the_end_of_an_outage() {
    for (fault, publishers, seconds) in [
        (Fault::Unavailable, 3, 3_600),
        (Fault::Full, 3, 3_600),
        (Fault::Overloaded, 3, 60),
        (Fault::Ambiguous, 500, 600),
    ] {
        let rig = Rig::new(CLOSED);
        rig.set(Mood::Broken(fault));
        rig.publish(publishers, publishers, GOOD);
        rig.run(async {
            wait(seconds).await;
            rig.set(Mood::Healthy);
            rig.drain_within(60).await;
        })
        .await;
        assert_eq!(rig.totals(), (publishers as usize, 0), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lone_bad_message_is_blamed_only_while_another_partition_delivers() {
    for payload in [FAILING, HANGING] {
        let rig = Rig::new(PARTITIONED);
        rig.publish(1, 1, payload);
        rig.run(async {
            wait(40).await;
            assert_eq!(rig.totals(), (0, 0));
            rig.deliver_elsewhere(20).await;
            assert_eq!(rig.totals(), (0, 1));
            assert_eq!(rig.status.lock().state, State::Running);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn target_that_fails_only_one_partition_costs_it_few_messages() {
    for (fault, publishers, messages) in [
        (Fault::Ambiguous, 1, 2),
        (Fault::Ambiguous, 8, 8),
        (Fault::Overloaded, 1, 1),
        (Fault::Unavailable, 1, 1),
    ] {
        let rig = Rig::new(PARTITIONED);
        rig.set(Mood::Broken(fault));
        rig.publish(publishers, messages, GOOD);
        rig.run(rig.deliver_elsewhere(30)).await;
        assert_eq!(rig.totals(), (0, 0), "{fault:?}");
    }

    let rig = Rig::new(PARTITIONED);
    rig.set(Mood::Broken(Fault::Ambiguous));
    rig.run(async {
        for _ in 0..10 {
            rig.publish(1, 1, GOOD);
            rig.deliver_elsewhere(20).await;
        }
    })
    .await;
    assert_eq!(rig.totals(), (0, 8));
}

#[tokio::test(start_paused = true)]
async fn target_that_fails_at_random_makes_no_dead_letters() {
    let rig = Rig::new(SINGLE);
    rig.set(Mood::Flaky);
    rig.publish(200, 2_000, GOOD);
    rig.run(rig.drain_within(200)).await;
    assert_eq!(rig.totals(), (2_000, 0));
}

#[tokio::test(start_paused = true)]
async fn excluded_messages_are_freed_while_the_target_is_down() {
    // With many publishers, none is deferred and the sweep has to find them.
    for (cluster_version, publishers, freed) in [(4, 1, 200), (4, FLOOD, 200), (3, 1, 0)] {
        let rig = Rig::new(Setup {
            cluster_version,
            ..FILTERED
        });
        rig.set(Mood::Broken(Fault::Unavailable));
        rig.publish(publishers, FLOOD, GOOD);
        rig.publish(2, 200, EXCLUDED);
        rig.run(async {
            wait(4).await;
            assert_eq!(rig.shard().acked.len(), freed);
        })
        .await;
        assert_eq!(rig.status.lock().skipped, freed as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn removed_messages_are_neither_sent_nor_retried() {
    for payload in [GOOD, FAILING] {
        let rig = Rig::new(Setup {
            options: &[("max_rate", "1")],
            ..SINGLE
        });
        rig.publish(1, 100, payload);
        rig.run(async {
            wait(3).await;
            rig.shard().held.clear();
            wait(20).await;
        })
        .await;
        assert!(rig.target.lock().requests <= 5);
        assert_eq!(rig.status.lock().state, State::Running);
    }
}

#[tokio::test(start_paused = true)]
async fn message_that_is_removed_in_flight_is_not_sent_again() {
    for publishers in [1, 2] {
        let rig = Rig::new(BATCHED);
        // The worker audits only what it has held since its previous audit.
        rig.target.lock().next_faults = [Fault::Unavailable; 4].into();
        rig.target.lock().next_faults.push_back(Fault::Stalled);
        rig.publish(publishers, 50, GOOD);
        rig.run(async {
            while !rig.target.lock().next_faults.is_empty() {
                sleep(LATENCY).await;
            }
            rig.shard().held.retain(|_, (publisher, _)| *publisher != 0);
            wait(10).await;
        })
        .await;
        assert_eq!(rig.totals(), (50 - 50 / publishers as usize, 0));
    }
}

/// Two users can have the same client ID, and a purge takes the messages of only one.
#[tokio::test(start_paused = true)]
async fn removed_messages_behind_another_senders_are_not_sent() {
    let rig = Rig::new(SINGLE);
    rig.set(Mood::Broken(Fault::Unavailable));
    rig.publish(1, 5, GOOD);
    rig.run(async {
        wait(1).await;
        let purged = rig.publish_remotely(0);
        wait(1).await;
        rig.shard().held.remove(&purged);
        wait(3).await;
        rig.set(Mood::Healthy);
        rig.drain_within(60).await;
        wait(1).await;
    })
    .await;
    assert_eq!(rig.totals(), (5, 0));
}

#[tokio::test(start_paused = true)]
async fn sink_that_drops_messages_keeps_its_backoff_and_the_requested_pause() {
    const PUBLISHERS: u64 = 4;
    for setup in [SINGLE, BATCHED] {
        for (retry_after, max_requests) in [(60, PUBLISHERS), (0, 15 * PUBLISHERS)] {
            let rig = Rig::new(setup);
            rig.set(Mood::Broken(Fault::Overloaded));
            rig.target.lock().retry_after = Duration::from_secs(retry_after);
            rig.run(async {
                for _ in 0..50 {
                    rig.shard().held.clear();
                    rig.publish(PUBLISHERS, 2 * PUBLISHERS, GOOD);
                    wait(1).await;
                }
                let requests = rig.target.lock().requests;
                assert!(requests <= max_requests, "{requests}");
                rig.set(Mood::Healthy);
                rig.drain_within(90).await;
            })
            .await;
            assert_eq!(rig.totals().1, 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn flood_of_dead_letters_needs_few_checkpoints_and_none_of_the_max_rate() {
    let rig = Rig::new(Setup {
        options: &[("max_rate", "1")],
        ..FILTERED
    });
    rig.publish(1, 5_000, UNPARSABLE);
    rig.publish(1, 1, GOOD);
    rig.run(rig.drain_within(1)).await;
    assert_eq!(rig.totals(), (1, 5_000));
    assert!(rig.shard().checkpoints <= 6);
}

/// The lane is deferred, and refilled before a checkpoint has committed its dead letters.
#[tokio::test(start_paused = true)]
async fn invalid_message_that_is_read_again_is_counted_once() {
    const PAIRS: usize = 24;
    let rig = Rig::new(Setup {
        batch_size: 8,
        ..FILTERED
    });
    let large = padded(GOOD, 50_000);
    for _ in 0..PAIRS {
        rig.publish(1, 1, large);
        rig.publish(1, 1, UNPARSABLE);
    }
    rig.run(rig.drain_within(10)).await;
    assert_eq!(rig.totals(), (PAIRS, PAIRS));
    assert!(rig.shard().messages_read > 2 * PAIRS);
    assert_eq!(rig.status.lock().rejected, PAIRS as u64);
}

#[tokio::test(start_paused = true)]
async fn retry_keeps_its_time_when_the_clocks_are_set() {
    let rig = Rig::new(SINGLE);
    let change = Change::ClockOffsetSet(ClockOffset {
        millis: -5_000,
        ..ClockOffset::default()
    });
    rig.run(async {
        rig.set(Mood::Broken(Fault::Unavailable));
        rig.publish(1, 1, GOOD);
        wait(1).await;
        rig.host.view.lock().as_mut().unwrap().apply_change(&change);
        rig.set(Mood::Healthy);
        rig.drain_within(60).await;
        assert_eq!(rig.target.lock().times, BTreeSet::from([0]));
        rig.publish(1, 1, GOOD);
        rig.drain_within(10).await;
        assert_eq!(rig.target.lock().times, BTreeSet::from([0, 5_000]));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rest_of_a_batch_of_version_3_keeps_its_rule_unlike_a_dead_letter() {
    let rig = Rig::new(Setup {
        rule: Some(r#"SELECT * FROM "t" WHERE payload.n < 1"#),
        earlier_rule: Some(RULE),
        ..SINGLE
    });
    let unsent = Pending::new(Timestamp::default(), 0, 0, Timestamp::default());
    let retried = Pending {
        last_failure: Some(Failure::Sink("no".into())),
        ..unsent.clone()
    };
    // Each rule excludes what the other selects.
    let unsent = rig.shard().append_pending(unsent, GOOD);
    let retried = rig.shard().append_pending(retried, EXCLUDED);
    rig.run(wait(10)).await;
    assert!(rig.shard().retries.is_empty());
    assert!(rig.has_accepted(retried));
    assert!(rig.has_accepted(unsent), "it got the new rule");
}

const FOREACH: Setup = Setup {
    rule: Some(r#"FOREACH payload.all DO item FROM "t""#),
    ..SINGLE
};

#[tokio::test(start_paused = true)]
async fn flaky_target_gets_each_output_once_and_in_order() {
    for batch_size in [1, 7] {
        let rig = Rig::new(Setup {
            batch_size,
            ..FOREACH
        });
        rig.run(async {
            rig.set(Mood::Flaky);
            rig.publish(
                5,
                10,
                r#"{"all":[1,2,3,4,5,6,7,8,9,1,2,3,4,5,6,7,8,9,1,2]}"#,
            );
            rig.drain_within(600).await;
            assert_eq!(rig.totals(), (10, 0));
            assert_eq!(rig.target.lock().outputs, 200);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_output_makes_a_dead_letter_after_the_others_are_delivered() {
    for batch_size in [1, 3, 100] {
        let rig = Rig::new(Setup {
            batch_size,
            ..FOREACH
        });
        rig.run(async {
            rig.publish(1, 1, r#"{"all":[1,"bad",3,4,5]}"#);
            rig.publish(2, 4, r#"{"all":[1,2]}"#);
            rig.drain_within(20).await;
            assert_eq!(rig.shard().dead_letters.len(), 1);
            assert_eq!(rig.target.lock().outputs, 12);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_that_cannot_be_encoded_do_not_occupy_the_thread() {
    let rig = Rig::new(FOREACH);
    let payload = format!(r#"{UNENCODABLE}"all":[{}1]}}"#, "1,".repeat(999));
    rig.publish(1, 1, padded(&payload, 100_000));
    let on_unencodable = Arc::clone(&rig.target.lock().on_unencodable);
    rig.run(async {
        on_unencodable.notified().await;
        let in_one_poll = rig.target.lock().unencodable_requests;
        assert!(in_one_poll < 100, "{in_one_poll}");
        rig.drain_within(10).await;
    })
    .await;
    assert_eq!(rig.totals(), (0, 1));
    assert_eq!(rig.target.lock().unencodable_requests, 1_000);
}

#[tokio::test(start_paused = true)]
async fn request_applies_the_rule_to_few_payloads_that_exceed_the_budget() {
    let rule = Some(r#"FOREACH payload.all DO pad('', item) AS text FROM "t""#);
    let rig = Rig::new(Setup { rule, ..BATCHED });
    rig.publish(1, 50, padded(r#"{"all":[1000000000]}"#, 8_000));
    rig.run(async {
        let mut failures = 0;
        while failures < 50 {
            sleep(LATENCY).await;
            let before = std::mem::replace(&mut failures, rig.status.lock().rule_failures);
            assert!(failures - before <= 10, "from {before} to {failures}");
        }
        rig.drain_within(10).await;
    })
    .await;
    assert_eq!(rig.totals(), (0, 50));
}

/// Rules take no time here, so the test counts the messages that arrive with the bystander's.
#[tokio::test(start_paused = true)]
async fn costly_payloads_do_not_hold_up_the_rest_of_their_batch() {
    const MESSAGES: usize = 20;
    const BYSTANDER: u64 = 100;
    let rule = Some(r#"FOREACH payload.all DO pad('', item) <> '' AS is_padded FROM "t""#);
    let costly = padded(r#"{"all":[4000000]}"#, 8_000);
    for client_ids in [1, MESSAGES as u64] {
        let rig = Rig::new(Setup { rule, ..BATCHED });
        rig.publish(client_ids, MESSAGES as u64, costly);
        if client_ids > 1 {
            rig.shard().addresses.insert(BYSTANDER, AddressHash(101));
        }
        let bystander = rig.shard().append(BYSTANDER, array(1));
        rig.run(async {
            for _ in 0..100 {
                sleep(LATENCY / 10).await;
                if rig.has_accepted(bystander) {
                    break;
                }
            }
            assert!(rig.has_accepted(bystander));
            let (accepted, _) = rig.totals();
            assert!(accepted < MESSAGES, "{accepted} under {client_ids} IDs");
            rig.drain_within(10).await;
        })
        .await;
        assert_eq!(rig.totals(), (MESSAGES + 1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn large_message_with_many_outputs_needs_few_requests() {
    let rig = Rig::new(Setup {
        batch_size: 2_000,
        ..FOREACH
    });
    let payload = format!(r#"{{"all":[{}1]}}"#, "1,".repeat(1_999));
    rig.publish(1, 1, padded(&payload, 500_000));
    rig.run(rig.drain_within(60)).await;
    let target = rig.target.lock();
    assert_eq!(target.outputs, 2_000);
    assert!(target.requests < 10, "{}", target.requests);
}

#[tokio::test(start_paused = true)]
async fn request_is_divided_if_its_outputs_are_much_larger_than_its_messages() {
    let rig = Rig::new(Setup {
        batch_size: 2_000,
        rule: Some(r#"SELECT pad('x', 16384) AS text FROM "t""#),
        ..SINGLE
    });
    rig.publish(1, 4_000, GOOD);
    rig.run(rig.drain_within(20)).await;
    assert_eq!(rig.totals(), (4_000, 0));
    // That is 8 MiB.
    let largest = rig.target.lock().largest_request;
    assert!((500..=512).contains(&largest), "{largest}");
}

#[tokio::test(start_paused = true)]
async fn outputs_without_room_are_sent_later_and_in_order() {
    for (rule, outputs) in [(None, 20), (Some(r#"FOREACH payload.all FROM "t""#), 60)] {
        let rig = Rig::new(Setup { rule, ..BATCHED });
        rig.publish(4, 20, BULKY);
        rig.run(rig.drain_within(30)).await;
        assert_eq!(rig.totals(), (20, 0));
        assert_eq!(rig.target.lock().outputs, outputs);
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_that_end_their_requests_do_not_hold_up_the_rest_of_their_batch() {
    for (rule, outputs) in [(None, 41), (Some(r#"FOREACH payload.all FROM "t""#), 121)] {
        let rig = Rig::new(Setup { rule, ..BATCHED });
        rig.publish(2, 40, OPEN);
        let bystander = rig.shard().append(2, r#"{"n":1,"all":[1]}"#);
        rig.run(async {
            wait(2).await;
            assert!(rig.has_accepted(bystander));
            rig.drain_within(60).await;
        })
        .await;
        assert_eq!(rig.totals(), (41, 0));
        assert_eq!(rig.target.lock().outputs, outputs);
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_and_failures_of_the_rule_are_counted() {
    let rig = Rig::new(FOREACH);
    rig.publish(1, 2, r#"{"all":[1,2,3]}"#);
    rig.publish(1, 1, UNPARSABLE);
    rig.publish(1, 1, r#"{"all":1}"#);
    rig.run(rig.drain_within(10)).await;
    let status = rig.status.lock();
    assert_eq!(status.delivered, 2);
    assert_eq!(status.outputs, 6);
    assert_eq!(status.rule_failures, 2);
    assert_eq!(status.decode_failures, 1);
}

#[tokio::test(start_paused = true)]
async fn pause_for_one_sender_under_many_client_ids_delays_no_bystander() {
    let rig = Rig::new(SINGLE);
    rig.target.lock().retry_after = Duration::from_secs(60);
    rig.target.lock().forbids_pacing = true;
    let throttle = |publishers: std::ops::Range<u64>| {
        for publisher in publishers {
            rig.shard().append(publisher, THROTTLED);
        }
    };
    rig.run(async {
        throttle(0..100);
        wait(20).await;
        let requests = rig.target.lock().requests;
        assert!(requests < 20, "{requests}");

        let offset = rig.publish_remotely(1_000);
        throttle(200..300);
        wait(2).await;
        assert!(rig.has_accepted(offset));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn pause_for_many_senders_applies_to_the_whole_sink() {
    let rig = Rig::new(SINGLE);
    rig.set(Mood::Broken(Fault::Overloaded));
    rig.target.lock().retry_after = Duration::from_secs(60);
    for publisher in 0..100 {
        rig.publish_remotely(publisher);
    }
    rig.run(wait(50)).await;
    let requests = rig.target.lock().requests;
    assert!(requests < 20, "{requests}");
}

/// A payload for which [`FOREACH`] has this many outputs.
fn array(elements: usize) -> &'static str {
    format!(r#"{{"all":[{}1]}}"#, "1,".repeat(elements - 1)).leak()
}

#[tokio::test(start_paused = true)]
async fn long_array_shares_the_max_rate_with_other_publishers() {
    let rig = Rig::new(Setup {
        batch_size: 500,
        options: &[("max_rate", "100")],
        ..FOREACH
    });
    rig.publish(1, 1, array(1_000));
    rig.run(async {
        wait(2).await;
        let bystander = rig.shard().append(1, array(1));
        wait(2).await;
        assert!(rig.has_accepted(bystander));
        let outputs = rig.target.lock().outputs;
        assert!(outputs <= 450, "{outputs}");
        rig.drain_within(20).await;
    })
    .await;
    assert_eq!(rig.target.lock().outputs, 1_001);
}

#[tokio::test(start_paused = true)]
async fn short_message_passes_the_long_arrays_of_its_batch_at_the_max_rate() {
    // With the smaller size, the bystander is not in the first request.
    for batch_size in [12, 500] {
        let rig = Rig::new(Setup {
            batch_size,
            options: &[("max_rate", "100")],
            ..FOREACH
        });
        rig.publish(20, 20, array(50));
        let bystander = rig.shard().append(20, array(1));
        rig.run(async {
            wait(1).await;
            assert!(rig.has_accepted(bystander), "batches of {batch_size}");
            rig.drain_within(20).await;
        })
        .await;
        assert_eq!(rig.target.lock().outputs, 1_001);
    }
}

#[tokio::test(start_paused = true)]
async fn long_array_does_not_hold_up_the_rest_of_its_batch() {
    let rig = Rig::new(Setup {
        batch_size: 20,
        ..FOREACH
    });
    rig.publish(1, 1, array(1_000));
    let bystander = rig.shard().append(1, array(1));
    rig.run(async {
        wait(2).await;
        assert!(rig.has_accepted(bystander));
        rig.drain_within(20).await;
    })
    .await;
    assert_eq!(rig.target.lock().outputs, 1_001);
}

#[tokio::test(start_paused = true)]
async fn long_array_that_is_removed_is_not_sent_to_its_end() {
    let rig = Rig::new(FOREACH);
    let removed = rig.shard().append(0, array(1_000));
    rig.run(async {
        wait(3).await;
        rig.shard().held.remove(&removed);
        let next = rig.shard().append(0, array(1));
        wait(4).await;
        assert!(rig.has_accepted(next));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rejected_outputs_of_a_long_array_are_sent_once() {
    let rig = Rig::new(FOREACH);
    let rejected = r#""bad","#.repeat(40);
    let payload = format!(r#"{{"all":[1,{rejected}{}1]}}"#, "1,".repeat(18));
    rig.publish(1, 1, payload.leak());
    rig.run(rig.drain_within(20)).await;
    assert_eq!(rig.shard().dead_letters.len(), 1);
    let target = rig.target.lock();
    assert_eq!((target.outputs, target.requests), (20, 60));
}

#[tokio::test(start_paused = true)]
async fn next_worker_continues_a_long_array_unless_the_rule_has_changed() {
    let mut rig = Rig::new(FOREACH);
    rig.publish(1, 1, array(100));
    rig.run(wait(2)).await;
    rig.run(wait(2)).await;
    rig.run(rig.drain_within(20)).await;
    assert_eq!(rig.target.lock().outputs, 100);

    rig.publish(1, 1, array(100));
    rig.run(wait(2)).await;
    rig.setup.rule = Some(r#"FOREACH payload.all DO item AS n FROM "t""#);
    rig.target.lock().newest.clear();
    rig.target.lock().outputs = 0;
    rig.run(rig.drain_within(25)).await;
    assert_eq!(rig.target.lock().outputs, 100);
}

#[tokio::test(start_paused = true)]
async fn turn_without_a_delivery_does_not_put_off_the_verdict() {
    let rig = Rig::new(Setup {
        options: &[
            ("max_rate", "4"),
            ("max_backoff", "500ms"),
            ("max_attempts", "2"),
        ],
        ..FOREACH
    });
    rig.shard()
        .append(0, r#"{"all":["unencodable","failing"]}"#);
    rig.run(async {
        for _ in 0..30 {
            rig.shard().append(1, array(1));
            wait(1).await;
        }
    })
    .await;
    assert_eq!(rig.shard().dead_letters.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn refusal_counts_although_another_publisher_ends_the_turn() {
    let rig = Rig::new(Setup {
        batch_size: 20,
        ..FOREACH
    });
    // The first chunk has only this message's outputs.
    rig.shard().append(0, array(20));
    rig.shard().append(1, array(400));
    rig.target.lock().next_faults.push_back(Fault::Full);
    rig.run(rig.drain_within(20)).await;
    assert_eq!(rig.status.lock().failures, 1);
    assert_eq!(rig.target.lock().outputs, 420);
}

/// A payload of 500 elements, with `item` at this index.
fn array_with(item: &str, index: usize) -> &'static str {
    let before = "1,".repeat(index);
    let after = ",1".repeat(499 - index);
    format!(r#"{{"all":[{before}"{item}"{after}]}}"#).leak()
}

#[tokio::test(start_paused = true)]
async fn rejected_output_costs_no_other_in_the_last_message_of_a_request() {
    let rig = Rig::new(Setup {
        batch_size: 100,
        ..FOREACH
    });
    rig.publish(1, 1, array(100));
    rig.publish(1, 1, array_with("bad", 10));
    rig.run(rig.drain_within(60)).await;
    assert_eq!(rig.shard().dead_letters.len(), 1);
    assert_eq!(rig.target.lock().outputs, 599);
}

#[tokio::test(start_paused = true)]
async fn failing_output_withholds_no_earlier_one() {
    const BYSTANDERS: usize = 90;
    let rig = Rig::new(Setup {
        batch_size: 100,
        options: &[("max_backoff", "500ms")],
        ..FOREACH
    });
    rig.publish(1, 1, array_with("failing", 99));
    rig.run(async {
        for _ in 0..BYSTANDERS {
            wait(1).await;
            rig.shard().append(1, array(1));
        }
        rig.drain_within(10).await;
    })
    .await;
    assert_eq!(rig.shard().dead_letters.len(), 1);
    assert_eq!(rig.target.lock().outputs, 99 + BYSTANDERS);
}

#[tokio::test(start_paused = true)]
async fn next_worker_restarts_a_long_array_only_if_its_outputs_change() {
    let mut rig = Rig::new(FOREACH);
    rig.publish(1, 1, array(100));
    rig.run(wait(2)).await;
    rig.setup.options = &[("password", "new"), ("timeout", "5s"), ("max_rate", "50")];
    rig.run(rig.drain_within(25)).await;
    assert_eq!(rig.target.lock().outputs, 100);

    rig.setup.options = &[("table", "old")];
    rig.publish(1, 1, array(100));
    rig.run(wait(2)).await;
    rig.setup.options = &[("table", "new")];
    rig.target.lock().newest.clear();
    rig.target.lock().outputs = 0;
    rig.run(rig.drain_within(25)).await;
    assert_eq!(rig.target.lock().outputs, 100);
}

#[tokio::test(start_paused = true)]
async fn concurrent_arrays_obey_the_max_rate_in_every_second() {
    for batch_size in [1, 100] {
        let rig = Rig::new(Setup {
            batch_size,
            options: &[("max_rate", "40")],
            ..FOREACH
        });
        rig.publish(20, 20, array(40));
        rig.run(async {
            let mut before = 0;
            for _ in 0..30 {
                wait(1).await;
                let outputs = rig.target.lock().outputs;
                // The latency varies by a tenth of a second, and a chunk has up to ten outputs.
                assert!(outputs - before <= 55, "{before} to {outputs}");
                before = outputs;
            }
        })
        .await;
        assert_eq!(rig.target.lock().outputs, 800);
    }
}
