//! Verifies a backup file, and restores it into a data directory while no node runs there.
//!
//! The functions are not generic over the reader, so that the decoder is compiled with this crate's
//! optimisation level and not with its caller's.

use std::io::Read;

use quorate_model::admin::{AuditRecord, SOCKET_ACTOR};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId, Timestamp};
use quorate_model::state::{Rebuild, RebuildKind, RestoredConnectors};

use crate::backup::file::{BackupError, BackupHeader, Decoder};
use crate::backup::omission::Omission;
use crate::backup::rebuild::{self, Contents};
use crate::local::identity::{MembershipState, NodeIdentity};
use crate::local::platform::Platform;

pub struct VerifiedBackup {
    pub header: BackupHeader,
    pub contents: Contents,
    pub omissions: Vec<Omission>,
}

/// Checks that a backup is complete and undamaged, in constant memory.
pub fn check_backup_integrity(file: &mut dyn Read) -> Result<BackupHeader, BackupError> {
    let (header, mut decoder) = Decoder::open(file)?;
    while decoder.next_record()?.is_some() {}
    Ok(header)
}

/// Reads a whole backup, and checks that this build can restore it.
pub fn verify_backup(file: &mut dyn Read) -> Result<VerifiedBackup, BackupError> {
    let (header, mut decoder) = Decoder::open(file)?;
    let contents = rebuild::check(&mut || decoder.next_record())?;
    Ok(VerifiedBackup {
        header,
        contents,
        omissions: decoder.omissions.unwrap_or_default(),
    })
}

/// Writes a backup's data, from which the first core that starts on `platform` forms a new cluster.
/// That core's name replaces `placeholder`.
///
/// Fails if there is any data, other than that of an interrupted restore.
pub fn restore_backup(
    platform: &dyn Platform,
    file: &mut dyn Read,
    placeholder: &NodeName,
    now: Timestamp,
    connectors: RestoredConnectors,
) -> Result<(), BackupError> {
    let is_empty = match platform.load_identity()?.map(|identity| identity.state) {
        None => !platform.has_earlier_data(),
        Some(MembershipState::Restoring) => true,
        Some(_) => false,
    };
    if !is_empty {
        return Err(BackupError::NotEmpty);
    }
    let (header, mut decoder) = Decoder::open(file)?;
    let save = |state| {
        platform.save_identity(&NodeIdentity {
            name: placeholder.clone(),
            incarnation: Incarnation::default(),
            state,
            pending_join: None,
            damage: None,
        })
    };
    save(MembershipState::Restoring)?;
    platform.discard_stores_except(None)?;
    let node = NodeId::from_random(platform.random() as u64);
    let plan = Rebuild {
        node,
        kind: RebuildKind::Restore { connectors },
        time: now,
        skew_ms: 0,
        cluster_time: None,
        audit: AuditRecord {
            actor: SOCKET_ACTOR.to_owned(),
            address: None,
            node: node.to_string(),
            action: String::from("backup.restore"),
            target: format!("{} as of {}", header.cluster_name, header.started.rfc3339()),
        },
    };
    // A repeated restore deletes what an interrupted one has written.
    platform.mark_store_for_discard(node)?;
    rebuild::write_stores(platform, node, &mut || decoder.next_record(), &plan)?;
    save(MembershipState::Restored { node })?;
    Ok(platform.discard_stores_except(Some(node))?)
}
