//! Raises the cluster version, and rejects nodes that are too old for it.

use crate::cluster::Cluster;
use crate::cluster::event::EventKind;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};

/// Does nothing if the cluster is at `version` or later.
pub(super) fn finalize(tx: &mut Transaction<'_>, version: u16) -> CommandResult {
    let Some(cluster) = tx
        .view
        .cluster()
        .filter(|cluster| cluster.version < version)
    else {
        return Ok(Reply::Done);
    };
    let mut members = tx.view.members();
    if let Some(member) = members.find(|member| member.blocks_upgrade_to(version)) {
        let node = member.id;
        return Err(Rejection::NodeTooOld { node, version });
    }
    drop(members);
    tx.emit(Change::ClusterSet(Cluster {
        version,
        ..cluster.clone()
    }));
    tx.record_event(EventKind::Upgraded { version });
    Ok(Reply::Done)
}

/// Checks that the sender, which supports versions up to `max_version`, may take part.
pub(super) fn check_sender(tx: &Transaction<'_>, max_version: u16) -> Result<(), Rejection> {
    let node = tx.origin.node;
    let version = tx.view.cluster_version();
    if max_version >= version {
        Ok(())
    } else {
        Err(Rejection::NodeTooOld { node, version })
    }
}
