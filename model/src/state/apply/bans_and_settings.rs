//! Command handlers for bans and cluster-wide settings. Both are limited in size and number.

use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::config::ConfigOverrides;
use crate::ids::{Revision, TenantId};
use crate::limits::{
    MAX_BAN_TEXT_BYTES, MAX_BANS, MAX_SETTING_KEY_BYTES, MAX_SETTING_VALUE_BYTES, MAX_SETTINGS,
};
use crate::object::Options;
use crate::state::apply::transaction::{CommandResult, Transaction, check_size, too_large};
use crate::state::change::Change;
use crate::state::reply::{CommandLimit, Rejection, Reply};

pub(super) fn ban(tx: &mut Transaction<'_>, subject: &BanSubject, ban: &Ban) -> CommandResult {
    if !subject.is_within_limits() || ban.reason.len() > MAX_BAN_TEXT_BYTES {
        return Err(too_large(CommandLimit::BanText, MAX_BAN_TEXT_BYTES));
    }
    let is_new = tx.view.ban(subject).is_none();
    if is_new && !has_room(tx, subject.tenant()) {
        remove_expired_bans(tx);
        if !has_room(tx, subject.tenant()) {
            return Err(too_large(CommandLimit::Bans, MAX_BANS));
        }
    }
    let subject = subject.clone();
    let ban = ban.clone();
    tx.emit(Change::BanSet { subject, ban });
    Ok(Reply::Done)
}

fn has_room(tx: &Transaction<'_>, tenant: TenantId) -> bool {
    let tenant = tx.view.charged_tenant(tenant);
    let total = tx.view.ban_count();
    // Counting the tenant's own bans is slow, and needless if there is room even if it has all.
    tenant.has_room(total, total, MAX_BANS)
        || tenant.has_room(tx.view.bans_of(tenant, None).count(), total, MAX_BANS)
}

fn remove_expired_bans(tx: &mut Transaction<'_>) {
    let bans = tx.view.bans_from(None);
    let expired = bans.filter(|(_, ban)| ban.has_expired(tx.time));
    let expired: Vec<BanSubject> = expired.map(|(subject, _)| subject.clone()).collect();
    for subject in expired {
        tx.emit(Change::BanRemoved { subject });
    }
}

pub(super) fn unban(tx: &mut Transaction<'_>, subject: &BanSubject) -> CommandResult {
    if tx.view.ban(subject).is_some() {
        let subject = subject.clone();
        tx.emit(Change::BanRemoved { subject });
    }
    Ok(Reply::Done)
}

pub(super) fn set_setting(tx: &mut Transaction<'_>, key: &str, value: &str) -> CommandResult {
    check_size(key.len(), CommandLimit::SettingKey, MAX_SETTING_KEY_BYTES)?;
    let size = value.len();
    check_size(size, CommandLimit::SettingValue, MAX_SETTING_VALUE_BYTES)?;
    let is_new = tx.view.setting(key).is_none();
    if is_new && tx.view.setting_count() >= MAX_SETTINGS {
        return Err(too_large(CommandLimit::Settings, MAX_SETTINGS));
    }
    let key = key.to_owned();
    let value = value.to_owned();
    tx.emit(Change::SettingSet { key, value });
    Ok(Reply::Done)
}

/// The secrets stay out of the change, which every node receives.
pub(super) fn configure(
    tx: &mut Transaction<'_>,
    expected: Revision,
    values: &[(String, String)],
    secrets: Option<&Options>,
) -> CommandResult {
    if tx.view.config().revision != expected {
        return Err(Rejection::ConfigChanged);
    }
    let size: usize = values
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    let size = size + secrets.map_or(0, Options::encoded_bytes);
    check_size(size, CommandLimit::SettingValue, MAX_SETTING_VALUE_BYTES)?;
    let stored = &mut tx.core.rows.config_secrets;
    if let Some(secrets) = secrets {
        stored.insert((), secrets.clone());
    } else {
        stored.remove(&());
    }
    let revision = tx.revision;
    let values = values.to_vec();
    tx.emit(Change::ConfigSet(ConfigOverrides { revision, values }));
    Ok(Reply::Done)
}

pub(super) fn remove_setting(tx: &mut Transaction<'_>, key: &str) -> CommandResult {
    if tx.view.setting(key).is_some() {
        let key = key.to_owned();
        tx.emit(Change::SettingRemoved { key });
    }
    Ok(Reply::Done)
}
