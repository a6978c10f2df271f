//! The simulated company: four sites with sensors and valves, some trucks, and back-end services.
//! Together they publish about 200 messages per second.
//!
//! Only commands and alerts go to persistent sessions, so that the cores store few messages.

use std::time::Duration;

use quorate_model::retained::QoS;
use serde_json::{Value, json};

use super::device::{Churn, Device, Exit, Feed, random_fraction};

const SITES: [&str; 4] = ["austin", "berlin", "lyon", "osaka"];
const SESSION_EXPIRY_S: u32 = 3_600;
/// The expiry intervals bound the queue of the slow consumer and the backlog of offline sessions.
const TELEMETRY_EXPIRY_S: u32 = 60;
const COMMAND_EXPIRY_S: u32 = 900;

/// A kind of device that reports telemetry.
struct Model {
    name: &'static str,
    /// Number of devices per site, or in total for trucks.
    count: usize,
    period_ms: u64,
    qos: QoS,
    is_persistent: bool,
    telemetry: fn(f64) -> Value,
}

const SITE_MODELS: [Model; 4] = [
    Model {
        name: "climate",
        count: 14,
        period_ms: 1_000,
        qos: QoS::AtMostOnce,
        is_persistent: false,
        telemetry: |load| json!({"celsius": near(17.0 + 4.0 * load), "humidity": near(45.0)}),
    },
    Model {
        name: "meter",
        count: 10,
        period_ms: 1_000,
        qos: QoS::AtLeastOnce,
        is_persistent: false,
        telemetry: |load| json!({"power_kw": near(38.0 * load), "voltage": near(230.0)}),
    },
    Model {
        name: "vibration",
        count: 5,
        period_ms: 220,
        qos: QoS::AtMostOnce,
        is_persistent: false,
        telemetry: |load| json!({"rms_mm_s": near(2.8 * load), "rpm": near(1_480.0)}),
    },
    Model {
        name: "valve",
        count: 4,
        period_ms: 5_000,
        qos: QoS::AtLeastOnce,
        is_persistent: true,
        telemetry: |load| json!({"open_percent": near(60.0 * load), "bar": near(4.2)}),
    },
];

const TRUCK: Model = Model {
    name: "truck",
    count: TRUCK_CHURN.len(),
    period_ms: 1_000,
    qos: QoS::AtMostOnce,
    is_persistent: true,
    telemetry: |load| json!({"speed_kmh": near(62.0 * load), "cargo_celsius": near(4.0)}),
};

/// The first trucks are parked most of the time, and collect a backlog. The others have poor
/// reception; falling silent and returning at once takes over the truck's own session.
const TRUCK_CHURN: [Churn; 10] = [
    churn(4, Exit::Disconnect, 1_200),
    churn(5, Exit::Disconnect, 900),
    churn(6, Exit::CloseSocket, 600),
    churn(8, Exit::Disconnect, 300),
    churn(10, Exit::FallSilent, 90),
    churn(50, Exit::FallSilent, 60),
    churn(25, Exit::FallSilent, 1),
    churn(15, Exit::CloseSocket, 10),
    churn(35, Exit::CloseSocket, 15),
    churn(20, Exit::Disconnect, 8),
];

const fn churn(online_s: u64, exit: Exit, offline_s: u64) -> Churn {
    Churn {
        online: Duration::from_secs(online_s),
        exit,
        offline: Duration::from_secs(offline_s),
    }
}

pub(super) fn devices() -> Vec<Device> {
    let mut devices = Vec::new();
    for (index, churn) in TRUCK_CHURN.into_iter().enumerate() {
        let id = format!("{}-{:02}", TRUCK.name, index + 1);
        let mut truck = TRUCK.device(&id, &format!("fleet/{id}"));
        truck.churn = Some(churn);
        devices.push(truck);
    }
    for site in SITES {
        for model in &SITE_MODELS {
            for number in 1..=model.count {
                let id = format!("{site}-{}-{number:02}", model.name);
                let prefix = format!("sites/{site}/{}/{number:02}", model.name);
                devices.push(model.device(&id, &prefix));
            }
        }
    }
    let command_topics = devices
        .iter()
        .filter(|device| device.session_expiry_s.is_some())
        .filter_map(|device| device.subscriptions.first())
        .map(|(topic, _)| topic.clone());
    let mut fleet = services(command_topics.collect());
    fleet.extend(devices);
    fleet
}

impl Model {
    /// The device's topics start with `prefix`. Its first subscription is its command topic.
    fn device(&self, id: &str, prefix: &str) -> Device {
        let config = json!({"model": self.name, "firmware": "2.4.1", "report_ms": self.period_ms});
        Device {
            id: id.to_owned(),
            session_expiry_s: self.is_persistent.then_some(SESSION_EXPIRY_S),
            status_topic: Some(format!("{prefix}/status")),
            config: Some((format!("{prefix}/config"), config)),
            subscriptions: vec![
                (format!("{prefix}/command"), QoS::AtLeastOnce),
                (format!("firmware/{}", self.name), QoS::AtLeastOnce),
            ],
            feed: Some(Feed {
                topics: vec![format!("{prefix}/telemetry")],
                period: Duration::from_millis(self.period_ms),
                qos: self.qos,
                expiry_s: TELEMETRY_EXPIRY_S,
                payload: self.telemetry,
            }),
            ..Device::default()
        }
    }
}

fn services(command_topics: Vec<String>) -> Vec<Device> {
    let dashboard_filters = [
        "sites/+/climate/+/telemetry",
        "sites/+/+/+/status",
        "fleet/#",
        "alerts/#",
    ];
    let mut services = vec![
        subscriber("dashboard", &dashboard_filters, QoS::AtMostOnce),
        // The slow consumer: it receives ten messages per second, and processes fewer than seven.
        Device {
            processing_time: Duration::from_millis(150),
            ..subscriber(
                "billing",
                &["sites/berlin/meter/+/telemetry"],
                QoS::AtLeastOnce,
            )
        },
        Device {
            session_expiry_s: Some(SESSION_EXPIRY_S),
            churn: Some(churn(3, Exit::Disconnect, 600)),
            ..subscriber("alert-archive", &["alerts/#"], QoS::ExactlyOnce)
        },
        Device {
            id: "scheduler".to_owned(),
            feed: Some(Feed {
                topics: command_topics,
                period: Duration::from_millis(400),
                qos: QoS::AtLeastOnce,
                expiry_s: COMMAND_EXPIRY_S,
                payload: |load| json!({"command": "set_target", "value": near(50.0 * load)}),
            }),
            ..Device::default()
        },
        Device {
            feed: Some(Feed {
                topics: SITES.map(|site| format!("alerts/{site}/vibration")).into(),
                period: Duration::from_secs(4),
                qos: QoS::ExactlyOnce,
                expiry_s: COMMAND_EXPIRY_S,
                payload: |load| json!({"severity": "warning", "rms_mm_s": near(7.1 * load)}),
            }),
            ..subscriber(
                "anomaly-detector",
                &["sites/+/vibration/#"],
                QoS::AtMostOnce,
            )
        },
    ];
    for number in 1..=4 {
        let filters = ["$share/ingest/sites/+/meter/+/telemetry"];
        let id = format!("ingest-worker-{number}");
        services.push(subscriber(&id, &filters, QoS::AtLeastOnce));
    }
    for number in 1..=2 {
        let id = format!("pager-{number}");
        services.push(Device {
            session_expiry_s: Some(SESSION_EXPIRY_S),
            ..subscriber(&id, &["$share/on-call/alerts/#"], QoS::AtLeastOnce)
        });
    }
    services
}

fn subscriber(id: &str, filters: &[&str], qos: QoS) -> Device {
    let subscriptions = filters.iter().map(|&filter| (filter.to_owned(), qos));
    Device {
        id: id.to_owned(),
        subscriptions: subscriptions.collect(),
        ..Device::default()
    }
}

/// Returns a reading within 2 % of `value`, with one decimal.
fn near(value: f64) -> f64 {
    (value * (9.8 + 0.4 * random_fraction())).round() / 10.0
}
