//! Command handlers for certificate authorities. There is normally one; during a rotation both the
//! old and the new one are trusted. Each is identified by a *serial*, counting from 1.

use std::collections::BTreeSet;

use crate::cluster::authority::{CertificateAuthority, SecretKey};
use crate::cluster::event::EventKind;
use crate::ids::NodeId;
use crate::limits::{MAX_AUTHORITIES, MAX_AUTHORITY_CERTIFICATE_BYTES, MAX_AUTHORITY_KEY_BYTES};
use crate::state::apply::transaction::{CommandResult, Transaction, check_size};
use crate::state::reply::{CommandLimit, Rejection, Reply};

/// Adds the authority with the next serial. Repeating an identical command succeeds.
pub(super) fn add_authority(
    tx: &mut Transaction<'_>,
    serial: u32,
    certificate: &[u8],
    key: &SecretKey,
) -> CommandResult {
    let size = certificate.len();
    let limit = MAX_AUTHORITY_CERTIFICATE_BYTES;
    check_size(size, CommandLimit::AuthorityCertificate, limit)?;
    let size = key.as_bytes().len();
    check_size(size, CommandLimit::AuthorityKey, MAX_AUTHORITY_KEY_BYTES)?;
    let authority = CertificateAuthority {
        certificate: certificate.to_vec(),
        key: key.clone(),
    };
    let authorities = &mut tx.core.rows.authorities;
    if authorities.get(&serial) == Some(&authority) {
        return Ok(Reply::Done);
    }
    // The limit is two, so a full table means that the previous rotation has not finished.
    if authorities.len() >= MAX_AUTHORITIES {
        return Err(Rejection::RotationInProgress);
    }
    let newest = authorities.last().map_or(0, |(newest, _)| *newest);
    if newest.checked_add(1) != Some(serial) {
        let expected = newest.saturating_add(1);
        return Err(Rejection::WrongAuthoritySerial { expected });
    }
    authorities.insert(serial, authority);
    tx.record_event(EventKind::AuthorityAdded { serial });
    Ok(Reply::Done)
}

/// Removes an old authority, provided that `renewed` lists every member as having a certificate
/// from the new one. Removing an authority that is already gone succeeds.
pub(super) fn remove_authority(
    tx: &mut Transaction<'_>,
    serial: u32,
    renewed: &[NodeId],
) -> CommandResult {
    let authorities = &tx.core.rows.authorities;
    if authorities.last().map(|(newest, _)| *newest) == Some(serial) {
        return Err(Rejection::NewestAuthority);
    }
    if authorities.get(&serial).is_none() {
        return Ok(Reply::Done);
    }
    let renewed: BTreeSet<NodeId> = renewed.iter().copied().collect();
    if let Some(member) = tx.view.members().find(|m| !renewed.contains(&m.id)) {
        return Err(Rejection::AuthorityInUse { node: member.id });
    }
    tx.core.rows.authorities.remove(&serial);
    tx.record_event(EventKind::AuthorityRemoved { serial });
    Ok(Reply::Done)
}
