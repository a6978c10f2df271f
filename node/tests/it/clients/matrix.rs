//! The interoperability test matrix: the scenarios that every third-party MQTT client must pass,
//! and the transports and protocol versions to run them with.

use std::fmt::Display;
use std::sync::Arc;

use super::shared_cluster::SharedCluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    V3_1_1,
    V5,
}

impl Version {
    pub(crate) const ALL: [Self; 2] = [Self::V3_1_1, Self::V5];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::V3_1_1 => "3.1.1",
            Self::V5 => "5.0",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    Tls,
    Ws,
    Wss,
}

impl Transport {
    pub(crate) const ALL: [Self; 4] = [Self::Tcp, Self::Tls, Self::Ws, Self::Wss];

    /// The listener type as written in the node configuration.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Ws => "ws",
            Self::Wss => "wss",
        }
    }
}

const BOTH_VERSIONS: [&str; 10] = [
    "qos-0",
    "qos-1",
    "qos-2",
    "burst",
    "retained",
    "will",
    "no-will-after-disconnect",
    "session-resume",
    "shared-subscription",
    "take-over",
];

const ONLY_V5: [&str; 11] = [
    "message-properties",
    "message-expiry",
    "subscription-identifiers",
    "no-local",
    "retain-handling",
    "retain-as-published",
    "topic-alias-to-broker",
    "topic-alias-to-client",
    "reason-codes",
    "will-properties",
    "assigned-client-id",
];

/// The scenarios that apply to `version`. Each client's tests select a scenario by its name, and
/// fail on one that they do not know.
pub(crate) fn scenarios(version: Version) -> Vec<&'static str> {
    match version {
        Version::V3_1_1 => BOTH_VERSIONS.to_vec(),
        Version::V5 => [&BOTH_VERSIONS[..], &ONLY_V5[..]].concat(),
    }
}

/// An empty payload, a single byte, every byte value, and 900 kB.
pub(crate) fn payloads() -> [Vec<u8>; 4] {
    let every_byte: Vec<u8> = (0..=255).collect();
    let large = b"0123456789".repeat(90_000);
    [Vec::new(), b"x".to_vec(), every_byte, large]
}

/// Asserts that the two members of a shared subscription both received some of `sent`, and each
/// message once between them. `sent` must be sorted.
#[track_caller]
pub(crate) fn assert_shared_out(received: [Vec<String>; 2], sent: &[String]) {
    assert!(!received.iter().any(Vec::is_empty), "{received:?}");
    let mut all_received = received.concat();
    all_received.sort();
    assert_eq!(all_received, sent);
}

/// One run of a scenario. Runs share a cluster, so each prefixes its topics and client IDs.
pub(crate) struct Run {
    pub(crate) cluster: Arc<SharedCluster>,
    pub(crate) transport: Transport,
    pub(crate) version: Version,
    pub(crate) scenario: &'static str,
    pub(crate) prefix: String,
}

impl Run {
    /// Every run of the client `library` over `transport`.
    pub(crate) fn all(library: &str, transport: Transport) -> Vec<Self> {
        let cluster = SharedCluster::get_or_start();
        let mut runs = Vec::new();
        for version in Version::ALL {
            let variant = format!("{}-{}", transport.name(), version.name());
            runs.extend(scenarios(version).into_iter().map(|scenario| Self {
                cluster: Arc::clone(&cluster),
                transport,
                version,
                scenario,
                prefix: format!("{library}-{scenario}-{variant}"),
            }));
        }
        runs
    }

    pub(crate) fn topic(&self, suffix: impl Display) -> String {
        format!("{}/{suffix}", self.prefix)
    }

    /// An empty name gives an empty ID, for which the broker assigns one.
    pub(crate) fn client_id(&self, name: &str) -> String {
        match name {
            "" => String::new(),
            name => format!("{}-{name}", self.prefix),
        }
    }

    pub(crate) fn port(&self, client_id: &str) -> u16 {
        self.cluster.ports(self.transport)[client_id.len() % 2]
    }
}
