//! Retained messages: `/api/v1/retained`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{MessageProperties, Payload};

/// Restricts a list of retained messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainedFilter {
    /// Only the topics that match this MQTT topic filter
    pub filter: Option<String>,
    /// Only the topics that contain this text, ignoring ASCII case
    pub search: Option<String>,
}

/// One page of the retained messages, sorted by topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetainedPage {
    /// The messages on this page, each with the first 128 bytes of its payload and no properties.
    pub messages: Vec<RetainedMessage>,
    /// Total number of selected messages across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The retained message of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetainedMessage {
    /// Topic name.
    pub topic: String,
    /// Stands for the topic in a GET or DELETE request; null unless the topic exceeds 1024 bytes.
    pub short_topic: Option<String>,
    /// QoS with which it was published.
    pub qos: u8,
    /// The payload.
    pub payload: Payload,
    /// MQTT 5 properties.
    pub properties: MessageProperties,
    /// Name of the user that published it; null if the publisher was anonymous.
    pub user: Option<String>,
    /// Revision (Raft log index) at which it was stored.
    pub revision: u64,
    /// Expiry time in RFC 3339 format; null if it does not expire.
    pub expires: Option<String>,
}

/// The result of deleting retained messages. One request works for a few seconds at most.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetainedDeleted {
    /// Number of messages that this request deleted.
    pub deleted: u64,
    /// Number of matching messages that are left. Repeat the request until this is 0.
    pub remaining: u64,
}
