//! Asks a shard's replicas for their copy of an entry. Entries with the same log ID are equal, so
//! this needs no leader and no quorum, and even a replica that cannot start responds.

use std::time::Duration;

use bytes::Bytes;
use quorate_model::ids::NodeId;
use quorate_model::message_log::ReplicaState;
use quorate_model::protocol::frame::{self, Format};
use quorate_raft_store::StoreError;
use quorate_raft_store::types::{Entry, LogId};
use quorate_transport::{Link, Service};
use rkyv::{Archive, Deserialize, Serialize};

use crate::message_log::server::LogServer;
use crate::message_log::shards::Shards;
use crate::message_log::{ShardLink, split_shard_number};
use crate::raft::wire::raft::{WireEntry, WireLogId};

const REQUEST: Format = Format::new(*b"QCPQ", 1);
const RESPONSE: Format = Format::new(*b"QCPS", 1);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The first protocol version with this request.
const MIN_PROTOCOL: u16 = 4;

#[derive(Debug, Archive, Serialize, Deserialize)]
enum Response {
    Intact(WireEntry),
    /// With the replica's first snapshot point from the entry on.
    Damaged {
        point: Option<u64>,
    },
    /// The entry was purged or replaced, or has not arrived.
    Absent {
        leader_term: Option<u64>,
    },
    Unknown,
}

/// What is known after asking for one entry.
#[derive(Debug)]
pub(super) enum Search {
    /// With the bytes that came from another core.
    Found(Entry, usize),
    NotFound {
        /// The log must be purged up to here to rid all replicas of the entry. `u64::MAX` if one
        /// has yet to take a snapshot point.
        point: u64,
        /// Whether a rebuild would get this replica past the entry: a leader does without it, or a
        /// core of an earlier release, which cannot be asked, may have it.
        can_rebuild: bool,
    },
}

/// The replicas of a shard, for one round of requests.
pub(super) struct Replicas<'a> {
    log: &'a LogServer,
    shard: u8,
    /// This core comes first, because it may still have the entry in its cache.
    nodes: Vec<NodeId>,
    /// Those that have failed to respond, and are not asked again. Any of them may have a copy.
    pub(super) silent: Vec<NodeId>,
}

impl<'a> Replicas<'a> {
    pub(super) fn of(log: &'a LogServer, shard: u8) -> Self {
        let core = log.peers.core();
        let mut nodes = vec![core.node()];
        core.read_local(|state| {
            let view = state.view();
            if let Some(placement) = view.log_layout().and_then(|layout| layout.shard(shard)) {
                let stored = placement.nodes(ReplicaState::has_data);
                nodes.extend(
                    stored.filter(|node| *node != core.node() && view.member(*node).is_some()),
                );
            }
            nodes[1..].sort_by_key(|node| view.member(*node).is_none_or(|member| !member.is_up()));
        });
        Self {
            log,
            shard,
            nodes,
            silent: Vec::new(),
        }
    }

    /// Asks one replica after the other, so that the entry is transferred only once.
    pub(super) async fn search(&mut self, id: LogId) -> Search {
        let mut last_point = id.index;
        let mut can_rebuild = false;
        for node in self.nodes.clone() {
            if !self.silent.contains(&node) {
                match self.ask(node, id).await {
                    Some((Response::Intact(entry), bytes)) if LogId::from(entry.id) == id => {
                        return Search::Found(entry.into_entry(), bytes);
                    }
                    Some((Response::Damaged { point }, _)) => {
                        last_point = last_point.max(point.unwrap_or(u64::MAX));
                    }
                    Some((Response::Absent { leader_term }, _)) => {
                        let is_peer = node != self.nodes[0];
                        can_rebuild |= is_peer && leader_term >= Some(id.leader_id.term);
                    }
                    _ => self.silent.push(node),
                }
            }
            let transport = self.log.peers.transport().get();
            let protocol = transport.and_then(|transport| transport.protocol(node));
            can_rebuild |= protocol.is_some_and(|protocol| protocol < MIN_PROTOCOL);
        }
        Search::NotFound {
            point: last_point,
            can_rebuild,
        }
    }

    /// An earlier release refuses the request as malformed.
    async fn ask(&self, node: NodeId, id: LogId) -> Option<(Response, usize)> {
        let peers = &self.log.peers;
        if node == peers.core().node() {
            return Some((look_up(&self.log.shards, self.shard, id).await, 0));
        }
        let link = ShardLink {
            number: self.shard,
            link: peers.transport().link(Service::Shard),
        };
        let request = frame::encode(REQUEST, &WireLogId::from(&id));
        let response = link.call(node, request.into(), TIMEOUT).await.ok()?;
        Some((frame::decode(RESPONSE, &response).ok()?, response.len()))
    }
}

/// Whether a message of `Service::Shard` is for [`serve`], and not for Raft.
pub(crate) fn is_request(message: &[u8]) -> bool {
    message
        .get(1..)
        .is_some_and(|request| request.starts_with(&REQUEST.kind))
}

pub(crate) async fn serve(shards: &Shards, message: Bytes) -> Bytes {
    let mut response = Response::Unknown;
    if let Some((number, request)) = split_shard_number(message)
        && let Ok(id) = frame::decode::<WireLogId>(REQUEST, &request)
    {
        response = look_up(shards, number, id.into()).await;
    }
    frame::encode(RESPONSE, &response).into()
}

async fn look_up(shards: &Shards, number: u8, id: LogId) -> Response {
    let Some(store) = shards.scrubber(number) else {
        return Response::Unknown;
    };
    let leader_term = shards
        .get(number)
        .and_then(|shard| shard.replica.leader_term());
    match store.run(move |store| store.entry(id)).await {
        Ok(Some(entry)) => Response::Intact(WireEntry::from_entry(&entry)),
        Ok(None) => Response::Absent { leader_term },
        Err(StoreError::Damaged { .. }) => Response::Damaged {
            point: store.point_from(id.index),
        },
        Err(_) => Response::Unknown,
    }
}

#[cfg(test)]
mod golden_tests;
