//! The port for what the API can ask about clients, whatever node serves them.

use crate::api::{
    BanPage, BanRequest, ClientInfo, ClientPage, PersistentSessionInfo, PersistentSessionPage,
    Problem, RoutePage,
};
use crate::control::Reply;

/// Which part of a long list is wanted: so many, from that one on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageRequest {
    pub from: Option<String>,
    pub limit: u32,
}

pub trait ClientService: Send + Sync {
    fn list_clients(&self, span: PageRequest) -> Reply<'_, ClientPage>;

    /// With its topic filters.
    fn show_client(&self, id: String) -> Reply<'_, ClientInfo>;

    /// Ends its connection and its session.
    fn kick_client(&self, id: String) -> Reply<'_, ()>;

    fn list_sessions(&self, span: PageRequest) -> Reply<'_, PersistentSessionPage>;

    /// So many of those with the most messages before them.
    fn neediest_sessions(&self, limit: u32) -> Reply<'_, PersistentSessionPage>;

    /// With its topic filters.
    fn show_session(&self, client: String) -> Reply<'_, PersistentSessionInfo>;

    fn list_routes(&self, span: PageRequest) -> Reply<'_, RoutePage>;

    /// Those that a message of that topic would take.
    fn match_routes(&self, topic: String, span: PageRequest) -> Reply<'_, RoutePage>;

    fn list_bans(&self, span: PageRequest) -> Reply<'_, BanPage>;

    /// Also ends the connections of those who are banned.
    fn ban(&self, request: BanRequest) -> Reply<'_, ()>;

    fn unban(&self, who: String) -> Reply<'_, ()>;
}

impl PageRequest {
    pub const DEFAULT: u32 = 100;
    pub const MAX: u32 = 1_000;

    pub(crate) fn check(from: Option<String>, limit: Option<u32>) -> Result<Self, Problem> {
        let limit = limit.unwrap_or(Self::DEFAULT);
        if !(1..=Self::MAX).contains(&limit) {
            let error = format!("limit is {limit}, and must be from 1 to {}", Self::MAX);
            return Err(Problem::new(crate::api::Code::Usage, error));
        }
        Ok(Self { from, limit })
    }
}
