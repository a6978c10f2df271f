//! The simulated company: four sites with sensors and valves, some trucks, and back-end services.
//! Together they publish nearly 200 messages per second.
//!
//! The cores share one disk, and each syncs every message for a stream, queue, sink, shared group or
//! persistent session. Most of the traffic is therefore vibration readings, which go to none.
//!
//! Nothing is dropped: messages do not expire, and every subscriber catches up periodically.

use std::time::Duration;

use quorate_model::retained::QoS;
use serde_json::{Value, json};

use super::access::{BACKEND_USER, PARTNER_USER, SITES, TRUCK_USER};
use super::device::{Churn, Device, Exit, Feed, random_fraction};

/// Long enough for the backlogs to last until the next run in the same directory.
const SESSION_EXPIRY_S: u32 = 7 * 24 * 60 * 60;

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
        count: 18,
        period_ms: 5_000,
        qos: QoS::AtMostOnce,
        is_persistent: false,
        telemetry: |load| json!({"celsius": near(17.0 + 4.0 * load), "humidity": near(45.0)}),
    },
    Model {
        name: "meter",
        count: 3,
        period_ms: 1_000,
        qos: QoS::AtLeastOnce,
        is_persistent: false,
        telemetry: |load| json!({"power_kw": near(38.0 * load), "voltage": near(230.0)}),
    },
    Model {
        name: "vibration",
        count: 8,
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
    period_ms: 2_000,
    qos: QoS::AtMostOnce,
    is_persistent: true,
    telemetry: |load| json!({"speed_kmh": near(62.0 * load), "cargo_celsius": near(4.0)}),
};

/// The first trucks are parked most of the time, and collect a backlog. The others have poor
/// reception; falling silent and returning at once takes over the truck's own session. Such
/// failures are too rare for the alert `QuorateAbnormalDisconnects`.
const TRUCK_CHURN: [Churn; 10] = [
    churn(4, Exit::Disconnect, 1_200),
    churn(5, Exit::Disconnect, 900),
    churn(6, Exit::CloseSocket, 600),
    churn(8, Exit::Disconnect, 300),
    churn(10, Exit::FallSilent, 90),
    churn(50, Exit::FallSilent, 60),
    churn(60, Exit::FallSilent, 1),
    churn(60, Exit::CloseSocket, 10),
    churn(90, Exit::CloseSocket, 15),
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
        let mut truck = TRUCK.device(&id, TRUCK_USER, &format!("fleet/{id}"));
        truck.churn = Some(churn);
        devices.push(truck);
    }
    for site in SITES {
        for model in &SITE_MODELS {
            for number in 1..=model.count {
                let id = format!("{site}-{}-{number:02}", model.name);
                let prefix = format!("sites/{site}/{}/{number:02}", model.name);
                devices.push(model.device(&id, site, &prefix));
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
    fn device(&self, id: &str, user: &'static str, prefix: &str) -> Device {
        let config = json!({"model": self.name, "firmware": "2.4.1", "report_ms": self.period_ms});
        Device {
            id: id.to_owned(),
            user,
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
        "weather/#",
    ];
    let mut services = vec![
        subscriber("dashboard", &dashboard_filters, QoS::AtMostOnce),
        subscriber("historian", &["$stream/telemetry/#"], QoS::AtMostOnce),
        // The slow subscriber: about 120 messages pile up while it idles.
        Device {
            processing_time: Duration::from_millis(20),
            idle_time: Duration::from_secs(10),
            ..subscriber("billing", &["sites/+/meter/+/telemetry"], QoS::AtLeastOnce)
        },
        Device {
            session_expiry_s: Some(SESSION_EXPIRY_S),
            churn: Some(churn(3, Exit::Disconnect, 600)),
            ..subscriber("alert-archive", &["alerts/#"], QoS::ExactlyOnce)
        },
        publisher(
            "scheduler",
            BACKEND_USER,
            Feed {
                topics: command_topics,
                period: Duration::from_millis(400),
                qos: QoS::AtLeastOnce,
                payload: |load| json!({"command": "set_target", "value": near(50.0 * load)}),
            },
        ),
        publisher(
            "planner",
            BACKEND_USER,
            Feed {
                topics: SITES.map(|site| format!("inspections/{site}")).into(),
                period: Duration::from_secs(1),
                qos: QoS::AtLeastOnce,
                payload: |load| json!({"check": "bearings", "minutes": near(20.0 * load)}),
            },
        ),
        publisher(
            "reminder",
            BACKEND_USER,
            Feed {
                topics: SITES
                    .map(|site| format!("$delayed/60/inspections/{site}"))
                    .into(),
                period: Duration::from_secs(4),
                qos: QoS::AtLeastOnce,
                payload: |load| json!({"check": "follow_up", "minutes": near(5.0 * load)}),
            },
        ),
        publisher(
            "weather-station",
            PARTNER_USER,
            Feed {
                topics: SITES.map(|site| format!("partner/weather/{site}")).into(),
                period: Duration::from_secs(2),
                qos: QoS::AtLeastOnce,
                payload: |load| json!({"celsius": near(14.0), "wind_kmh": near(18.0 * load)}),
            },
        ),
        Device {
            feed: Some(Feed {
                topics: SITES.map(|site| format!("alerts/{site}/vibration")).into(),
                period: Duration::from_secs(4),
                qos: QoS::ExactlyOnce,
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
    for number in 1..=2 {
        let id = format!("inspector-{number}");
        services.push(Device {
            processing_time: Duration::from_millis(300),
            idle_time: Duration::from_secs(3),
            ..subscriber(&id, &["$queue/inspections/#"], QoS::AtLeastOnce)
        });
    }
    services
}

fn publisher(id: &str, user: &'static str, feed: Feed) -> Device {
    Device {
        id: id.to_owned(),
        user,
        feed: Some(feed),
        ..Device::default()
    }
}

fn subscriber(id: &str, filters: &[&str], qos: QoS) -> Device {
    let subscriptions = filters.iter().map(|&filter| (filter.to_owned(), qos));
    Device {
        id: id.to_owned(),
        user: BACKEND_USER,
        subscriptions: subscriptions.collect(),
        ..Device::default()
    }
}

/// Returns a reading within 2 % of `value`, with one decimal.
fn near(value: f64) -> f64 {
    (value * (9.8 + 0.4 * random_fraction())).round() / 10.0
}
