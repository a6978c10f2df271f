//! What only cores hold: owners of clients, removed nodes, applied requests,
//! join tokens, certificate authorities, the membership log, wills, sessions.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::cluster::event::Event;
use crate::ids::{Digest, NodeId, Revision, Timestamp};
use crate::limits::MAX_EVENTS;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::StoredWill;
use crate::state::digest::RowHasher;
use crate::state::schema::{
    Authorities, Events, Owners, Requests, Sessions, Subscriptions, Tokens, Tombstones, Wills,
};
use crate::state::session_index::SessionIndex;
use crate::state::table::Table;

/// Follows the tags of all tables.
const VOTERS_TAG: u8 = 12;

#[derive(Debug)]
pub(super) struct CoreTables {
    pub(super) rows: CoreRows,
    /// The owners table by node; derived.
    clients_of: BTreeSet<(NodeId, ClientId)>,
    /// Of the wills table, too.
    will_bytes: usize,
    due_wills: BTreeSet<(Timestamp, ClientId)>,
    pub(super) sessions: SessionIndex,
}

/// The part of the tables that is data; the rest is derived from it.
#[derive(Clone, Debug, Default)]
pub(super) struct CoreRows {
    pub(super) owners: Table<Owners>,
    pub(super) tombstones: Table<Tombstones>,
    pub(super) requests: Table<Requests>,
    pub(super) tokens: Table<Tokens>,
    pub(super) authorities: Table<Authorities>,
    pub(super) events: Table<Events>,
    pub(super) wills: Table<Wills>,
    pub(super) sessions: Table<Sessions>,
    /// Of those sessions.
    pub(super) subscriptions: Table<Subscriptions>,
    /// Of the latest membership entry, by which the next one is a change or not.
    pub(super) voters: BTreeSet<NodeId>,
}

impl CoreRows {
    pub(super) fn digest(&self) -> Digest {
        [
            self.owners.digest(),
            self.tombstones.digest(),
            self.requests.digest(),
            self.tokens.digest(),
            self.authorities.digest(),
            self.events.digest(),
            self.wills.digest(),
            self.sessions.digest(),
            self.subscriptions.digest(),
        ]
        .into_iter()
        .fold(voters_digest(&self.voters), Digest::with)
    }

    fn validate(&self) {
        self.owners.validate();
        self.tombstones.validate();
        self.requests.validate();
        self.tokens.validate();
        self.authorities.validate();
        self.events.validate();
        self.wills.validate();
        self.sessions.validate();
        self.subscriptions.validate();
    }
}

impl CoreTables {
    pub(super) fn from_rows(rows: CoreRows) -> Self {
        let owners = rows.owners.iter();
        let clients_of = owners.map(|(client, owner)| (owner.node, client.clone()));
        let weight = |(client, kept): (&ClientId, &StoredWill)| kept.weight(client);
        let due = |(client, kept): (&ClientId, &StoredWill)| Some((kept.due?, client.clone()));
        Self {
            clients_of: clients_of.collect(),
            will_bytes: rows.wills.iter().map(weight).sum(),
            due_wills: rows.wills.iter().filter_map(due).collect(),
            sessions: SessionIndex::of(&rows),
            rows,
        }
    }

    pub(super) fn owner(&self, client: &ClientId) -> Option<&Owner> {
        self.rows.owners.get(client)
    }

    pub(super) fn owners_from(
        &self,
        client: Option<&ClientId>,
    ) -> impl Iterator<Item = (&ClientId, &Owner)> {
        let from = client.cloned().map_or(Bound::Unbounded, Bound::Included);
        self.rows.owners.range((from, Bound::Unbounded))
    }

    pub(super) fn set_owner(&mut self, client: &ClientId, owner: Owner) {
        let (client, node) = (self.own_id(client), owner.node);
        if let Some(before) = self.rows.owners.insert(client.clone(), owner) {
            self.clients_of.remove(&(before.node, client.clone()));
        }
        self.clients_of.insert((node, client));
    }

    pub(super) fn release(&mut self, client: &ClientId) {
        if let Some(before) = self.rows.owners.remove(client) {
            self.clients_of.remove(&(before.node, client.clone()));
        }
    }

    pub(super) fn will(&self, client: &ClientId) -> Option<&StoredWill> {
        self.rows.wills.get(client)
    }

    pub(super) fn set_will(&mut self, client: &ClientId, kept: StoredWill) {
        self.remove_will(client);
        self.will_bytes += kept.weight(client);
        if let Some(due) = kept.due {
            self.due_wills.insert((due, client.clone()));
        }
        self.rows.wills.insert(client.clone(), kept);
    }

    pub(super) fn remove_will(&mut self, client: &ClientId) -> Option<StoredWill> {
        let kept = self.rows.wills.remove(client)?;
        self.will_bytes -= kept.weight(client);
        if let Some(due) = kept.due {
            self.due_wills.remove(&(due, client.clone()));
        }
        Some(kept)
    }

    pub(super) fn will_bytes(&self) -> usize {
        self.will_bytes
    }

    /// The one that has been due for the longest time.
    pub(super) fn will_due_by(&self, time: Timestamp) -> Option<(ClientId, StoredWill)> {
        let (_, client) = self.due_wills.first().filter(|(due, _)| *due <= time)?;
        Some((client.clone(), self.will(client)?.clone()))
    }

    /// A life of the node has ended: nobody serves its clients any more, and for those that
    /// do not come back in time others have to publish their wills.
    pub(super) fn release_all_of(&mut self, node: NodeId, time: Timestamp) {
        let clients: Vec<ClientId> = self
            .clients_of
            .range((node, ClientId::least())..)
            .take_while(|(holder, _)| *holder == node)
            .map(|(_, client)| client.clone())
            .collect();
        for client in &clients {
            self.free(client, time);
        }
    }

    /// The same for one client.
    pub(super) fn free(&mut self, client: &ClientId, time: Timestamp) {
        self.release(client);
        if let Some(kept) = self.will(client).cloned()
            && kept.due.is_none()
        {
            let delay_ms = u64::from(kept.will.delay_s) * 1_000;
            let due = Some(time.plus_millis(delay_ms));
            self.set_will(client, StoredWill { due, ..kept });
        }
        self.change_session(client, |session| {
            if session.ends.is_none() {
                session.lose_sight(time);
                session.end_after(time);
            }
        });
    }

    /// Adds to the membership log, which forgets its oldest event when it is full.
    pub(super) fn record(&mut self, revision: Revision, event: Event) {
        let events = &mut self.rows.events;
        let index = match events.last() {
            Some(((last, index), _)) if *last == revision => index + 1,
            _ => 0,
        };
        events.insert((revision, index), event);
        if events.len() > MAX_EVENTS
            && let Some(oldest) = events.first().map(|(key, _)| *key)
        {
            events.remove(&oldest);
        }
    }

    pub(super) fn validate(&self) {
        self.rows.validate();
        let derived = Self::from_rows(self.rows.clone());
        assert_eq!(self.will_bytes, derived.will_bytes);
        assert_eq!(self.due_wills, derived.due_wills);
        assert_eq!(self.sessions, derived.sessions);
        assert_eq!(self.rows.owners.len(), self.clients_of.len());
        for (client, owner) in self.rows.owners.iter() {
            assert!(self.clients_of.contains(&(owner.node, client.clone())));
        }
    }
}

fn voters_digest(voters: &BTreeSet<NodeId>) -> Digest {
    let mut hasher = RowHasher::new(VOTERS_TAG);
    hasher.number(voters.len() as u64);
    voters.iter().for_each(|voter| hasher.number(voter.get()));
    hasher.finish()
}
