//! Routes: `/api/v1/routes`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PageRequest;
use crate::client::{AdminClient, ClientError, escape};

/// One page of the cluster's routes, sorted by topic filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutePage {
    /// The routes on this page.
    pub routes: Vec<RouteInfo>,
    /// Total number of routes across all pages, counting each filter once per node.
    pub total: u64,
    /// Value of `from` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A topic filter and the nodes that matching messages are forwarded to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RouteInfo {
    /// MQTT topic filter.
    pub filter: String,
    /// Names of the nodes that have subscribers for this filter.
    pub nodes: Vec<String>,
}

impl AdminClient {
    pub async fn list_routes(&self, page: &PageRequest) -> Result<RoutePage, ClientError> {
        self.get(&page.path("/api/v1/routes")).await
    }

    /// Lists the routes whose filter matches `topic`.
    pub async fn match_routes(
        &self,
        topic: &str,
        page: &PageRequest,
    ) -> Result<RoutePage, ClientError> {
        let path = page.path("/api/v1/routes/match");
        self.get(&format!("{path}&topic={}", escape(topic))).await
    }
}
