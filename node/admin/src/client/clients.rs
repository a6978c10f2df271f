//! The admin HTTP API client's calls for MQTT clients, persistent sessions, routes and bans. A
//! *route* lists the nodes that have subscribers for a topic filter.

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{AdminClient, ClientError, WRITE_TIMEOUT};
use crate::api::{
    BanPage, BanRequest, ClientInfo, ClientPage, PersistentSessionInfo, PersistentSessionPage,
    RoutePage,
};
use crate::client_service::PageRequest;

impl AdminClient {
    pub async fn list_clients(&self, page: &PageRequest) -> Result<ClientPage, ClientError> {
        self.get(&page_path("clients", page)).await
    }

    pub async fn show_client(&self, id: &str) -> Result<ClientInfo, ClientError> {
        self.get(&format!("/api/v1/clients/{}", percent_encode(id)))
            .await
    }

    /// Disconnects the client and discards its session, even a persistent one.
    pub async fn kick_client(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/clients/{}", percent_encode(id)))
            .await
    }

    pub async fn list_sessions(
        &self,
        page: &PageRequest,
    ) -> Result<PersistentSessionPage, ClientError> {
        self.get(&page_path("sessions", page)).await
    }

    /// Lists the `limit` persistent sessions with the largest backlog of undelivered messages.
    pub async fn list_sessions_by_backlog(
        &self,
        limit: u32,
    ) -> Result<PersistentSessionPage, ClientError> {
        self.get(&format!("/api/v1/sessions/backlog?limit={limit}"))
            .await
    }

    pub async fn show_session(&self, client: &str) -> Result<PersistentSessionInfo, ClientError> {
        self.get(&format!(
            "/api/v1/sessions/by-client/{}",
            percent_encode(client)
        ))
        .await
    }

    pub async fn list_routes(&self, page: &PageRequest) -> Result<RoutePage, ClientError> {
        self.get(&page_path("routes", page)).await
    }

    /// Lists the routes whose filter matches `topic`.
    pub async fn match_routes(
        &self,
        topic: &str,
        page: &PageRequest,
    ) -> Result<RoutePage, ClientError> {
        let path = page_path("routes/match", page);
        self.get(&format!("{path}&topic={}", percent_encode(topic)))
            .await
    }

    pub async fn list_bans(&self, page: &PageRequest) -> Result<BanPage, ClientError> {
        self.get(&page_path("bans", page)).await
    }

    pub async fn ban(&self, request: &BanRequest) -> Result<(), ClientError> {
        self.post("/api/v1/bans", request).await
    }

    /// Lifts the ban on `subject`, which is `client:ID`, `user:NAME` or `address:IP`.
    pub async fn unban(&self, subject: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/bans/{}", percent_encode(subject)))
            .await
    }

    async fn delete(&self, path: &str) -> Result<(), ClientError> {
        let response = self.call(Method::DELETE, path, None, WRITE_TIMEOUT);
        self.decode(&response.await?)
    }
}

/// Builds the path and query that request one page of `resource`: at most `page.limit` items,
/// starting at the key `page.from`.
fn page_path(resource: &str, page: &PageRequest) -> String {
    let from = page.from.as_deref().map(percent_encode);
    let from = from.map_or_else(String::new, |from| format!("&from={from}"));
    format!("/api/v1/{resource}?limit={}{from}", page.limit)
}

/// Escapes a client ID, topic or name, which may contain any character, for use in a URL.
fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
