//! Subscriptions and their subscribers: `/api/v1/subscribers`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A subscription and its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriptionInfo {
    /// MQTT topic filter.
    pub filter: String,
    /// Granted QoS.
    pub qos: u8,
    /// Whether the client's own messages are excluded.
    pub no_local: bool,
    /// Whether deliveries keep the RETAIN flag.
    pub retain_as_published: bool,
    /// Whether its messages are stored in the message log, so that they outlive a node.
    pub stored: bool,
    /// Whether the ACL rules let the client receive any of the selected topics; null if unknown,
    /// because no node holds the session.
    pub allowed: Option<bool>,
}

/// Selects subscribers. Exactly one of `topic` and `filter` is required.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct SubscriberQuery {
    /// The subscriptions that match this topic name
    pub topic: Option<String>,
    /// The subscriptions to exactly this topic filter, which may be shared
    pub filter: Option<String>,
    /// Maximum number of subscribers to list, 1-1000 (default 100)
    pub limit: Option<u32>,
}

/// The subscribers of all nodes, including offline persistent sessions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriberList {
    /// Up to `limit` subscribers, sorted by client ID.
    pub subscribers: Vec<SubscriberInfo>,
    /// Total number of selected subscriptions.
    pub total: u64,
    /// Names of the nodes that are up but did not respond, so that the list may be incomplete.
    pub unreachable: Vec<String>,
}

/// One subscription of one client. Only one member of a shared subscription gets each message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SubscriberInfo {
    /// MQTT client ID.
    pub client: String,
    /// Name of the node that holds the session; null if none does.
    pub node: Option<String>,
    /// Whether the client is connected.
    pub connected: bool,
    /// The subscription.
    pub subscription: SubscriptionInfo,
}
