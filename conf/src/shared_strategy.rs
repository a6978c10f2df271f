//! Load-balancing strategies for MQTT shared subscriptions (`mqtt.shared_subscription_strategy`).

/// Selects the member of a shared subscription group that receives a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedStrategy {
    Random,
    RoundRobin,
    /// The same member as last time, for as long as it is available.
    Sticky,
    /// Prefers members on the node that received the message.
    Local,
    /// By hash of the publisher's client ID.
    HashClientId,
    /// By hash of the message's topic.
    HashTopic,
}

impl SharedStrategy {
    pub const ALL: [Self; 6] = [
        Self::Random,
        Self::RoundRobin,
        Self::Sticky,
        Self::Local,
        Self::HashClientId,
        Self::HashTopic,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Random => "random",
            Self::RoundRobin => "round_robin",
            Self::Sticky => "sticky",
            Self::Local => "local",
            Self::HashClientId => "hash_clientid",
            Self::HashTopic => "hash_topic",
        }
    }
}
