//! Who serves a client, and what becomes of its will.

use crate::cluster::rules;
use crate::cluster::rules::ClaimRefusal;
use crate::ids::{Epoch, NodeId};
use crate::limits::{MAX_HANDED_BYTES, MAX_WILL_BYTES};
use crate::mutant::Mutant;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::{StoredWill, Will};
use crate::state::apply::execute::{Decision, Execution, too_large};
use crate::state::notice::Notice;
use crate::state::reply::{CommandLimit, Rejection, Reply};

/// How many wills one offer tells of.
const MAX_OFFERED: usize = 1_000;
/// Who has not taken them by then does not.
const OFFERED_AGAIN_MS: u64 = 3_000;

impl Execution<'_> {
    /// Of a client that leaves nothing behind, and finds nothing either. A session that is a user's
    /// ends only with a claim that says whose it is.
    pub(in crate::state) fn claim(
        &mut self,
        client: &ClientId,
        expected: Option<Epoch>,
        will: Option<&Will>,
    ) -> Decision {
        let kept = self.core.rows.sessions.get(client);
        if client.to_group().is_some() {
            return Err(Rejection::OtherUser);
        }
        if kept.is_some_and(|kept| kept.user.is_some() && !kept.is_over(self.time)) {
            return Err(Rejection::OtherUser);
        }
        self.check_claim(client, expected, will, true)?;
        self.end_session(client);
        Ok(self.take_anew(client, will))
    }

    /// The client finds nothing but the will of its last connection.
    pub(in crate::state) fn take_anew(&mut self, client: &ClientId, will: Option<&Will>) -> Reply {
        let (epoch, inherited) = self.take_client(client, will);
        match inherited {
            Some(will) => Reply::Inherited { epoch, will },
            None => Reply::Claimed { epoch },
        }
    }

    /// Checks the epoch and charges the claim to the request's budget. `touches_subscriptions`
    /// is set if the claim returns, moves or deletes the session's subscriptions.
    pub(in crate::state) fn check_claim(
        &mut self,
        client: &ClientId,
        expected: Option<Epoch>,
        will: Option<&Will>,
        touches_subscriptions: bool,
    ) -> Result<(), Rejection> {
        let present = self.core.owner(client);
        let expected = match self.planted.is(Mutant::ClaimWithoutCompare) {
            true => present.map(|owner| owner.epoch),
            false => expected,
        };
        rules::check_claim(present, expected, self.revision).map_err(claim_lost)?;
        let inherited = self.core.will(client).map_or(0, |kept| kept.will.bytes());
        let handed = match touches_subscriptions {
            true => inherited + self.core.subscription_bytes(client),
            false => inherited,
        };
        if handed > 0 && self.handed_bytes > 0 && self.handed_bytes + handed > MAX_HANDED_BYTES {
            // It goes with the next request.
            let current = present.map(|owner| owner.epoch);
            return Err(Rejection::ClaimLost { current });
        }
        if let Some(will) = will
            && self.core.will_bytes() + StoredWill::of(will, self.revision).weight(client)
                > MAX_WILL_BYTES
        {
            return Err(too_large(CommandLimit::Wills, MAX_WILL_BYTES));
        }
        self.handed_bytes += handed;
        Ok(())
    }

    /// The origin serves the client from now on. Returns the will of its last connection.
    pub(in crate::state) fn take_client(
        &mut self,
        client: &ClientId,
        will: Option<&Will>,
    ) -> (Epoch, Option<Will>) {
        let epoch = Epoch::new(self.revision);
        let present = self.core.owner(client);
        if let Some(before) = present.filter(|before| before.node != self.origin.node) {
            let client = client.clone();
            let notice = Notice::Taken { client, epoch };
            self.notices.push((before.node, notice));
        }
        let owner = Owner {
            node: self.origin.node,
            incarnation: self.origin.incarnation,
            epoch,
        };
        self.core.set_owner(client, owner);
        let inherited = self.core.remove_will(client);
        if let Some(will) = will {
            self.core
                .set_will(client, StoredWill::of(will, self.revision));
        }
        (epoch, inherited.map(|kept| kept.will))
    }

    /// Its will goes with it: who has one to publish has taken it before.
    pub(in crate::state) fn release(&mut self, client: &ClientId, epoch: Epoch) -> Decision {
        let present = self.core.owner(client);
        rules::check_release(present, self.origin, epoch).map_err(claim_lost)?;
        self.end_session(client);
        self.core.release(client);
        self.core.remove_will(client);
        Ok(Reply::Done)
    }

    /// As long as its client is served, only who serves it may.
    pub(in crate::state) fn take_will(&mut self, client: &ClientId, epoch: Epoch) -> Decision {
        let kept = self.core.will(client);
        let kept = kept.filter(|kept| kept.epoch == epoch);
        let owner = self.core.owner(client);
        let is_own = owner.is_some_and(|owner| owner.node == self.origin.node);
        if !kept.is_some_and(|kept| kept.due.is_some() || is_own) {
            return Err(Rejection::NoSuchWill);
        }
        self.core.remove_will(client);
        Ok(Reply::Done)
    }

    pub(in crate::state) fn offer_wills(&mut self, to: NodeId) -> Decision {
        let member = self.view.member(to);
        if !member.is_some_and(|member| member.is_up() && member.roles.is_replicant()) {
            return Err(Rejection::NotAMember { node: to });
        }
        let mut bytes = 0;
        for _ in 0..MAX_OFFERED {
            let Some((client, kept)) = self.core.will_due_by(self.time) else {
                break;
            };
            let weight = kept.weight(&client);
            if bytes > 0 && bytes + weight > MAX_HANDED_BYTES {
                break;
            }
            bytes += weight;
            let notice = Notice::WillDue {
                client: client.clone(),
                will: kept.will.clone(),
                epoch: kept.epoch,
            };
            self.notices.push((to, notice));
            let due = Some(self.time.plus_millis(OFFERED_AGAIN_MS));
            self.core.set_will(&client, StoredWill { due, ..kept });
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn kick(&mut self, client: &ClientId) -> Decision {
        if client.to_group().is_some() {
            // It ends with its members.
            return Err(Rejection::NoSuchClient);
        }
        let Some(owner) = self.core.owner(client) else {
            if !self.core.rows.sessions.contains(client) {
                return Err(Rejection::NoSuchClient);
            }
            self.end_session(client);
            return Ok(Reply::Done);
        };
        let notice = Notice::Kicked {
            client: client.clone(),
            epoch: owner.epoch,
        };
        self.notices.push((owner.node, notice));
        Ok(Reply::Done)
    }
}

fn claim_lost(refusal: ClaimRefusal) -> Rejection {
    Rejection::ClaimLost {
        current: refusal.current,
    }
}
