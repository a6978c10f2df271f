//! Command handlers that begin, suspend and end leases. See `docs/design/liveness.md`.

use crate::cluster::event::EventKind;
use crate::cluster::lease::{Lease, MAX_LEASE_MS, Suspension, is_majority};
use crate::cluster::member::Member;
use crate::ids::{NodeId, Origin, Revision};
use crate::state::apply::membership;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};

/// Gives the sender a new lease, which ends any suspension.
pub(super) fn acquire(tx: &mut Transaction<'_>, duration_ms: u32) -> CommandResult {
    let node = tx.origin.node;
    let member = tx.view.member(node).ok_or(Rejection::NotAMember { node })?;
    let mut member = member.clone();
    if member.lease.is_suspended {
        let name = member.name.clone();
        tx.record_event(EventKind::Resumed { node, name });
    }
    member.lease = Lease {
        id: tx.revision,
        duration_ms: duration_ms.min(MAX_LEASE_MS),
        is_suspended: false,
    };
    tx.emit(Change::MemberSet(member));
    Ok(Reply::Done)
}

pub(super) fn suspend(tx: &mut Transaction<'_>, suspension: &Suspension) -> CommandResult {
    let node = suspension.node;
    let mut member = holder(tx, node, suspension.lease)?;
    // A core that has restarted since has forgotten its withdrawal.
    let is_witness = |voter: NodeId| {
        tx.view.member(voter).is_some_and(|core| {
            let current = Origin {
                node: voter,
                incarnation: core.incarnation,
            };
            suspension.witnesses.contains(&current)
        })
    };
    let has_majority = is_majority(&tx.core.rows.voters, is_witness);
    let are_voters_unchanged = tx.core.rows.voters_changed_at <= suspension.decided_at;
    if !has_majority || !are_voters_unchanged {
        return Err(Rejection::StaleLease);
    }
    if !member.lease.is_suspended {
        member.lease.is_suspended = true;
        let name = member.name.clone();
        tx.emit(Change::MemberSet(member));
        tx.record_event(EventKind::Suspended { node, name });
    }
    Ok(Reply::Done)
}

/// Marks a node down, provided that it has stayed suspended.
pub(super) fn expire(tx: &mut Transaction<'_>, node: NodeId, lease: Revision) -> CommandResult {
    let member = holder(tx, node, lease)?;
    if !member.lease.is_suspended {
        return Err(Rejection::StaleLease);
    }
    membership::member_down(tx, node, member.incarnation)
}

/// The member, if it is up and `lease` is its latest.
fn holder(tx: &Transaction<'_>, node: NodeId, lease: Revision) -> Result<Member, Rejection> {
    let member = tx.view.member(node).ok_or(Rejection::NotAMember { node })?;
    let is_latest = member.lease.id == lease;
    if !member.is_up() || !is_latest {
        return Err(Rejection::StaleLease);
    }
    Ok(member.clone())
}
