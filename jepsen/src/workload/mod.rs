//! Workloads of the fault-injection harness. Each generates *scripts*, the timed MQTT operations of
//! test clients, designed to exercise one area of the broker. The harness checks all of the
//! cluster's guarantees whichever workload runs.
//!
//! Each submodule implements the `--workload` value of the same name. To add one, write its module
//! and list it in `WORKLOADS`.

mod ghost;
mod order;
mod owner;
mod prefix;
mod qos;
mod register;
mod retained;
mod session;
mod shared;
mod subscribe;
mod will;

use clap::builder::{PossibleValue, PossibleValuesParser};
use quorate_checkers::rng::Rng;

use crate::plan::{Op, ScriptBuilder, Settings, Subscription};

struct Workload {
    name: &'static str,
    help: &'static str,
    generate: fn(&mut ScriptBuilder<'_>),
}

const WORKLOADS: &[Workload] = &[
    Workload {
        name: "subscribe",
        help: "clients subscribe and unsubscribe while others publish",
        generate: subscribe::generate,
    },
    Workload {
        name: "qos",
        help: "messages at every QoS, to clean and persistent sessions",
        generate: qos::generate,
    },
    Workload {
        name: "session",
        help: "persistent sessions whose clients go offline or move between nodes",
        generate: session::generate,
    },
    Workload {
        name: "order",
        help: "bursts of messages to a few topics",
        generate: order::generate,
    },
    Workload {
        name: "owner",
        help: "session takeovers that leave the old connection open",
        generate: owner::generate,
    },
    Workload {
        name: "register",
        help: "writes and reads of retained messages on all nodes",
        generate: register::generate,
    },
    Workload {
        name: "retained",
        help: "concurrent retained publishes to the same topics",
        generate: retained::generate,
    },
    Workload {
        name: "shared",
        help: "shared subscriptions",
        generate: shared::generate,
    },
    Workload {
        name: "will",
        help: "clients with wills disconnect, gracefully or abruptly",
        generate: will::generate,
    },
    Workload {
        name: "prefix",
        help: "subscription churn that constantly changes the replicated state",
        generate: prefix::generate,
    },
    Workload {
        name: "ghost",
        help: "clients with several subscriptions repeatedly disconnect and reconnect",
        generate: ghost::generate,
    },
];

/// With fewer clients, shared subscriptions would have a single member and publishers would not
/// contend for topics.
const MIN_CLIENTS_PER_WORKLOAD: u32 = 6;

const ALWAYS_IN_MIXED: &str = "qos";
/// The `--workload` values that combine several workloads.
const MIXED: &str = "mixed";
const ALL: &str = "all";

/// The parser for `--workload`, with help for each value.
pub(crate) fn value_parser() -> PossibleValuesParser {
    let names = WORKLOADS
        .iter()
        .map(|workload| (workload.name, workload.help));
    let combinations = [
        (MIXED, "qos and two other workloads chosen by the seed"),
        (ALL, "all workloads at once"),
    ];
    let values = names.chain(combinations);
    let values = values.map(|(name, help)| PossibleValue::new(name).help(help));
    values.collect::<Vec<_>>().into()
}

fn select(settings: &Settings) -> Vec<&'static Workload> {
    let is_named = |workload: &&Workload, name: &str| workload.name == name;
    match settings.workload.as_str() {
        ALL => WORKLOADS.iter().collect(),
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
        _ => format!("{} ({})", settings.workload, selected.join(", ")),
    }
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
        match is_subscribed {
            true => Op::Subscribe(Subscription { filter, qos: 0 }),
            false => Op::Unsubscribe { filter },
        }
    });
}
