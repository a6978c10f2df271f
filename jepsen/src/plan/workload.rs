//! Workloads. Each is a function that adds client scripts designed to exercise one area of the
//! broker, and is listed in `WORKLOADS`. The harness checks all of the cluster's guarantees
//! whichever workload runs.
//!
//! The order in which a workload draws random numbers determines the plan that a seed generates.

use clap::builder::{PossibleValue, PossibleValuesParser};
use quorate_checkers::history::Access;
use quorate_checkers::objects::Object;
use quorate_checkers::rng::Rng;

use super::builder::ScriptBuilder;
use super::script::{Op, Script, Step, Subscription};
use super::settings::Settings;

struct Workload {
    name: &'static str,
    help: &'static str,
    generate: fn(&mut ScriptBuilder<'_>),
}

const STREAM: &str = "stream";
const QUEUE: &str = "queue";
const SINK: &str = "sink";

const WORKLOADS: &[Workload] = &[
    Workload {
        name: "subscribe",
        help: "clients subscribe and unsubscribe while others publish",
        generate: subscribe,
    },
    Workload {
        name: "qos",
        help: "messages at every QoS, to clean and persistent sessions",
        generate: qos,
    },
    Workload {
        name: "session",
        help: "persistent sessions whose clients go offline or move between nodes",
        generate: session,
    },
    Workload {
        name: "order",
        help: "bursts of messages to a few topics",
        generate: order,
    },
    Workload {
        name: "owner",
        help: "session takeovers that leave the old connection open",
        generate: owner,
    },
    Workload {
        name: "register",
        help: "writes and reads of retained messages on all nodes",
        generate: register,
    },
    Workload {
        name: "retained",
        help: "concurrent retained publishes to the same topics",
        generate: retained,
    },
    Workload {
        name: "shared",
        help: "shared subscriptions",
        generate: shared,
    },
    Workload {
        name: "will",
        help: "clients with wills disconnect, gracefully or abruptly",
        generate: will,
    },
    Workload {
        name: "prefix",
        help: "subscription churn that constantly changes the replicated state",
        generate: prefix,
    },
    Workload {
        name: "ghost",
        help: "clients with several subscriptions repeatedly disconnect and reconnect",
        generate: ghost,
    },
    Workload {
        name: STREAM,
        help: "readers replay, follow and resume streams",
        generate: stream,
    },
    Workload {
        name: QUEUE,
        help: "workers of queues come and go, and fail some messages; delayed messages",
        generate: queue,
    },
    Workload {
        name: SINK,
        help: "sinks post single messages and batches to an unreliable webhook",
        generate: sink,
    },
];

/// Never part of `mixed`, because users and rules change how nodes treat all clients.
const REVOCATION: &Workload = &Workload {
    name: "revocation",
    help: "rights are granted and revoked while their users publish and subscribe",
    generate: revocation,
};

/// Never combined with other workloads, because of its size.
const FLEET: &Workload = &Workload {
    name: "fleet",
    help: "thousands of persistent sessions (--fleet-size) with a topic each",
    generate: fleet,
};

/// Never combined with other workloads, because it lowers the limit of the message log.
const BACKLOG: &Workload = &Workload {
    name: "backlog",
    help: "offline subscribers are sent more than the message log can hold",
    generate: backlog,
};

/// With fewer clients, shared subscriptions would have a single member and publishers would not
/// contend for topics.
const MIN_CLIENTS_PER_WORKLOAD: u32 = 6;

const ALWAYS_IN_MIXED: &str = "qos";
/// The `--workload` values that combine several workloads.
pub(crate) const MIXED: &str = "mixed";
pub(crate) const ALL: &str = "all";

/// The parser for `--workload`, with help for each value.
pub(crate) fn value_parser() -> PossibleValuesParser {
    let names = WORKLOADS
        .iter()
        .chain([REVOCATION, FLEET, BACKLOG])
        .map(|workload| (workload.name, workload.help));
    let combinations = [
        (MIXED, "qos and two other workloads chosen by the seed"),
        (ALL, "all workloads except fleet and backlog at once"),
    ];
    let values = names.chain(combinations);
    let values = values.map(|(name, help)| PossibleValue::new(name).help(help));
    values.collect::<Vec<_>>().into()
}

fn select(settings: &Settings) -> Vec<&'static Workload> {
    let is_named = |workload: &&Workload, name: &str| workload.name == name;
    match settings.workload.as_str() {
        ALL => WORKLOADS.iter().chain([REVOCATION]).collect(),
        MIXED => {
            // Always include `qos`, because message delivery is the most basic guarantee.
            let (required, mut others): (Vec<&Workload>, Vec<&Workload>) = WORKLOADS
                .iter()
                .partition(|workload| is_named(workload, ALWAYS_IN_MIXED));
            // The label (3) separates this random stream from the others derived from the seed.
            Rng::derive(settings.seed, &[3]).shuffle(&mut others);
            required.into_iter().chain(others).take(3).collect()
        }
        name => WORKLOADS
            .iter()
            .chain([REVOCATION, FLEET, BACKLOG])
            .filter(|workload| is_named(workload, name))
            .collect(),
    }
}

/// The workload's name, followed by its components if it combines several.
pub(crate) fn describe(settings: &Settings) -> String {
    let selected: Vec<&str> = select(settings)
        .iter()
        .map(|workload| workload.name)
        .collect();
    match selected[..] {
        [only] => only.to_owned(),
        _ if settings.workload == ALL => ALL.to_owned(),
        _ => format!("{} ({})", settings.workload, selected.join(", ")),
    }
}

/// How long the clients take to connect at the start of the load. Faults begin only afterwards.
pub(crate) fn ramp_up_ms(settings: &Settings) -> u64 {
    if settings.workload == FLEET.name {
        // At most half of what exceeds the shortest load.
        u64::from(settings.fleet_size).min(settings.time.saturating_sub(5) * 500)
    } else {
        0
    }
}

/// The value of `sessions.max_log_bytes`, if the workload is meant to fill the message log.
pub(crate) fn log_limit(settings: &Settings) -> Option<u64> {
    (settings.workload == BACKLOG.name).then_some(BACKLOG_LOG_BYTES)
}

/// The streams, queues and sinks that must exist before the load.
pub(crate) fn objects(settings: &Settings) -> Vec<Object> {
    let mut objects = Vec::new();
    for workload in select(settings) {
        match workload.name {
            STREAM => objects.extend(Object::streams()),
            QUEUE => objects.extend(Object::queues()),
            SINK => objects.extend(Object::sinks()),
            _ => {}
        }
    }
    objects
}

/// Generates the scripts of the selected workloads, which share the clients and the rate equally.
pub(crate) fn generate(builder: &mut ScriptBuilder<'_>) {
    let selected = select(builder.settings);
    let count = selected.len() as u32;
    builder.clients = (builder.clients / count).max(MIN_CLIENTS_PER_WORKLOAD);
    builder.rate = (builder.rate / count).max(1);
    for workload in selected {
        (workload.generate)(builder);
    }
    add_ticker(builder);
}

/// Adds a client that changes the replicated state about once a second. Without it, a slow disk or
/// a skewed clock could go unnoticed under workloads that write nothing.
fn add_ticker(builder: &mut ScriptBuilder<'_>) {
    builder.add_client("ticker");
    let mut is_subscribed = false;
    builder.add_steps(1.0, |_| {
        let filter = "tick".to_owned();
        is_subscribed = !is_subscribed;
        if is_subscribed {
            Op::Subscribe(Subscription { filter, qos: 0 })
        } else {
            Op::Unsubscribe { filter }
        }
    });
}

/// Tests that a subscription is effective on every node once its SUBACK has been sent.
fn subscribe(builder: &mut ScriptBuilder<'_>) {
    let random_topic = |rng: &mut Rng| format!("sub/{}", rng.below(8));
    let publishers = builder.client_share(40, 1);
    let rate = f64::from(builder.rate) * 0.8 / f64::from(publishers);
    for _ in 0..publishers {
        builder.add_client("pub");
        builder.add_steps(rate, |rng| Op::Publish {
            topic: random_topic(rng),
            qos: rng.below(2) as u8,
            retain: false,
        });
    }
    let subscribers = builder.client_share(60, 1);
    let rate = f64::from(builder.rate) * 0.2 / f64::from(subscribers);
    for _ in 0..subscribers {
        builder.add_client("sub");
        let mut current_filter = None;
        builder.add_steps(rate, |rng| match current_filter.take() {
            Some(filter) => Op::Unsubscribe { filter },
            None => {
                let filter = random_topic(rng);
                current_filter = Some(filter.clone());
                Op::Subscribe(Subscription { filter, qos: 1 })
            }
        });
    }
}

/// Tests that acknowledged messages arrive and that QoS 2 messages arrive exactly once.
fn qos(builder: &mut ScriptBuilder<'_>) {
    let publishers = builder.client_share(50, 1);
    for index in 0..publishers {
        let is_persistent = index % 3 == 2;
        builder.add_client("pub").is_persistent = is_persistent;
        builder.add_steps(builder.rate_share(publishers), |rng| Op::Publish {
            topic: format!("qos/{}", rng.below(4)),
            qos: rng.below(3) as u8,
            retain: false,
        });
        if is_persistent {
            builder.add_steps(0.2, |rng| Op::Disconnect {
                graceful: false,
                offline_ms: rng.below(500),
                next_replicant: None,
            });
        }
    }
    for index in 0..builder.client_share(50, 1) {
        let is_persistent = index % 2 == 1;
        let qos = builder.rng.between(1, 2) as u8;
        let subscriber = builder.add_client("sub").subscribe("qos/#", qos);
        subscriber.is_persistent = is_persistent;
        if is_persistent {
            builder.add_steps(0.15, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.below(2_000),
                next_replicant: None,
            });
        }
    }
}

/// Tests that a persistent session resumes on any node without losing messages.
fn session(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.serving_nodes());
    let publishers = builder.client_share(40, 2);
    for index in 0..publishers {
        let is_persistent = index % 2 == 1;
        builder.add_client("pub").is_persistent = is_persistent;
        builder.add_steps(builder.rate_share(publishers), |rng| Op::Publish {
            topic: format!("session/{}", rng.below(4)),
            qos: rng.between(1, 2) as u8,
            retain: false,
        });
        if is_persistent {
            builder.add_steps(0.1, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.below(500),
                next_replicant: Some(rng.below(replicants) as u32),
            });
        }
    }
    for index in 0..builder.client_share(60, 3) {
        let qos = builder.rng.between(1, 2) as u8;
        let subscriber = builder.add_client("sub").subscribe("session/#", qos);
        subscriber.is_persistent = true;
        match index % 3 {
            // Stays offline for several seconds at a time.
            0 => builder.add_steps(0.08, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.between(1_000, 8_000),
                next_replicant: Some(rng.below(replicants) as u32),
            }),
            // Roams between nodes without disconnecting, like a mobile client.
            1 => builder.add_steps(0.4, |rng| Op::Takeover {
                replicant: rng.below(replicants) as u32,
            }),
            // Drops its connection abruptly and reconnects quickly.
            _ => builder.add_steps(0.2, |rng| Op::Disconnect {
                graceful: false,
                offline_ms: rng.below(300),
                next_replicant: Some(rng.below(replicants) as u32),
            }),
        }
    }
}

/// Tests that subscribers receive each publisher's messages in order, even in bursts.
fn order(builder: &mut ScriptBuilder<'_>) {
    let publishers = builder.client_share(30, 1);
    for index in 0..publishers {
        builder.add_client("pub");
        builder.add_bursts(builder.rate_share(publishers), 5, |rng| Op::Publish {
            topic: format!("order/{}", index % 2),
            qos: *rng.pick(&[0, 1, 1, 2]),
            retain: false,
        });
    }
    for _ in 0..builder.client_share(70, 1) {
        let filter = *builder.rng.pick(&["order/#", "order/+", "order/0"]);
        builder.add_client("sub").subscribe(filter, 2);
    }
}

/// Tests that after a takeover only a client's newest connection is served.
fn owner(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.serving_nodes());
    let clients = builder.client_share(100, 1);
    for _ in 0..clients {
        // Only the driver for persistent sessions can keep the old connection open.
        let client = builder.add_client("client").subscribe("owner/0", 1);
        client.is_persistent = true;
        builder.add_steps(builder.rate_share(clients), |rng| Op::Publish {
            topic: format!("owner/{}", rng.below(4)),
            qos: 1,
            retain: false,
        });
        builder.add_steps(0.4, |rng| Op::Takeover {
            replicant: rng.below(replicants) as u32,
        });
    }
}

/// Treats each retained topic as a register that is written by publishing and read by subscribing.
/// Tests that reads and writes are linearizable across nodes.
fn register(builder: &mut ScriptBuilder<'_>) {
    // Spreads the writes out, because a read that overlaps a write to its topic proves little.
    const TOPIC_COUNT: u64 = 20;
    let writers = builder.client_share(30, 2);
    let rate = f64::from(builder.rate) * 0.15 / f64::from(writers);
    for _ in 0..writers {
        builder.add_client("writer");
        builder.add_steps(rate, |rng| Op::Publish {
            topic: format!("register/{}", rng.below(TOPIC_COUNT)),
            qos: 1,
            retain: true,
        });
    }
    let readers = builder.client_share(70, 1);
    for reader in 0..u64::from(readers) {
        builder.add_client("reader");
        // Read the topics round-robin: a client cannot read a topic again until its previous read
        // completes.
        let mut topic_index = reader;
        builder.add_steps(f64::from(builder.rate) * 0.85 / f64::from(readers), |_| {
            topic_index += 1;
            Op::ReadRetained {
                topic: format!("register/{}", topic_index % TOPIC_COUNT),
            }
        });
    }
}

/// Tests that all nodes converge on the same retained messages after concurrent writes.
fn retained(builder: &mut ScriptBuilder<'_>) {
    let writers = builder.client_share(80, 1);
    for _ in 0..writers {
        builder.add_client("writer");
        builder.add_steps(builder.rate_share(writers), |rng| Op::Publish {
            topic: format!("retained/{}", rng.below(20)),
            qos: rng.below(3) as u8,
            retain: true,
        });
    }
    for _ in 0..builder.client_share(20, 1) {
        builder.add_client("sub").subscribe("retained/#", 1);
    }
}

/// Tests that each message reaches exactly one member of each of two shared subscription groups,
/// one with persistent and one with clean sessions.
fn shared(builder: &mut ScriptBuilder<'_>) {
    let publishers = builder.client_share(40, 1);
    for _ in 0..publishers {
        builder.add_client("pub");
        builder.add_steps(builder.rate_share(publishers), |rng| Op::Publish {
            topic: format!("shared/{}", rng.below(4)),
            qos: rng.between(1, 2) as u8,
            retain: false,
        });
    }
    let replicants = u64::from(builder.settings.serving_nodes());
    for index in 0..builder.client_share(60, 2) {
        let is_persistent = index % 3 > 0;
        let group = if is_persistent { "blue" } else { "red" };
        builder
            .add_client("worker")
            .subscribe(format!("$share/{group}/shared/#"), 2)
            .is_persistent = is_persistent;
        if index % 3 == 1 {
            builder.add_steps(0.1, |rng| Op::Disconnect {
                graceful: rng.percent(50),
                offline_ms: rng.below(3_000),
                next_replicant: Some(rng.below(replicants) as u32),
            });
        }
    }
}

/// Tests that a will is published exactly once after an abrupt disconnect and never after a
/// graceful one. Every node has both kinds of client, so that any node that fails holds a will and
/// a subscriber on another node sees it.
fn will(builder: &mut ScriptBuilder<'_>) {
    let nodes = builder.settings.serving_nodes();
    let devices = builder.client_share(70, nodes);
    for index in 0..devices {
        let device = builder.add_client("device");
        device.has_will = true;
        device.replicant = index % nodes;
        let disconnect_rate = builder.rate_share(devices).min(0.5);
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(40),
            offline_ms: rng.below(1_000),
            next_replicant: None,
        });
    }
    for index in 0..builder.client_share(30, nodes) {
        builder.add_client("sub").subscribe("will/#", 1).replicant = index % nodes;
    }
}

/// Changes the replicated state constantly. Tests that nodes that have applied the same prefix of
/// the Raft log have the same state.
fn prefix(builder: &mut ScriptBuilder<'_>) {
    let clients = builder.client_share(100, 1);
    for _ in 0..clients {
        builder.add_client("sub");
        let mut subscribed = Vec::<String>::new();
        builder.add_steps(builder.rate_share(clients), |rng| {
            if subscribed.len() > 20 || !subscribed.is_empty() && rng.percent(40) {
                let filter = subscribed.remove(rng.below(subscribed.len() as u64) as usize);
                return Op::Unsubscribe { filter };
            }
            let filter = format!("prefix/{}/{}", rng.below(50), *rng.pick(&["+", "#", "a"]));
            subscribed.retain(|existing| *existing != filter);
            subscribed.push(filter.clone());
            Op::Subscribe(Subscription { filter, qos: 0 })
        });
    }
}

/// Tries to leave stale ("ghost") clients and routes in the cluster state, which the property
/// `no stale entries` looks for.
fn ghost(builder: &mut ScriptBuilder<'_>) {
    let replicants = u64::from(builder.settings.serving_nodes());
    let clients = builder.client_share(100, 2);
    for index in 0..clients {
        let script = builder.add_client("client");
        for filter_index in 0..5 {
            script.subscribe(format!("ghost/{index}/{filter_index}"), 1);
        }
        let disconnect_rate = builder.rate_share(clients).min(0.5);
        builder.add_steps(disconnect_rate, |rng| Op::Disconnect {
            graceful: rng.percent(50),
            offline_ms: rng.below(1_500),
            next_replicant: Some(rng.below(replicants) as u32),
        });
    }
}

/// Makes the objects drop or consume more than they keep.
const OBJECT_PADDING: u32 = 1_000;
/// Each failed attempt holds up a publisher of an ordered queue, which limits its throughput.
const MAX_ORDERED_RATE: f64 = 10.0;
/// How often a clean reader replays its stream in a run. A fixed rate would make the size of the
/// history quadratic in the duration.
const REPLAYS: f64 = 5.0;

/// Tests that all readers see the same messages at the same offsets, without gaps.
fn stream(builder: &mut ScriptBuilder<'_>) {
    let rate = f64::from(builder.rate);
    add_object_publishers(builder, "events", rate * 0.7, 0);
    add_object_publishers(builder, "recent", rate * 0.3, OBJECT_PADDING);
    let replay_rate = REPLAYS / builder.settings.time as f64;
    for (filter, is_persistent, reconnect_rate) in [
        ("$stream/events@earliest", true, 0.3),
        ("$stream/events@0/+/0", false, replay_rate),
        ("$stream/events@latest", false, 0.3),
        ("$stream/recent@earliest", true, 0.2),
    ] {
        builder
            .add_client("reader")
            .subscribe(filter, 1)
            .is_persistent = is_persistent;
        add_reconnects(builder, reconnect_rate, 2_000);
    }
    let nodes = u64::from(builder.settings.serving_nodes());
    builder
        .add_client("reader")
        .subscribe("$stream/events/events/1", 1)
        .is_persistent = true;
    builder.add_steps(0.3, |rng| Op::Takeover {
        replicant: rng.below(nodes) as u32,
    });
    // These show what the stream holds after the faults, on each node.
    let end_ms = builder.settings.time * 1_000;
    for node in 0..builder.settings.serving_nodes() {
        let reader = builder
            .add_client("replay")
            .subscribe("$stream/events@earliest", (node % 2) as u8);
        reader.replicant = node;
        stay_offline(reader, end_ms);
    }
}

/// Tests that queues deliver each message until it is acknowledged or a dead letter, and that
/// delayed messages are published when they are due.
fn queue(builder: &mut ScriptBuilder<'_>) {
    let rate = f64::from(builder.rate);
    add_object_publishers(builder, "tasks", rate * 0.6, OBJECT_PADDING);
    add_object_publishers(builder, "steps", MAX_ORDERED_RATE.min(rate * 0.3), 0);
    add_object_publishers(builder, "$delayed/2/due", rate * 0.1, 0);
    builder
        .add_client("sub")
        .subscribe("due/#", 1)
        .is_persistent = true;
    for filter in ["$queue/tasks/#", "$queue/steps"] {
        for index in 0..builder.client_share(20, 2) {
            builder
                .add_client("worker")
                .subscribe(filter, 1)
                .is_persistent = index % 2 == 1;
            // A reconnect also frees the send quota that ignored messages use up.
            add_reconnects(builder, 0.15, 3_000);
        }
    }
}

/// Tests that sinks send each message, in order, until it is accepted or a dead letter.
fn sink(builder: &mut ScriptBuilder<'_>) {
    let rate = f64::from(builder.rate);
    // No padding: the webhook receiver reads only text payloads.
    add_object_publishers(builder, "hooks", rate * 0.3, 0);
    add_object_publishers(builder, "batches", rate * 0.7, 0);
}

/// Adds one with a clean session, and one that reconnects and retransmits. They share `rate`.
fn add_object_publishers(builder: &mut ScriptBuilder<'_>, prefix: &str, rate: f64, padding: u32) {
    for is_persistent in [false, true] {
        let publisher = builder.add_client("pub");
        publisher.is_persistent = is_persistent;
        publisher.padding = padding;
        builder.add_steps(rate / 2.0, |rng| Op::Publish {
            topic: format!("{prefix}/{}", rng.below(2)),
            qos: rng.below(3) as u8,
            retain: false,
        });
        if is_persistent {
            add_reconnects(builder, 0.2, 500);
        }
    }
}

/// Makes the most recently added client go offline, and return on any node.
fn add_reconnects(builder: &mut ScriptBuilder<'_>, per_second: f64, max_offline_ms: u64) {
    let nodes = u64::from(builder.settings.serving_nodes());
    builder.add_steps(per_second, |rng| Op::Disconnect {
        graceful: rng.percent(50),
        offline_ms: rng.below(max_offline_ms),
        next_replicant: Some(rng.below(nodes) as u32),
    });
}

/// Tests that thousands of persistent sessions fail over without loss. Each device subscribes to
/// its own topic and publishes, at least once, to that of the next device. The size of the history
/// therefore depends on the rate and the number of devices, but not on their product.
fn fleet(builder: &mut ScriptBuilder<'_>) {
    let settings = builder.settings;
    let devices = u64::from(settings.fleet_size);
    let ramp_up_ms = ramp_up_ms(settings);
    let first_ms = ramp_up_ms + 1_000;
    let end_ms = settings.time * 1_000;
    let interval_ms = (devices * 1_000 / u64::from(builder.rate)).clamp(1, end_ms - first_ms);
    builder
        .add_client("backend")
        .subscribe("fleet/+", 1)
        .is_persistent = true;
    for index in 0..devices {
        let phase_ms = builder.rng.below(interval_ms);
        let op = Op::Publish {
            topic: format!("fleet/{}", (index + 1) % devices),
            qos: *builder.rng.pick(&[1, 1, 1, 2]),
            retain: false,
        };
        let device = builder.add_client("device");
        device.subscribe(format!("fleet/{index}"), 2).is_persistent = true;
        device.start_ms = index * ramp_up_ms / devices;
        // Like real devices, these rarely ping, and wait out the queue of a mass reconnect.
        device.keep_alive_s = 60;
        device.connect_timeout_ms = 30_000;
        for at_ms in (first_ms + phase_ms..end_ms).step_by(interval_ms as usize) {
            let op = op.clone();
            device.steps.push(Step { at_ms, op });
        }
    }
}

/// The lowest limit that the configuration allows.
const BACKLOG_LOG_BYTES: u64 = 64_000_000;
/// The flood amounts to 3 MB/s, which is about three times the limit in a minute.
const FLOOD_PUBLISHERS: u32 = 3;
const FLOOD_RATE: f64 = 32.0;
const FLOOD_PADDING: u32 = 32_000;
/// Leaves a client time to subscribe before it goes offline.
const OFFLINE_FROM_MS: u64 = 2_000;

/// Tests that a full message log drops only the oldest messages of its largest holders. One or two
/// *hogs* stay offline and are flooded, next to the clients of `session` and `shared`. A session
/// and a group stay offline with small backlogs, which include the oldest messages of the log.
fn backlog(builder: &mut ScriptBuilder<'_>) {
    builder.clients = (builder.clients / 2).max(MIN_CLIENTS_PER_WORKLOAD);
    builder.rate = (builder.rate / 4).max(1);
    session(builder);
    shared(builder);
    for filter in ["session/0", "$share/idle/shared/0"] {
        add_offline_subscriber(builder, "idle", filter);
    }
    let hogs = *builder.rng.pick(&[
        &["flood/0"][..],
        &["flood/0", "flood/1"],
        &["flood/0", "$share/hogs/flood/1"],
    ]);
    for filter in hogs {
        add_offline_subscriber(builder, "hog", filter);
    }
    let nodes = builder.settings.serving_nodes();
    for index in 0..FLOOD_PUBLISHERS {
        let publisher = builder.add_client("flood");
        publisher.replicant = index % nodes;
        publisher.is_persistent = true;
        publisher.padding = FLOOD_PADDING;
        builder.add_steps(FLOOD_RATE, |rng| Op::Publish {
            topic: format!("flood/{}", rng.below(hogs.len() as u64)),
            qos: 1,
            retain: false,
        });
    }
}

/// Adds a persistent subscriber that goes offline early and returns when the load ends.
fn add_offline_subscriber(builder: &mut ScriptBuilder<'_>, role: &str, filter: &str) {
    let end_ms = builder.settings.time * 1_000;
    let subscriber = builder.add_client(role).subscribe(filter, 1);
    subscriber.is_persistent = true;
    stay_offline(subscriber, end_ms);
}

fn stay_offline(subscriber: &mut Script, end_ms: u64) {
    // A client skips the steps that are due while it has no connection, so only one takes effect.
    for at_ms in (OFFLINE_FROM_MS..end_ms / 2).step_by(1_000) {
        let op = Op::Disconnect {
            graceful: true,
            offline_ms: end_ms - at_ms,
            next_replicant: None,
        };
        subscriber.steps.push(Step { at_ms, op });
    }
}

/// Tests that nothing is delivered against a revocation. Each revoked right has a topic of its own,
/// and each of its users has clients on every replicant, so that any faulty node has some.
///
/// | Topic | Revoked right |
/// | --- | --- |
/// | `rights/pub/N` | `writer` publishes. |
/// | `rights/sub/N` | `reader` receives. |
/// | `jobs/N` | `worker` receives through shared subscriptions; `standby` keeps its right. |
/// | `rights/guest/N` | `guestN`, which both publishes and receives, logs in. |
/// | `rights/kept` | None. |
fn revocation(builder: &mut ScriptBuilder<'_>) {
    for (user, access, filter) in [
        ("writer", Access::Publish, "rights/kept"),
        ("writer", Access::Publish, "rights/sub/+"),
        ("writer", Access::Publish, "rights/guest/+"),
        ("writer", Access::Publish, "jobs/+"),
        ("reader", Access::Subscribe, "rights/kept"),
        ("reader", Access::Subscribe, "rights/pub/+"),
        ("reader", Access::Subscribe, "rights/guest/+"),
        ("standby", Access::Subscribe, "jobs/+"),
    ] {
        builder.add_right(user, access, filter);
    }
    // Each topic with its RETAIN flag. The unaffected one is listed several times for more weight.
    let mut topics = vec![("rights/kept".to_owned(), false); 4];
    for round in 0..RULE_ROUNDS {
        for (user, access, kind) in [
            ("writer", Access::Publish, "pub"),
            ("reader", Access::Subscribe, "sub"),
        ] {
            let topic = format!("rights/{kind}/{round}");
            let revoke_ms = revocation_time(builder, round, RULE_ROUNDS);
            let right = builder.add_right(user, access, &topic);
            right.revoke_ms = Some(revoke_ms);
            right.is_denied = round % 2 == 1;
            right.grant_ms = revoke_ms.checked_sub(HOLD_MS).filter(|_| round % 4 >= 2);
            topics.push((topic, round % 3 == 2));
        }
    }
    for round in 0..CLIENT_ROUNDS {
        let topic = format!("jobs/{round}");
        let revoke_ms = revocation_time(builder, round, CLIENT_ROUNDS);
        let right = builder.add_right("worker", Access::Subscribe, &topic);
        right.revoke_ms = Some(revoke_ms);
        right.is_denied = round % 2 == 1;
        topics.extend([(topic, false), (add_guest(builder, round), false)]);
    }
    add_writers(builder, &topics);
    add_readers(builder);
    add_workers(builder);
}

/// How many publish rights are revoked in a run, and how many subscribe rights.
const RULE_ROUNDS: u64 = 9;
/// How many shared subscriptions lose their right in a run, and how many users are removed.
const CLIENT_ROUNDS: u64 = 6;
/// Leaves time for clients to connect and to use their rights.
const FIRST_REVOCATION_MS: u64 = 3_000;
/// How long before its revocation a right is granted, if that happens during the load.
const HOLD_MS: u64 = 6_000;

/// Divides the load into `rounds` equal periods, and picks a time in that of `round`.
fn revocation_time(builder: &mut ScriptBuilder<'_>, round: u64, rounds: u64) -> u64 {
    let period_ms = (builder.settings.time * 1_000 - FIRST_REVOCATION_MS) / rounds;
    FIRST_REVOCATION_MS + round * period_ms + builder.rng.below(period_ms)
}

/// Adds a user that is removed in `round`, and its clients. Returns their topic.
fn add_guest(builder: &mut ScriptBuilder<'_>, round: u64) -> String {
    let user = format!("guest{round}");
    let topic = format!("rights/guest/{round}");
    builder.add_right(&user, Access::Publish, &topic);
    builder.add_right(&user, Access::Subscribe, &topic);
    let revoke_ms = revocation_time(builder, round, CLIENT_ROUNDS);
    builder.add_right(&user, Access::Login, &topic).revoke_ms = Some(revoke_ms);
    let replicants = builder.settings.serving_nodes();
    let rate = builder.rate_share(replicants) * 0.1 / CLIENT_ROUNDS as f64;
    for replicant in 0..replicants {
        let qos = ((round + u64::from(replicant)) % 3) as u8;
        let client = builder.add_user_client(&user, replicant);
        client.subscribe(&topic, 2).is_persistent = qos == 2;
        builder.add_steps(rate, |_| Op::Publish {
            topic: topic.clone(),
            qos,
            retain: false,
        });
    }
    topic
}

/// Adds three publishers to each replicant, with a maximum QoS of 0, 1 and 2.
fn add_writers(builder: &mut ScriptBuilder<'_>, topics: &[(String, bool)]) {
    let replicants = builder.settings.serving_nodes();
    let rate = builder.rate_share(3 * replicants) * 0.9;
    for max_qos in 0..3 {
        // On a cut-off node, a QoS 2 or retained message delays the packets that follow it. The
        // first publisher sends neither, so that only the check of its right can stop it.
        let mut topics = topics.to_vec();
        topics.retain(|(_, retain)| max_qos > 0 || !retain);
        for replicant in 0..replicants {
            // rumqttc, the driver for clean sessions, leaks an in-flight slot for each denied QoS 2
            // message.
            builder.add_user_client("writer", replicant).is_persistent = max_qos == 2;
            builder.add_steps(rate, |rng| {
                let (topic, retain) = rng.pick(&topics).clone();
                let qos = rng.below(max_qos + 1) as u8;
                Op::Publish { topic, qos, retain }
            });
        }
    }
}

fn add_readers(builder: &mut ScriptBuilder<'_>) {
    const FILTER: &str = "rights/#";
    let replicants = builder.settings.serving_nodes();
    for replicant in 0..replicants {
        for is_persistent in [false, true] {
            let client = builder.add_user_client("reader", replicant);
            client.subscribe(FILTER, 2).is_persistent = is_persistent;
        }
        // Subscribes repeatedly, to receive the retained messages.
        builder.add_user_client("reader", replicant);
        let mut is_subscribed = false;
        builder.add_steps(1.0, |_| {
            let filter = FILTER.to_owned();
            is_subscribed = !is_subscribed;
            if is_subscribed {
                Op::Subscribe(Subscription { filter, qos: 1 })
            } else {
                Op::Unsubscribe { filter }
            }
        });
    }
    // Misses some revocations while it is offline, and resumes its session on any node.
    let client = builder.add_user_client("reader", 0).subscribe(FILTER, 1);
    client.is_persistent = true;
    client.is_pinned = false;
    builder.add_steps(0.25, |rng| Op::Disconnect {
        graceful: rng.percent(50),
        offline_ms: rng.below(3_000),
        next_replicant: Some(rng.below(u64::from(replicants)) as u32),
    });
}

/// Adds a group with persistent and a group with clean sessions for each topic `jobs/N`.
fn add_workers(builder: &mut ScriptBuilder<'_>) {
    let replicants = builder.settings.serving_nodes();
    for (group, is_persistent) in [("blue", true), ("red", false)] {
        let standby = builder.rng.below(u64::from(replicants)) as u32;
        let workers = (0..replicants).map(|replicant| ("worker", replicant));
        for (user, replicant) in workers.chain([("standby", standby)]) {
            let client = builder.add_user_client(user, replicant);
            client.is_persistent = is_persistent;
            for round in 0..CLIENT_ROUNDS {
                client.subscribe(format!("$share/{group}/jobs/{round}"), 2);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::settings;
    use crate::plan::{Plan, overrides};

    #[test]
    fn mixed_workload_has_no_rights() {
        for seed in 0..10 {
            assert!(Plan::new(settings(MIXED, "none", seed)).rights.is_empty());
        }
    }

    /// Covers the properties that need particular operations. Any run checks the others.
    #[test]
    fn default_workload_exercises_every_property() {
        for seed in 0..100 {
            let plan = Plan::new(settings(ALL, "all", seed));
            let has_step = |predicate: fn(&Script, &Op) -> bool| {
                let mut scripts = plan.scripts.iter();
                scripts.any(|script| script.steps.iter().any(|step| predicate(script, &step.op)))
            };
            let steps: [fn(&Script, &Op) -> bool; 9] = [
                |_, op| matches!(op, Op::Publish { qos: 2, .. }),
                |_, op| matches!(op, Op::Publish { retain: true, .. }),
                |_, op| matches!(op, Op::Publish { topic, .. } if topic.starts_with("shared/")),
                |_, op| matches!(op, Op::ReadRetained { .. }),
                |_, op| matches!(op, Op::Subscribe(_)),
                |_, op| matches!(op, Op::Takeover { .. }),
                |script, op| script.is_persistent && matches!(op, Op::Disconnect { .. }),
                |script, op| script.has_will && matches!(op, Op::Disconnect { graceful: true, .. }),
                |script, op| {
                    script.has_will
                        && matches!(
                            op,
                            Op::Disconnect {
                                graceful: false,
                                ..
                            }
                        )
                },
            ];
            assert_eq!(steps.map(has_step), [true; 9], "seed {seed}");
            assert!(plan.rights.iter().any(|right| right.revoke_ms.is_some()));
            for node in 0..plan.settings.replicants {
                let scripts = || {
                    plan.scripts
                        .iter()
                        .filter(|script| script.replicant == node)
                };
                assert!(scripts().any(|script| script.has_will), "seed {seed}");
                let mut filters = scripts().flat_map(|script| &script.subscriptions);
                assert!(filters.any(|subscription| subscription.filter == "will/#"));
            }
        }
    }

    #[test]
    fn every_fleet_device_publishes_and_the_history_stays_small() {
        for time in [5, 60] {
            let mut settings = settings(FLEET.name, "all", 1);
            settings.time = time;
            let plan = Plan::new(settings).validated().unwrap();
            let scripts = plan.scripts.iter();
            let devices = scripts.filter(|script| script.client_id.starts_with("device"));
            let devices: Vec<&Script> = devices.collect();
            assert_eq!(devices.len(), 10_000);
            for device in devices {
                assert!(device.is_persistent && device.start_ms < plan.faults[0].start_ms);
                assert!((1..=2).contains(&device.steps.len()));
            }
        }
    }

    #[test]
    fn backlog_workload_sends_several_times_the_limit_that_it_sets() {
        let plan = Plan::new(settings(BACKLOG.name, "all", 1));
        let plan = plan.validated().unwrap();
        let scripts = plan.scripts.iter();
        let sizes = scripts.map(|script| script.steps.len() as u64 * u64::from(script.padding));
        assert!(sizes.sum::<u64>() > 5 * BACKLOG_LOG_BYTES / 2);
        let configuration = overrides::describe_configuration(&plan.settings);
        assert!(configuration.contains("sessions.max_log_bytes=64000000"));
    }

    /// The checker relies on this: a second right would outlast the revocation of the first.
    #[test]
    fn every_publish_is_allowed_by_exactly_one_right() {
        for time in [5, 60] {
            let mut settings = settings(REVOCATION.name, "none", 1);
            settings.time = time;
            let plan = Plan::new(settings);
            for script in &plan.scripts {
                for step in &script.steps {
                    let Op::Publish { topic, .. } = &step.op else {
                        continue;
                    };
                    let rights = plan.rights.iter().map(|planned| &planned.right);
                    let rights = rights.filter(|right| {
                        right.access == Access::Publish
                            && right.covers(script.user.as_deref(), Access::Publish, topic)
                    });
                    assert_eq!(rights.count(), 1, "{} {topic}", script.client_id);
                }
            }
        }
    }
}
