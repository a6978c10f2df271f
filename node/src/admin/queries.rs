//! Passes each query of a member to the module that answers it.

use bytes::Bytes;
use quorate_model::ids::NodeId;

use super::config;
use super::local_node::LocalNode;
use super::members::{Query, encode};
use super::messaging::{clients, publish, routes, subscribers, trace};
use super::monitoring::report;

/// Returns an empty response for a malformed query.
pub(super) async fn answer(node: &LocalNode, query: &[u8]) -> Bytes {
    let Ok(query) = serde_json::from_slice(query) else {
        return Bytes::new();
    };
    match query {
        Query::Report => encode(&report::local_report(node)),
        Query::Stats { after_ms } => encode(&Ok(node.stats.after(after_ms))),
        Query::Config => encode(&Ok(config::local_config(node))),
        Query::Clients {
            ids,
            include_details,
        } => encode(&clients::local_clients(node, ids, include_details).await),
        Query::Disconnects { client, limit } => {
            encode(&clients::local_disconnects(node, client, limit))
        }
        Query::Subscribers(query) => encode(&subscribers::local_subscribers(node, &query).await),
        Query::UnownedSubscribers(query) => {
            encode(&subscribers::unowned_subscribers(node, &query).await)
        }
        Query::GroupMembers(groups) => encode(&routes::local_member_counts(node, groups)),
        Query::PollTrace {
            id,
            request,
            cursor,
        } => encode(&trace::poll_locally(node, id, &request, cursor)),
        Query::StopTrace { id } => encode(&node.broker().map(|broker| broker.tracer().stop(id))),
        Query::Publish(request) => encode(&publish::publish_locally(node, &request).await),
        Query::OutageLogin { key_hash } => encode(&Ok(node.quorum.outage_login(&key_hash))),
        Query::Relay {
            node: target,
            query,
        } => node.members.relay(NodeId::new(target), &query).await,
    }
}
