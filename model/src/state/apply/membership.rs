//! Command handlers for cluster membership: forming the cluster, admitting nodes, marking them up
//! or down, and removing them.
//!
//! See `docs/design/membership.md` for the protocol and its invariants.

use std::collections::BTreeSet;

use crate::cluster::alarm::LogAlarm;
use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::event::EventKind;
use crate::cluster::lease::Lease;
use crate::cluster::member::{Liveness, Member, exceeded_attribute_limit};
use crate::cluster::{Cluster, ClusterName, rules};
use crate::ids::{ClusterId, Incarnation, NodeId, Origin};
use crate::limits::{MAX_CORES, MAX_MEMBERS};
use crate::state::apply::transaction::{CommandResult, Transaction, too_large};
use crate::state::apply::{hints, tokens, upgrade};
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};

pub(super) fn form(
    tx: &mut Transaction<'_>,
    id: ClusterId,
    name: &ClusterName,
    founders: &[Member],
) -> CommandResult {
    if tx.view.cluster().is_some() {
        return Err(Rejection::AlreadyFormed);
    }
    check_founders(founders)?;

    let version = founders.iter().map(|founder| founder.max_version).min();
    tx.emit(Change::ClusterSet(Cluster {
        id,
        name: name.clone(),
        formed_at: tx.time,
        version: version.ok_or(Rejection::InvalidFounders)?,
        awaited_cores: 0,
    }));
    for founder in founders {
        tx.emit(Change::MemberSet(founder.clone()));
    }
    tx.record_event(EventKind::Formed { name: name.clone() });
    Ok(Reply::Done)
}

/// Only the entry that forms the cluster can begin the wait, so that a founder that repeats its
/// commands cannot interrupt a cluster that is serving.
pub(super) fn await_cores(tx: &mut Transaction<'_>, count: u16) -> CommandResult {
    let may_change = count == 0 || tx.was_previous_accepted;
    if let Some(cluster) = tx.view.cluster().filter(|_| may_change) {
        tx.emit(Change::ClusterSet(Cluster {
            awaited_cores: count,
            ..cluster.clone()
        }));
    }
    Ok(Reply::Done)
}

/// Admits `candidate`, in place of the core `predecessor` if one is given. It is down until it
/// sends its first `member_up`.
pub(super) fn add_member(
    tx: &mut Transaction<'_>,
    candidate: &Candidate,
    credential: JoinCredential,
    predecessor: Option<Origin>,
) -> CommandResult {
    let member = tx.view.member(candidate.id).cloned();
    // A member that repeats its join is identified by its key, because its credential may have
    // expired or been revoked since.
    let is_rejoin = member
        .as_ref()
        .is_some_and(|member| member.key == candidate.key);
    if !is_rejoin {
        tokens::check_credential(tx, candidate, credential)?;
    }
    let has_tombstone = tx.core.rows.tombstones.contains(&candidate.id);
    // A repeated request finds its predecessor already gone.
    let predecessor = predecessor.filter(|_| member.is_none());
    if let Some(predecessor) = predecessor {
        check_predecessor(tx, candidate, predecessor)?;
    }
    let predecessor = predecessor.map(|origin| origin.node);
    let others = tx.view.members();
    let others = others.filter(|member| Some(member.id) != predecessor);
    let replaced = rules::check_join(others, has_tombstone, candidate, tx.time);
    let replaced = replaced.map_err(Rejection::Join)?.or(predecessor);
    let Candidate {
        id,
        name,
        roles,
        key,
        addresses,
        version,
    } = candidate.clone();
    // A repeated join only updates the member's addresses and version.
    if let Some(member) = member {
        tx.emit(Change::MemberSet(Member {
            addresses,
            version,
            ..member
        }));
        return Ok(Reply::Done);
    }
    if let Some(replaced_node) = replaced {
        remove_member(tx, replaced_node)?;
    }
    tokens::consume_credential(tx, id, credential);
    tx.emit(Change::MemberSet(Member {
        id,
        name: name.clone(),
        roles,
        key,
        addresses,
        version,
        // Admission has checked this much. `member_up` reports the rest.
        max_version: tx.view.cluster_version(),
        memory_limit: None,
        incarnation: Incarnation::new(0),
        liveness: Liveness::Down { since: tx.time },
        lease: Lease::default(),
        retiring: false,
    }));
    tx.record_event(EventKind::Admitted {
        node: id,
        name,
        roles,
        credential,
    });
    Ok(Reply::Done)
}

/// Only a core may replace a core, and only the incarnation that was found to be unreachable.
fn check_predecessor(
    tx: &Transaction<'_>,
    candidate: &Candidate,
    Origin { node, incarnation }: Origin,
) -> Result<(), Rejection> {
    let member = tx.view.member(node).filter(|member| {
        member.name == candidate.name && member.roles.is_core() && candidate.roles.is_core()
    });
    let current = member.ok_or(Rejection::NotAMember { node })?.incarnation;
    if current != incarnation {
        return Err(Rejection::IncarnationMismatch { node, current });
    }
    Ok(())
}

/// Marks the sender up as a new incarnation, or updates the addresses and version of its
/// current one. An incarnation that has been marked down cannot come up again.
pub(super) fn member_up(
    tx: &mut Transaction<'_>,
    incarnation: Incarnation,
    addresses: &[String],
    version: &str,
    max_version: u16,
    memory_limit: Option<u64>,
) -> CommandResult {
    upgrade::check_sender(tx, max_version)?;
    let node = tx.origin.node;
    let member = tx.view.member(node).ok_or(Rejection::NotAMember { node })?;
    let current = member.incarnation;
    let is_new_incarnation = incarnation > current;
    let is_current_incarnation = incarnation == current && member.is_up();
    if incarnation != tx.origin.incarnation || !(is_new_incarnation || is_current_incarnation) {
        return Err(Rejection::IncarnationMismatch { node, current });
    }
    if let Some((kind, limit)) = exceeded_attribute_limit(addresses, version) {
        return Err(too_large(kind, limit));
    }
    let has_changed =
        is_new_incarnation || member.addresses != addresses || member.version != version;
    let name = member.name.clone();
    let mut member = Member {
        addresses: addresses.to_vec(),
        version: version.to_owned(),
        max_version,
        memory_limit,
        incarnation,
        liveness: Liveness::Up,
        ..member.clone()
    };
    if is_new_incarnation {
        member.lease = Lease {
            id: tx.revision,
            ..Lease::default()
        };
        end_incarnation(tx, node);
    }
    tx.emit(Change::MemberSet(member));
    if has_changed {
        tx.record_event(EventKind::Up {
            node,
            name,
            incarnation,
            addresses: addresses.to_vec(),
        });
    }
    Ok(Reply::Done)
}

pub(in crate::state) fn member_down(
    tx: &mut Transaction<'_>,
    node: NodeId,
    incarnation: Incarnation,
) -> CommandResult {
    let member = tx.view.member(node).ok_or(Rejection::NotAMember { node })?;
    let current = member.incarnation;
    if incarnation != current {
        return Err(Rejection::IncarnationMismatch { node, current });
    }
    if member.is_up() {
        let name = member.name.clone();
        let liveness = Liveness::Down { since: tx.time };
        let member = Member {
            liveness,
            ..member.clone()
        };
        end_incarnation(tx, node);
        tx.emit(Change::MemberSet(member));
        tx.record_event(EventKind::Down {
            node,
            name,
            incarnation,
        });
    }
    Ok(Reply::Done)
}

/// Marks `node` as leaving (`retiring`), which cannot be undone. It stays a member until
/// `remove_member`. Fails if it is a core and all other cores are leaving too.
pub(super) fn retire_member(
    tx: &mut Transaction<'_>,
    node: NodeId,
    requested_by: NodeId,
) -> CommandResult {
    let member = tx.view.member(node).ok_or(Rejection::NotAMember { node })?;
    if member.retiring {
        return Ok(Reply::Done);
    }
    check_not_last_core(tx, member)?;
    let name = member.name.clone();
    let retiring = Member {
        retiring: true,
        ..member.clone()
    };
    tx.emit(Change::MemberSet(retiring));
    tx.record_event_by(requested_by, EventKind::Leaving { node, name });
    Ok(Reply::Done)
}

pub(super) fn remove_member(tx: &mut Transaction<'_>, node: NodeId) -> CommandResult {
    let member = tx.view.member(node).ok_or(Rejection::NotAMember { node })?;
    check_not_last_core(tx, member)?;
    forget(tx, &member.clone());
    Ok(Reply::Done)
}

/// Removes a member unconditionally.
pub(in crate::state) fn forget(tx: &mut Transaction<'_>, member: &Member) {
    let node = member.id;
    let name = member.name.clone();
    // Record the event first: if a node removes itself, its name must still be resolvable.
    tx.record_event(EventKind::Removed { node, name });
    end_incarnation(tx, node);
    // Forget the node's last request, which was kept to deduplicate retries.
    tx.core.rows.requests.remove(&node);
    tx.core.rows.tombstones.insert(node, tx.revision);
    let alarm = LogAlarm::FullDisk(node);
    if tx.view.has_alarm(&alarm) {
        tx.emit(Change::AlarmCleared(alarm));
    }
    tx.emit(Change::MemberRemoved { node });
}

/// Cores that are leaving do not count as remaining.
fn check_not_last_core(tx: &Transaction<'_>, member: &Member) -> Result<(), Rejection> {
    let remains = |other: &Member| other.id != member.id && other.is_staying_core();
    if member.roles.is_core() && !tx.view.members().any(remains) {
        return Err(Rejection::LastCore);
    }
    Ok(())
}

/// Drops the routes of the node's current incarnation and makes orphans of its clients. It visits
/// neither, and only frees the pages that count the references to its routes.
fn end_incarnation(tx: &mut Transaction<'_>, node: NodeId) {
    hints::end_incarnation(tx, node);
    if let Some(member) = tx.view.member(node) {
        let incarnation = member.incarnation;
        tx.core.end_incarnation(Origin { node, incarnation });
    }
    for holder in [node, node.reader()] {
        if tx.view.tables.routes.has_holder(holder) {
            tx.emit(Change::RoutesDropped { node: holder });
        }
    }
}

fn check_founders(founders: &[Member]) -> Result<(), Rejection> {
    let ids: BTreeSet<_> = founders.iter().map(|member| member.id).collect();
    let names: BTreeSet<_> = founders.iter().map(|member| &member.name).collect();
    let all_distinct = ids.len() == founders.len() && names.len() == founders.len();
    let is_valid = |member: &Member| {
        member.id.is_real_node() && member.is_up() && !member.retiring && member.is_within_limits()
    };
    let all_valid = founders.iter().all(is_valid);
    let core_count = founders.iter().filter(|m| m.roles.is_core()).count();
    let within_limits = core_count <= MAX_CORES && founders.len() <= MAX_MEMBERS;
    if all_distinct && all_valid && core_count > 0 && within_limits {
        Ok(())
    } else {
        Err(Rejection::InvalidFounders)
    }
}
