//! The part of the admin API that concerns MQTT clients, persistent sessions, routes and bans. A
//! route is a topic filter and a node that has subscribers for it.
//!
//! These operations are cluster-wide: any node can serve them, whichever node a client is connected
//! to.

use crate::api::{
    BanPage, BanRequest, ClientInfo, ClientPage, PersistentSessionInfo, PersistentSessionPage,
    Problem, RoutePage,
};
use crate::service::Reply;

/// Selects one page of a sorted list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageRequest {
    /// Sort key (such as a client ID) at which the page starts, inclusive. `None` starts at the
    /// beginning of the list.
    pub from: Option<String>,
    /// Maximum number of items.
    pub limit: u32,
}

/// Operations on MQTT clients that a node provides to the admin API. A `Reply` is a future that
/// yields the result or a `Problem`, the API's error type.
pub trait ClientService: Send + Sync {
    fn list_clients(&self, page: PageRequest) -> Reply<'_, ClientPage>;

    /// Returns one client, including its topic filters.
    fn show_client(&self, id: String) -> Reply<'_, ClientInfo>;

    /// Disconnects a client and discards its session.
    fn kick_client(&self, id: String) -> Reply<'_, ()>;

    fn list_sessions(&self, page: PageRequest) -> Reply<'_, PersistentSessionPage>;

    /// Returns the `limit` persistent sessions that are furthest behind in consuming the messages
    /// stored for them.
    fn list_sessions_by_backlog(&self, limit: u32) -> Reply<'_, PersistentSessionPage>;

    /// Returns one persistent session, including its topic filters.
    fn show_session(&self, client: String) -> Reply<'_, PersistentSessionInfo>;

    fn list_routes(&self, page: PageRequest) -> Reply<'_, RoutePage>;

    /// Returns the routes whose filter matches `topic`.
    fn match_routes(&self, topic: String, page: PageRequest) -> Reply<'_, RoutePage>;

    fn list_bans(&self, page: PageRequest) -> Reply<'_, BanPage>;

    /// Adds a ban and disconnects the clients that it covers.
    fn ban(&self, request: BanRequest) -> Reply<'_, ()>;

    /// Removes the ban on `subject`, which is `client:ID`, `user:NAME` or `address:IP`.
    fn unban(&self, subject: String) -> Reply<'_, ()>;
}

impl PageRequest {
    pub const DEFAULT_LIMIT: u32 = 100;
    pub const MAX_LIMIT: u32 = 1_000;

    /// Validates query parameters and applies the default limit.
    pub(crate) fn from_query(from: Option<String>, limit: Option<u32>) -> Result<Self, Problem> {
        let limit = limit.unwrap_or(Self::DEFAULT_LIMIT);
        if !(1..=Self::MAX_LIMIT).contains(&limit) {
            let error = format!(
                "limit must be between 1 and {}, got {limit}",
                Self::MAX_LIMIT
            );
            return Err(Problem::new(crate::api::Code::Usage, error));
        }
        Ok(Self { from, limit })
    }
}
