//! The `[cluster]` section. Its subsections are in `discovery`.

use std::path::PathBuf;

use quorate_model::cluster::ClusterName;
use quorate_model::limits::MAX_CORES;
use quorate_model::timing::{Timing, TimingProfile};

use super::declare::section;
use crate::diagnostics::Problem;
use crate::value::human_duration::HumanDuration;
use crate::value::syntax::{duration, integer, keywords, one_of, path, string, to_problem};

section! {
    /// How the cluster forms and how it treats nodes that are down or isolated.
    pub struct ClusterConfig {
        /// Name of the cluster. It must be the same on all nodes.
        #[key(string(cluster_name), default = "quorate")]
        pub name: ClusterName,

        /// How this node finds cores: "manual", "static", "dns", "mcast", "etcd" or "k8s". Each
        /// strategy except "manual" has its own `[cluster.STRATEGY]` section. "manual" disables
        /// discovery and is valid only on cores: the first core forms a cluster by itself, and you
        /// add others with `quorate node join --core core1@127.0.0.1`.
        #[key(one_of(DiscoveryStrategy::ALL, DiscoveryStrategy::as_str), default = "manual")]
        pub discovery_strategy: DiscoveryStrategy,

        /// Number of new cores (1 to 15) that must discover each other before they form a cluster.
        /// Start fewer than twice this many new cores at once, or two clusters may form. Applies
        /// only to cores, and cannot be used with the "manual" strategy. By default, cores that use
        /// discovery wait for an existing cluster or for `quorate node init`.
        #[key(integer(1..=MAX_CORES as u32).optional(), example = 3)]
        pub bootstrap_expect: Option<u16>,

        /// How long a replicant may be down before it is removed from the cluster, or "off" to
        /// never remove it. Cores enforce this; use the same value on all of them.
        #[key(duration().or_off(), default = "5m")]
        pub autoclean: Option<HumanDuration>,

        /// How long a core may be down before it is removed from the cluster, or "off" to never
        /// remove it. A core is removed only if at least three responsive cores remain. Use the
        /// same value on all cores.
        #[key(duration().or_off(), default = "off")]
        pub autoclean_cores: Option<HumanDuration>,

        /// Interval between Raft heartbeats, from 100ms to 1s. Keep it at least 1.5 times the longest
        /// round trip between two nodes; the alarm high_latency shows when it is too short. Failover
        /// takes up to 20 intervals. Use the same value on all nodes.
        #[key(string(heartbeat_interval), default = "100ms")]
        pub heartbeat_interval: HumanDuration,

        /// How long a suspended node may stay silent before it is marked down. A node is suspended
        /// when its lease runs out, and its clients can then connect elsewhere. Marking it down also
        /// ends the connections of its other clients and publishes their wills. Use the same value
        /// on all cores.
        #[key(duration(), default = "8s")]
        pub max_suspension: HumanDuration,

        /// What a node does with its clients when it has been unable to renew its lease for 1.2 s,
        /// after which other nodes may take them over. With "fence", it stops acknowledging
        /// messages and accepting clients until it reaches a majority of the cores again. With
        /// "serve", it keeps serving, and messages that it acknowledges may be lost.
        #[key(one_of(Isolation::ALL, Isolation::as_str), default = "fence")]
        pub isolation: Isolation,

        /// How long a fenced node (see cluster.isolation) keeps its clients while other nodes are
        /// serving or most nodes are unreachable. It then disconnects the clients so that they can
        /// reconnect to a healthy node. A core does not count other cores as unreachable.
        #[key(duration(), default = "30s")]
        pub isolation_grace: HumanDuration,

        /// TOML file that declares streams and queues, as for `quorate apply`. A core applies it
        /// whenever its content has changed, and deletes nothing. Unset by default.
        #[key(path().optional(), example = "/etc/quorate/declarations.toml")]
        pub declarations: Option<PathBuf>,

        /// How long ago the last successful backup may be before the alarm backup_overdue is
        /// raised, or "off". A backup job reports success with `quorate backup record`.
        #[key(duration().or_off(), default = "off", live = true)]
        pub max_backup_age: Option<HumanDuration>,

        /// Timing profile: "default", or "fast" for tests and local development. With "fast",
        /// discovered cores form a cluster after 1 s instead of 5 s, and certificates and auth.file
        /// are checked every 250 ms instead of every 5 s. Leases are the same in both profiles, so
        /// the nodes of a cluster may use different ones.
        #[key(one_of(&TimingProfile::ALL, TimingProfile::as_str), default = "default")]
        pub timing: TimingProfile,
    }
}

keywords! {
    pub enum DiscoveryStrategy {
        Manual = "manual",
        Static = "static",
        Dns = "dns",
        Mcast = "mcast",
        Etcd = "etcd",
        K8s = "k8s",
    }
}

keywords! {
    /// How a node treats its clients while its lease may have expired.
    pub enum Isolation {
        /// Stop acknowledging messages and accepting new clients.
        Fence = "fence",
        /// Keep serving; acknowledged messages may be lost.
        Serve = "serve",
    }
}

impl ClusterConfig {
    /// The timing profile, adjusted by the other keys of this section.
    pub fn timeouts(&self) -> Timing {
        let timing = Timing {
            max_suspension: self.max_suspension.get(),
            ..self.timing.values()
        };
        timing.with_heartbeat_interval(self.heartbeat_interval.get())
    }
}

fn heartbeat_interval(text: &str) -> Result<HumanDuration, Problem> {
    let interval: HumanDuration = text.parse().map_err(to_problem)?;
    if !Timing::HEARTBEAT_INTERVALS.contains(&interval.get()) {
        return Err(Problem::new(format!(
            "{interval} is not between 100ms and 1s"
        )));
    }
    Ok(interval)
}

fn cluster_name(text: &str) -> Result<ClusterName, Problem> {
    ClusterName::new(text).map_err(to_problem)
}
