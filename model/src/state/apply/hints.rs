//! Maintains the record of which nodes hold hints for other nodes.

use crate::cluster::hints::{HintStatus, Hints};
use crate::ids::{NodeId, Origin};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::Reply;

/// Records the status of the origin's hints for `peer`. Nothing is recorded for an incarnation that
/// has ended, because a node that rejoins disconnects its subscribers anyway.
pub(super) fn report(tx: &mut Transaction<'_>, peer: Origin, status: HintStatus) -> CommandResult {
    let member = tx.view.member(peer.node);
    if member.is_some_and(|member| member.is_up() && member.incarnation == peer.incarnation) {
        let mut hints = tx.view.hints(peer.node).cloned().unwrap_or_default();
        hints.set_holder(tx.origin.node, status != HintStatus::Delivered);
        if status == HintStatus::Overflowed {
            hints.lost_at = Some(tx.revision);
        }
        set(tx, peer.node, hints);
    }
    Ok(Reply::Done)
}

/// Forgets the hints for `node`, whose incarnation has ended, and marks the ones it held as lost.
pub(super) fn end_incarnation(tx: &mut Transaction<'_>, node: NodeId) {
    set(tx, node, Hints::default());
    let rows = tx.view.tables.hints.iter();
    let held: Vec<_> = rows
        .filter(|(_, hints)| hints.holders.contains(&node))
        .map(|(peer, hints)| (*peer, hints.clone()))
        .collect();
    for (peer, mut hints) in held {
        hints.set_holder(node, false);
        hints.lost_at = Some(tx.revision);
        set(tx, peer, hints);
    }
}

fn set(tx: &mut Transaction<'_>, node: NodeId, hints: Hints) {
    let hints = Some(hints).filter(|hints| *hints != Hints::default());
    if tx.view.hints(node) != hints.as_ref() {
        tx.emit(Change::HintsSet { node, hints });
    }
}
