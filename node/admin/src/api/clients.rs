//! MQTT clients: `/api/v1/clients`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PageRequest;
use crate::client::{AdminClient, ClientError, escape};

/// One page of the cluster's MQTT clients, sorted by client ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientPage {
    /// The clients on this page.
    pub clients: Vec<ClientInfo>,
    /// Total number of clients across all pages.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// An MQTT client and the node that serves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientInfo {
    /// MQTT client ID.
    pub id: String,
    /// Name of the node that owns the client's session.
    pub node: String,
    /// Session details; null if the owning node did not report them.
    pub session: Option<SessionInfo>,
}

/// A client's session, as reported by the node that owns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionInfo {
    /// Whether the client is currently connected.
    pub connected: bool,
    /// Remote address and port; null if the client is offline.
    pub address: Option<String>,
    /// Authenticated user name; null for an anonymous client.
    pub user: Option<String>,
    /// MQTT protocol version, such as `5.0`.
    pub protocol: String,
    /// Seconds of inactivity after which the client is disconnected; 0 means no timeout.
    pub keepalive_timeout_s: u32,
    /// Session expiry interval: seconds for which the session outlives its connection.
    pub expiry_s: u32,
    /// Number of subscriptions.
    pub subscriptions: u64,
    /// Number of messages queued for delivery to the client.
    pub queued: u64,
    /// Number of messages sent to the client but not yet acknowledged.
    pub inflight: u64,
    /// Subscribed topic filters, possibly truncated. Only populated for a single client.
    pub filters: Vec<String>,
}

impl AdminClient {
    pub async fn list_clients(&self, page: &PageRequest) -> Result<ClientPage, ClientError> {
        self.get(&page.path("/api/v1/clients")).await
    }

    pub async fn show_client(&self, id: &str) -> Result<ClientInfo, ClientError> {
        self.get(&format!("/api/v1/clients/{}", escape(id))).await
    }

    /// Disconnects the client and discards its session, even a persistent one.
    pub async fn kick_client(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/clients/{}", escape(id)))
            .await
    }
}
