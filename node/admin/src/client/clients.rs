//! Questions about clients.

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{AdminClient, ClientError, WRITE_TIMEOUT};
use crate::api::{
    BanPage, BanRequest, ClientInfo, ClientPage, PersistentSessionInfo, PersistentSessionPage,
    RoutePage,
};
use crate::client_control::PageRequest;

impl AdminClient {
    pub async fn list_clients(&self, span: &PageRequest) -> Result<ClientPage, ClientError> {
        self.get(&paged("clients", span)).await
    }

    pub async fn show_client(&self, id: &str) -> Result<ClientInfo, ClientError> {
        self.get(&format!("/api/v1/clients/{}", encoded(id))).await
    }

    pub async fn kick_client(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/clients/{}", encoded(id)))
            .await
    }

    pub async fn list_sessions(
        &self,
        span: &PageRequest,
    ) -> Result<PersistentSessionPage, ClientError> {
        self.get(&paged("sessions", span)).await
    }

    pub async fn neediest_sessions(
        &self,
        limit: u32,
    ) -> Result<PersistentSessionPage, ClientError> {
        self.get(&format!("/api/v1/sessions/backlog?limit={limit}"))
            .await
    }

    pub async fn show_session(&self, client: &str) -> Result<PersistentSessionInfo, ClientError> {
        self.get(&format!("/api/v1/sessions/by-client/{}", encoded(client)))
            .await
    }

    pub async fn list_routes(&self, span: &PageRequest) -> Result<RoutePage, ClientError> {
        self.get(&paged("routes", span)).await
    }

    pub async fn match_routes(
        &self,
        topic: &str,
        span: &PageRequest,
    ) -> Result<RoutePage, ClientError> {
        let path = paged("routes/match", span);
        self.get(&format!("{path}&topic={}", encoded(topic))).await
    }

    pub async fn list_bans(&self, span: &PageRequest) -> Result<BanPage, ClientError> {
        self.get(&paged("bans", span)).await
    }

    pub async fn ban(&self, request: &BanRequest) -> Result<(), ClientError> {
        self.post("/api/v1/bans", request).await
    }

    pub async fn unban(&self, who: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/bans/{}", encoded(who))).await
    }

    async fn delete(&self, path: &str) -> Result<(), ClientError> {
        let answer = self.exchange(Method::DELETE, path, None, WRITE_TIMEOUT);
        self.decode(&answer.await?)
    }
}

fn paged(what: &str, span: &PageRequest) -> String {
    let from = span.from.as_deref().map(encoded);
    let from = from.map_or_else(String::new, |from| format!("&from={from}"));
    format!("/api/v1/{what}?limit={}{from}", span.limit)
}

/// Ids, topics and names may have any letter in them.
fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
