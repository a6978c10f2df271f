//! The handlers for MQTT clients, their sessions and subscriptions, and messages.

mod bans;
pub(super) mod clients;
pub(super) mod diagnosis;
pub(super) mod paging;
pub(super) mod publish;
pub(super) mod retained;
pub(super) mod routes;
mod sessions;
pub(super) mod stored_rights;
pub(super) mod subscribers;
pub(super) mod trace;
pub(super) mod traffic;

use super::local_node::Router;

pub(super) fn router() -> Router {
    Router::new()
        .merge(bans::router())
        .merge(clients::router())
        .merge(diagnosis::router())
        .merge(publish::router())
        .merge(retained::router())
        .merge(routes::router())
        .merge(sessions::router())
        .merge(subscribers::router())
        .merge(trace::router())
        .merge(traffic::router())
}
