//! The most recent disconnects on this node, which are kept after their sessions end.

use std::collections::VecDeque;
use std::net::IpAddr;

use parking_lot::Mutex;
use quorate_model::ids::{Epoch, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::event::DisconnectCause;

const CAPACITY: usize = 10_000;

#[derive(Clone, Debug)]
pub struct Disconnect {
    pub client: ClientId,
    pub address: IpAddr,
    pub time: Timestamp,
    pub epoch: Epoch,
    pub cause: DisconnectCause,
}

/// Holds the newest first, and forgets the oldest when it is full.
#[derive(Debug, Default)]
pub(crate) struct RecentDisconnects(Mutex<VecDeque<Disconnect>>);

impl RecentDisconnects {
    pub(crate) fn record(&self, disconnect: Disconnect) {
        let mut recent = self.0.lock();
        recent.truncate(CAPACITY - 1);
        recent.push_front(disconnect);
    }

    pub(crate) fn newest(&self, client: Option<&ClientId>, limit: usize) -> Vec<Disconnect> {
        let recent = self.0.lock();
        let is_selected = |entry: &&Disconnect| client.is_none_or(|client| *client == entry.client);
        recent
            .iter()
            .filter(is_selected)
            .take(limit)
            .cloned()
            .collect()
    }
}
