//! Releases this node's claims on client IDs, and obtains the right to publish wills.
//!
//! A will is stored in the cluster state with the claim of its client ID, in case its node fails.
//! Before publishing a will, a node must take it, with `TakeWill` or with a later claim. The
//! cluster lets one live node take each will, and offers it again until that node has removed it.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use quorate_model::ids::{Epoch, Revision};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::{PreviousWill, Will as StoredWill, WillId, WillKind};
use quorate_model::state::command::Command;
use quorate_mqtt::message::{Message, SessionNumber};

use crate::internode::proposals::{ClientWill, Continuation, DueWill};
use crate::state::session::SessionEntry;
use crate::state::turn::{Effect, Turn};
use crate::util::ids::ConnectionKey;

#[derive(Debug, Default)]
pub(crate) struct Releases {
    /// The releases that are held back during a reclaim (a repeated claim of a session's client
    /// ID), because they must carry the new claim's epoch. Keyed by session number, because a
    /// resync looks up every session.
    deferred: BTreeMap<u64, Vec<Release>>,
    /// The wills that this node has taken or cancelled, until their removal has committed.
    wills: BTreeMap<WillId, HeldWill>,
}

#[derive(Debug, Default)]
struct HeldWill {
    /// The will is being published or removed, so another grant of it is ignored. No grant can
    /// follow the removal, because replies arrive in commit order. False after a failure, until the
    /// cluster grants the will again.
    is_active: bool,
    /// Kept while it is being published, to request it again after a failure.
    publishing: Option<DueWill>,
    /// The connection whose close waits for the removal.
    closing: Option<ConnectionKey>,
}

/// A will to publish, a claim to give up, or both.
#[derive(Debug)]
struct Release {
    client: ClientId,
    will: Option<ClientWill>,
    /// Set if the claim must be released too: the estimated work of applying that command, counted
    /// as extra bytes towards the size limit of a Raft proposal.
    release_cost: Option<usize>,
}

impl Releases {
    /// Records that a will is being published or removed. Returns false if it already was.
    pub(crate) fn begin_will(&mut self, id: WillId) -> bool {
        let will = self.wills.entry(id).or_default();
        !mem::replace(&mut will.is_active, true)
    }

    pub(crate) fn keep_for_retry(&mut self, will: DueWill) {
        if let Some(held) = self.wills.get_mut(&will.id()) {
            held.publishing = Some(will);
        }
    }

    /// Records that a will's publication has failed or was postponed, and returns the will if it
    /// was kept. The caller must request it again, because the reply ends the suspension.
    pub(super) fn suspend_will(&mut self, id: &WillId) -> Option<DueWill> {
        let held = self.wills.get_mut(id)?;
        held.is_active = false;
        held.publishing.take()
    }

    /// Records that this node may have taken a will. The caller must request it again.
    pub(super) fn expect_will(&mut self, id: WillId) {
        self.wills.entry(id).or_default();
    }

    /// Forgets a will that is no longer this node's. Returns the connection whose close was waiting
    /// for the removal.
    pub(super) fn end_will(&mut self, id: &WillId) -> Option<ConnectionKey> {
        self.wills.remove(id)?.closing
    }

    pub(super) fn close_after_removal(&mut self, id: WillId, connection: ConnectionKey) {
        let will = HeldWill {
            is_active: true,
            publishing: None,
            closing: Some(connection),
        };
        self.wills.insert(id, will);
    }

    pub(super) fn is_will_active(&self, id: &WillId) -> bool {
        self.wills.get(id).is_some_and(|will| will.is_active)
    }

    pub(crate) fn has_active_wills(&self) -> bool {
        self.wills.values().any(|will| will.is_active)
    }

    /// Whether this node may yet publish the will of an earlier connection of `client`.
    pub(crate) fn holds_will_of(&self, client: &ClientId) -> bool {
        let first = WillId::of_client(client.clone(), Epoch::new(Revision::default()));
        let next = self.wills.range(first..).next();
        next.is_some_and(|(id, _)| id.client == *client && id.kind == WillKind::Client)
    }

    /// Requests the right to publish `will` and, if `release_cost` is set, gives up the claim.
    pub(super) fn release(
        &mut self,
        entry: &SessionEntry,
        will: Option<Arc<Message>>,
        release_cost: Option<usize>,
        turn: &mut Turn,
    ) {
        let client = entry.session.client_id();
        let will = will.map(|message| ClientWill {
            client: client.clone(),
            kind: WillKind::Client,
            author: Some(entry.access.identity().will_author(client, &message)),
            is_persistent: entry.persistent.is_some(),
            message,
        });
        let release = Release {
            client: client.clone(),
            will,
            release_cost,
        };
        match entry.stable_epoch() {
            Some(epoch) => release.propose(epoch, turn),
            None => {
                let number = entry.session.number();
                self.deferred.entry(number.0).or_default().push(release);
            }
        }
    }

    /// Proposes the session's deferred commands under the epoch of its reclaim. If the reclaim
    /// failed (`None`), they are dropped and another node handles the will.
    pub(super) fn finish(
        &mut self,
        session_number: SessionNumber,
        epoch: Option<Epoch>,
        turn: &mut Turn,
    ) {
        let releases = self.deferred.remove(&session_number.0);
        for release in releases.unwrap_or_default() {
            if let Some(epoch) = epoch {
                release.propose(epoch, turn);
            }
        }
    }
}

impl Release {
    fn propose(self, epoch: Epoch, turn: &mut Turn) {
        let client = self.client;
        if let Some(will) = self.will {
            request_will(DueWill { epoch, will }, turn);
        }
        if let Some(cost) = self.release_cost {
            turn.propose_with_cost(Command::Release { client, epoch }, cost);
        }
    }
}

/// Asks the cluster for the exclusive right to publish the will.
pub(super) fn request_will(will: DueWill, turn: &mut Turn) {
    let take_will = Command::TakeWill { id: will.id() };
    turn.propose(take_will, Continuation::Will(Box::new(will)));
}

/// Requests the right to publish a will that the cluster has offered to this node, because it
/// is due and has not been published. A node that is shutting down leaves it to another.
pub(crate) fn request_orphaned_will(id: WillId, will: &StoredWill, turn: &mut Turn) {
    if !turn.is_draining() {
        request_will(DueWill::from_stored(id, will, turn.now()), turn);
    }
}

/// Publishes the will of a client's previous connection, which this node received with a claim.
pub(crate) fn publish_previous_will(client: &ClientId, previous: &PreviousWill, turn: &mut Turn) {
    let id = WillId::of_client(client.clone(), previous.epoch);
    let will = DueWill::from_stored(id, &previous.will, turn.now());
    turn.emit(Effect::PublishWill(will));
}

#[cfg(test)]
mod tests {
    use quorate_model::retained::QoS;

    use super::*;
    use crate::runtime::fixture::{Fixture, epoch, message};

    #[test]
    fn release_during_a_reclaim_takes_the_will_first_and_under_the_new_epoch() {
        let mut fixture = Fixture::new();
        let mut releases = Releases::default();
        let session = fixture.session("a");
        fixture.sessions[session].is_reclaiming = true;
        let entry = &fixture.sessions[session];
        let will = message(QoS::AtMostOnce, b"").to_shared();
        let client = entry.session.client_id().clone();
        let epoch = epoch(7);
        releases.release(entry, Some(will), Some(0), &mut fixture.turn);
        assert!(fixture.proposed().is_empty());
        releases.finish(entry.session.number(), Some(epoch), &mut fixture.turn);
        let take_will = Command::TakeWill {
            id: WillId::of_client(client.clone(), epoch),
        };
        assert_eq!(
            fixture.proposed(),
            [take_will, Command::Release { client, epoch }]
        );
    }
}
