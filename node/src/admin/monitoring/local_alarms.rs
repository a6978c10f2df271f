//! The alarms that a node raises about itself: its clock, its network, its file descriptors and
//! the connections that it refuses. It sends them with its report.

use std::io::ErrorKind;
use std::net::UdpSocket;

use quorate_admin::api::Severity::{Critical, Warning};
use quorate_admin::api::{Alarm, EntityKind};
use quorate_broker::{BrokerAdmin, RefusalCause};
use quorate_conf::{LoadedConfig, ValueOrigin};
use quorate_core::{SystemClock, TimeSource};
use quorate_model::cluster::clock::millis_between;
use quorate_wiring::ClusterHandle;

use super::alarm::alarm;
use crate::admin::local_node::LocalNode;
use crate::terminal::escape_backquotes;

pub(super) const STREAM_SCANNED: &str = "stream_scanned";

/// Exceeds the error of a node's estimate of cluster time.
const MAX_SKEW_MS: u64 = 5_000;
/// How long a step of the cores' clocks is reported.
const STEP_MEMORY_MS: u64 = 10 * 60_000;
const DESCRIPTOR_WARNING_PERCENT: usize = 80;
/// In about a minute. A few devices with outdated credentials are normal in a fleet.
const FAILED_LOGIN_WARNING_COUNT: u64 = 100;

/// How far this node's wall clock is ahead of those of most cores. `None` until it has joined.
pub(super) fn clock_skew_ms(cluster: &ClusterHandle) -> Option<i64> {
    let offset = cluster.clock_offset();
    let clock = cluster.clock();
    let expected = offset.to_wall(clock.now());
    let skew_ms = millis_between(expected, SystemClock.now());
    clock.is_synchronized().then_some(skew_ms)
}

pub(super) fn clock(cluster: &ClusterHandle, is_leader: bool) -> Option<Alarm> {
    let direction = |millis: i64| if millis < 0 { "behind" } else { "ahead of" };
    let skew_ms = clock_skew_ms(cluster)?;
    if skew_ms.unsigned_abs() > MAX_SKEW_MS {
        let seconds = skew_ms.unsigned_abs() / 1_000;
        return Some(alarm(
            "clock_skew",
            Warning,
            format!(
                "The clock is {seconds}s {} the cluster's",
                direction(skew_ms)
            ),
            "Synchronise it with NTP. Messages and sessions expire on time, but the node checks \
             tokens and certificates against its own clock.",
        ));
    }
    // If there is only one core, this is the only sign of a wrong clock.
    let offset = cluster.clock_offset();
    let step_ms = offset.step_ms;
    let is_recent = cluster.clock().now().millis_since(offset.changed_at) < STEP_MEMORY_MS;
    if !is_leader || !is_recent || step_ms.unsigned_abs() <= MAX_SKEW_MS {
        return None;
    }
    Some(alarm(
        "clock_skew",
        Warning,
        format!(
            "The clocks of most cores were recently set to {}s {} their previous time",
            step_ms.unsigned_abs() / 1_000,
            direction(step_ms)
        ),
        "Check that they are right now. Messages and sessions expire on time.",
    ))
}

pub(super) fn scans(broker: &BrokerAdmin) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    for scanner in broker.scanners() {
        let mut reader = format!("Client {:?}", scanner.client_id);
        if let Some(user) = &scanner.user {
            reader = format!("{reader} of user {user:?}");
        }
        let reader = escape_backquotes(&reader);
        let mut raised = alarm(
            STREAM_SCANNED,
            Warning,
            format!("{reader} reads far more of a stream than it receives, and is being slowed"),
            "`quorate client show ID` lists its filters. Give those topics a stream of their own, \
             or run `quorate ban add client:ID`.",
        );
        raised = raised.involving(EntityKind::Client, &scanner.client_id);
        if let Some(user) = &scanner.user {
            raised = raised.involving(EntityKind::User, user);
        }
        alarms.push(raised.about(scanner.user.unwrap_or(scanner.client_id)));
    }
    alarms
}

pub(super) fn saturation(broker: &BrokerAdmin, cluster: &ClusterHandle) -> Vec<Alarm> {
    let shards = broker.metrics().health.saturated_shards().into_iter();
    let alarms = shards.map(|shard| {
        let mut stores_objects = false;
        cluster.view(|view| stores_objects = view.is_object_shard(shard));
        let action = if stores_objects {
            "Look for a flooding client on the console's traffic page. Otherwise add cores, run \
             `quorate cluster resize --shards N` with their number, and give the busiest queues \
             and sinks as many `--partitions`."
        } else {
            "Look for a flooding client on the console's traffic page. Otherwise add cores, and \
             run `quorate cluster resize --shards N` with their number."
        };
        let summary =
            format!("Shard {shard} of the message log cannot keep up with the publishers");
        alarm("shard_saturated", Warning, summary, action).about(format!("shard {shard}"))
    });
    alarms.collect()
}

pub(super) fn latency(cluster: &ClusterHandle) -> Option<Alarm> {
    let (peer, round_trip) = cluster.transport()?.excessive_round_trip()?;
    let mut name = None;
    cluster.view(|view| name = view.member(peer).map(|member| member.name.clone()));
    let name = name?;
    let round_trip_ms = round_trip.as_millis();
    let interval_ms = cluster.timing().heartbeat_interval.as_millis();
    let raised = alarm(
        "high_latency",
        Warning,
        format!(
            "A round trip to {name} takes {round_trip_ms} ms, too long for heartbeats every \
             {interval_ms} ms"
        ),
        "Check the network and the CPU of both nodes, or set `cluster.heartbeat_interval` to at \
         least 1.5 times the round trip on all nodes.",
    );
    Some(raised.involving(EntityKind::Node, name))
}

/// A node whose address has changed still works over the connections that it opens itself, so
/// nothing else shows the change until a second node has moved.
pub(super) fn stale_address(loaded: &LoadedConfig) -> Option<Alarm> {
    // An address that the operator has set may be that of a NAT gateway.
    if *loaded.origins.get("transport.advertise") != ValueOrigin::NAME_AND_BIND {
        return None;
    }
    let address = loaded.config.transport.advertise.ip()?;
    let error = UdpSocket::bind((address, 0)).err()?;
    if error.kind() != ErrorKind::AddrNotAvailable {
        return None;
    }
    Some(alarm(
        "address_not_local",
        Warning,
        format!("The node advertises {address}, which is not an address of its host"),
        "Set `transport.advertise` to the address and port at which other nodes reach it, and \
         restart it. Keep `node.name`.",
    ))
}

pub(super) fn duplicate_cluster(node: &LocalNode) -> Option<Alarm> {
    let ClusterHandle::Core(core) = &node.cluster else {
        return None;
    };
    let discovery = node.discovery.as_ref()?;
    let own = node.view(|view| view.cluster().map(|cluster| cluster.id));
    let own = own.ok().flatten()?;
    let foreign = discovery.foreign_cores(&core.bootstrap_status(), own);
    let address = foreign.first()?;
    Some(alarm(
        "duplicate_cluster",
        Critical,
        format!("The core at {address} belongs to a second cluster with the same name"),
        "The two share no messages or sessions. Choose one to keep. Stop the cores of the other, \
         move their data directories aside, and start them again. Restore a backup on one core \
         only.",
    ))
}

pub(super) fn mismatched_stores(node: &LocalNode) -> Option<Alarm> {
    let mismatch = node.core().ok()?.scrub_status().mismatch?;
    Some(alarm(
        "stores_mismatched",
        Critical,
        format!("The data directory mixes copies of different ages: {mismatch}"),
        "Sessions can miss new messages, and a new stream can get those of a forgotten one. Stop \
         the core, run `quorate backup create FILE --from DIR` on its data directory, and restore \
         that backup.",
    ))
}

pub(super) fn connections(broker: &BrokerAdmin) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let descriptors = &broker.metrics().descriptors;
    let limit = descriptors.limit();
    let used = descriptors.used();
    let raise_limit = "Raise the limit on open files (`ulimit -n`, or LimitNOFILE), or add \
                       replicants. `quorate client disconnects` shows who is refused.";
    if broker.recent_refusals(RefusalCause::DescriptorLimit) > 0 {
        let summary = format!(
            "Connections are shed or refused: all {limit} of their file descriptors were in use"
        );
        alarms.push(alarm(
            "descriptors_exhausted",
            Critical,
            summary,
            raise_limit,
        ));
    } else if used.saturating_mul(100) / limit.max(1) >= DESCRIPTOR_WARNING_PERCENT {
        let summary = format!("Connections use {used} of their {limit} file descriptors");
        alarms.push(alarm("descriptors_low", Warning, summary, raise_limit));
    }
    if broker.recent_refusals(RefusalCause::ConnectionLimit) > 0 {
        alarms.push(alarm(
            "listener_full",
            Critical,
            "Connections are refused: a listener has reached its limit",
            "Raise the listener's `max_connections`, or add replicants.",
        ));
    }
    let login_failures = [
        RefusalCause::BadCredentials,
        RefusalCause::NotAuthorized,
        RefusalCause::ClientIdInvalid,
        RefusalCause::TlsHandshake,
    ];
    let counts = login_failures.map(|cause| broker.recent_refusals(cause));
    let failed: u64 = counts.into_iter().sum();
    if failed >= FAILED_LOGIN_WARNING_COUNT {
        alarms.push(alarm(
            "logins_failing",
            Warning,
            format!("{failed} logins or TLS handshakes failed in the last minute"),
            "Run `quorate client disconnects` for their addresses and reasons. Correct the \
             credentials, or run `quorate ban add`.",
        ));
    }
    alarms
}

#[cfg(test)]
mod tests {
    use quorate_conf::Sources;

    use super::*;

    fn has_stale_address(host: &str, transport: &str) -> bool {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("quorate.toml");
        let text = format!("[node]\nname = \"a@{host}\"\n[transport]\n{transport}\n");
        std::fs::write(&file, text).unwrap();
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        stale_address(&quorate_conf::load(&sources).unwrap()).is_some()
    }

    #[test]
    fn foreign_address_raises_an_alarm_unless_it_is_set_explicitly() {
        assert!(has_stale_address("203.0.113.7", ""));
        assert!(!has_stale_address(
            "203.0.113.7",
            "advertise = \"203.0.113.7:4370\""
        ));
        assert!(!has_stale_address("127.0.0.1", ""));
    }
}
