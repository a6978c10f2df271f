//! Command handlers for API keys, operator accounts and the audit log.

use crate::access::UserName;
use crate::access::command::AccessRejection;
use crate::admin::{
    AdminCommand, AdminRejection, ApiKey, AuditEntry, AuditRecord, Holder, Operator,
    PUBLISH_ACTION, TenantAuditLog,
};
use crate::ids::{ApiKeyId, TenantId};
use crate::limits::{
    MAX_API_KEY_NAME_BYTES, MAX_API_KEYS, MAX_AUDIT_ENTRIES, MAX_AUDIT_ENTRIES_PER_TENANT,
    MAX_AUDIT_TEXT_BYTES, MAX_CONFINED_AUDIT_ENTRIES, MAX_CONFINED_CREDENTIALS,
    MAX_LOGINS_PER_OPERATOR, MAX_LOGINS_PER_TENANT, MAX_OPERATORS, MAX_PASSWORD_HASH_BYTES,
    MAX_PERSON_LOGINS, MAX_PUBLISH_AUDIT_ENTRIES,
};
use crate::state::apply::tenants;
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};
use crate::table::Table;
use crate::tenant;

/// Each new key removes up to this many expired ones, so that they cannot accumulate.
const MAX_EXPIRED_KEYS_PER_COMMAND: usize = 64;

pub(super) fn execute(tx: &mut Transaction<'_>, command: &AdminCommand) -> CommandResult {
    if let AdminCommand::AddOperator { name, .. } = command {
        let checked = tenants::check_login(tx, name);
        checked.map_err(|rejection| Rejection::Access(AccessRejection::Tenant(rejection)))?;
    }
    change(tx, command).map_err(Rejection::Admin)
}

fn change(tx: &mut Transaction<'_>, command: &AdminCommand) -> Result<Reply, AdminRejection> {
    match command {
        AdminCommand::CreateKey {
            id,
            hash,
            role,
            name,
            expires,
        } => {
            if !name.as_deref().is_none_or(is_valid_key_name) {
                return Err(AdminRejection::InvalidKeyName);
            }
            if !has_room_for_key(tx, command.tenant()) {
                return Err(AdminRejection::TooManyKeys);
            }
            let key = ApiKey {
                hash: *hash,
                role: *role,
                name: name.clone(),
                operator: None,
                created: tx.time,
                expires: *expires,
            };
            add_key(tx, *id, key)?;
        }
        AdminCommand::RevokeKey { id } => {
            tx.view.api_key(*id).ok_or(AdminRejection::NoSuchKey(*id))?;
            tx.emit(Change::ApiKeyRemoved { id: *id });
        }
        AdminCommand::AddOperator { name, operator } => {
            let operators = &tx.core.rows.operators;
            if operators.contains(name) {
                return Err(AdminRejection::OperatorExists(name.clone()));
            }
            if !has_room_for_operator(tx, name.tenant()) {
                return Err(AdminRejection::TooManyOperators);
            }
            set_operator(tx, name, operator.clone())?;
        }
        AdminCommand::SetPassword { name, password } => {
            let existing = tx.core.rows.operators.get(name);
            let existing = existing.ok_or_else(|| AdminRejection::NoSuchOperator(name.clone()))?;
            let operator = Operator {
                role: existing.role,
                password: password.clone(),
            };
            set_operator(tx, name, operator)?;
            trim_logins(tx, name, 0);
        }
        AdminCommand::RemoveOperator { name } => {
            let removed = tx.core.rows.operators.remove(name);
            removed.ok_or_else(|| AdminRejection::NoSuchOperator(name.clone()))?;
            trim_logins(tx, name, 0);
        }
        AdminCommand::LogIn {
            name,
            verified,
            id,
            hash,
            expires,
        } => {
            let operator = tx.core.rows.operators.get(name);
            let operator = operator.filter(|operator| operator.password == *verified);
            let key = ApiKey {
                hash: *hash,
                role: operator.ok_or(AdminRejection::StaleLogin)?.role,
                name: None,
                operator: Some(name.clone()),
                created: tx.time,
                expires: Some(*expires),
            };
            add_key(tx, *id, key)?;
            trim_logins(tx, name, MAX_LOGINS_PER_OPERATOR);
            trim_confined_logins(tx, name.tenant());
        }
        AdminCommand::RecordBackup => {
            tx.core.rows.last_backup.insert((), tx.time);
        }
        AdminCommand::LogInPerson(login) => {
            if !is_valid_key_name(login.person.name()) {
                return Err(AdminRejection::InvalidKeyName);
            }
            let key = login.key(tx.time);
            let person = key.operator.clone();
            add_key(tx, login.id, key)?;
            let is_of_person = |key: &ApiKey| matches!(key.holder(), Holder::Person { .. });
            trim_keys(tx, MAX_LOGINS_PER_OPERATOR, |key| {
                is_of_person(key) && key.operator == person
            });
            trim_keys(tx, MAX_PERSON_LOGINS, |key| {
                is_of_person(key) && key.tenant().is_default()
            });
            trim_confined_logins(tx, command.tenant());
        }
    }
    Ok(Reply::Done)
}

fn is_valid_key_name(stored: &str) -> bool {
    let (label, min_bytes) = if TenantId::of(stored).is_default() {
        (stored, 1)
    } else {
        (tenant::plain(stored), 0)
    };
    (min_bytes..=MAX_API_KEY_NAME_BYTES).contains(&label.len()) && !label.contains(char::is_control)
}

fn has_room_for_key(tx: &Transaction<'_>, tenant: TenantId) -> bool {
    let mut own = 0;
    let mut confined = 0;
    for (_, key) in tx.view.api_keys() {
        if key.operator.is_none() && !key.has_expired(tx.time) {
            let owner = key.tenant();
            own += usize::from(owner == tenant);
            confined += usize::from(!owner.is_default());
        }
    }
    own < MAX_API_KEYS && has_shared_room(tenant, own, confined)
}

fn has_room_for_operator(tx: &Transaction<'_>, tenant: TenantId) -> bool {
    let operators = &tx.core.rows.operators;
    let own = operators.of_tenant(tenant, "").count();
    let confined = operators.len() - operators.of_tenant(TenantId::DEFAULT, "").count();
    own < MAX_OPERATORS && has_shared_room(tenant, own, confined)
}

/// The default tenant shares no limit, so that the others cannot lock the cluster's operator out.
const fn has_shared_room(tenant: TenantId, own: usize, confined: usize) -> bool {
    tenant.is_default() || tenant.has_room(own, confined, MAX_CONFINED_CREDENTIALS)
}

fn add_key(tx: &mut Transaction<'_>, id: ApiKeyId, key: ApiKey) -> Result<(), AdminRejection> {
    if tx.view.api_key(id).is_some() {
        return Err(AdminRejection::KeyIdInUse(id));
    }
    let keys = tx.view.api_keys();
    let expired = keys.filter(|(_, key)| key.has_expired(tx.time));
    let expired = expired.take(MAX_EXPIRED_KEYS_PER_COMMAND);
    let expired: Vec<ApiKeyId> = expired.map(|(id, _)| id).collect();
    for id in expired {
        tx.emit(Change::ApiKeyRemoved { id });
    }
    let key = Box::new(key);
    tx.emit(Change::ApiKeySet { id, key });
    Ok(())
}

fn set_operator(
    tx: &mut Transaction<'_>,
    name: &UserName,
    operator: Operator,
) -> Result<(), AdminRejection> {
    if operator.password.reveal().len() > MAX_PASSWORD_HASH_BYTES {
        return Err(AdminRejection::HashTooLong);
    }
    tx.core.rows.operators.insert(name.clone(), operator);
    Ok(())
}

/// Revokes all but the newest `keep` login keys of an operator.
fn trim_logins(tx: &mut Transaction<'_>, name: &UserName, keep: usize) {
    trim_keys(tx, keep, |key| key.holder() == Holder::Operator(name));
}

fn trim_confined_logins(tx: &mut Transaction<'_>, tenant: TenantId) {
    if tenant.is_default() {
        return;
    }
    trim_keys(tx, MAX_LOGINS_PER_TENANT, |key| {
        key.operator.is_some() && key.tenant() == tenant
    });
}

fn trim_keys(tx: &mut Transaction<'_>, keep: usize, is_selected: impl Fn(&ApiKey) -> bool) {
    let keys = tx.view.api_keys();
    let logins = keys.filter(|(_, key)| is_selected(key));
    let mut logins: Vec<_> = logins.map(|(id, key)| (key.created, id)).collect();
    logins.sort_unstable();
    for (_, id) in logins.into_iter().rev().skip(keep) {
        tx.emit(Change::ApiKeyRemoved { id });
    }
}

/// Appends to the audit log, dropping the oldest entry of the same table if that is full.
pub(in crate::state) fn audit(tx: &mut Transaction<'_>, record: &AuditRecord) {
    let record = AuditRecord {
        actor: truncated(&record.actor),
        address: record.address,
        node: truncated(&record.node),
        action: truncated(&record.action),
        target: truncated(&record.target),
    };
    let time = tx.time;
    let entry = AuditEntry { time, record };
    let rows = &mut tx.core.rows;
    let newest = rows.audit_entry_up_to(u64::MAX);
    let id = newest.map_or(1, |(newest, _)| newest + 1);
    if entry.record.tenant().is_some() {
        make_room_for(&entry.record, &mut rows.tenant_audit_log);
        rows.tenant_audit_log.insert(id, entry);
    } else if entry.record.action == PUBLISH_ACTION {
        rows.publish_audit_log.insert(id, entry);
        if rows.publish_audit_log.len() > MAX_PUBLISH_AUDIT_ENTRIES {
            rows.publish_audit_log.pop_first();
        }
    } else {
        rows.audit_log.insert(id, entry);
        if rows.audit_log.len() > MAX_AUDIT_ENTRIES {
            rows.audit_log.pop_first();
        }
    }
}

/// A tenant that has used up its share displaces its own entries, and not those of other tenants.
fn make_room_for(record: &AuditRecord, log: &mut Table<TenantAuditLog>) {
    let tenant = record.tenant();
    let is_publish = record.action == PUBLISH_ACTION;
    let similar = log.iter().filter(|(_, entry)| {
        let other = &entry.record;
        (other.action == PUBLISH_ACTION) == is_publish && other.tenant() == tenant
    });
    let similar: Vec<u64> = similar.map(|(id, _)| *id).collect();
    if similar.len() >= MAX_AUDIT_ENTRIES_PER_TENANT {
        log.remove(&similar[0]);
    } else if log.len() >= MAX_CONFINED_AUDIT_ENTRIES {
        log.pop_first();
    }
}

fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_AUDIT_TEXT_BYTES)].to_owned()
}
