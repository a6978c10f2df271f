//! Command handlers for users and ACL rules.

use crate::access::command::{
    AccessChange, AccessCommand, AccessRejection, Edit, IMPORT_IDLE_TIMEOUT_MS, Import, ImportId,
    PolicyChange,
};
use crate::access::revocations::UNDATED;
use crate::access::{
    ManagedBy, OldPassword, PasswordHash, Policy, RevokedUser, Rule, RuleId, StoredRule,
    TenantRejection, User, UserName,
};
use crate::ids::{Revision, TenantId, Timestamp};
use crate::limits::{
    MAX_PASSWORD_HASH_BYTES, MAX_REVOKED_USERS, MAX_RULE_TEXT_BYTES, MAX_RULES,
    MAX_RULES_PER_SCOPE, MAX_STAGED_EDITS, MAX_TENANT_REGEX_RULES_PER_SCOPE,
    MAX_TENANT_RULES_PER_SCOPE, MAX_USERS,
};
use crate::state::apply::transaction::Transaction;
use crate::state::apply::{session_drops, tenants};
use crate::state::change::Change;
use crate::state::reply::Reply;
use crate::table::Table;

/// A name that is revoked again and again keeps only its latest passwords.
const MAX_REVOKED_PASSWORDS: usize = 8;

pub(super) fn execute(
    tx: &mut Transaction<'_>,
    command: &AccessCommand,
) -> Result<Reply, AccessRejection> {
    match command {
        AccessCommand::Edit(edit) => {
            let tables = &tx.view.tables.access;
            let change = check(tx, &tables.policy, edit, ManagedBy::Api)?;
            let reply = match &change {
                PolicyChange::RuleAdded(stored) => Reply::RuleAdded { id: stored.id },
                _ => Reply::Done,
            };
            for implied in implied_changes(tx, &tables.policy, edit, &change, tx.revision) {
                emit(tx, AccessChange::Live(implied));
            }
            emit(tx, AccessChange::Live(change));
            return Ok(reply);
        }
        AccessCommand::BeginImport { id, source } => {
            // Its removals would be confused with those of the previous import.
            if session_drops::has_removed_users(tx.view, tx.core) {
                return Err(AccessRejection::ImportInProgress);
            }
            if let Some((active, _)) = &tx.view.tables.access.draft {
                if tx.time < active.last_active.plus_millis(IMPORT_IDLE_TIMEOUT_MS) {
                    return Err(AccessRejection::ImportInProgress);
                }
                // The stalled import may have the same ID, and its edits must not carry over.
                emit(tx, AccessChange::ImportAborted);
            }
            keep_alive(tx, *id, *source);
        }
        AccessCommand::Stage { id, edits } => {
            let source = draft(tx, *id)?.0;
            // Unlike other rejections, this one changes the state: it discards the draft.
            stage(tx, *id, edits).inspect_err(|_| emit(tx, AccessChange::ImportAborted))?;
            keep_alive(tx, *id, source);
        }
        AccessCommand::CommitImport { id } => commit(tx, *id, AccessChange::ImportCommitted)?,
        AccessCommand::CommitImportIn { id, tenant } => {
            commit(tx, *id, AccessChange::ImportCommittedIn(*tenant))?;
        }
        AccessCommand::AbortImport { id } => {
            draft(tx, *id)?;
            emit(tx, AccessChange::ImportAborted);
        }
    }
    Ok(Reply::Done)
}

/// Emits `change`, and arranges that a user's sessions end together with the user.
fn emit(tx: &mut Transaction<'_>, change: AccessChange) {
    match &change {
        AccessChange::Live(PolicyChange::UserRemoved(name)) => {
            session_drops::drop_sessions(tx, name);
        }
        AccessChange::Staged(PolicyChange::UserRemoved(name)) => {
            tx.core.rows.removed_users.insert(name.clone(), ());
        }
        AccessChange::ImportAborted => tx.core.rows.removed_users = Table::default(),
        _ => {}
    }
    tx.emit(Change::Access(Box::new(change)));
}

fn keep_alive(tx: &mut Transaction<'_>, id: ImportId, source: ManagedBy) {
    let import = Import {
        id,
        source,
        last_active: tx.time,
    };
    emit(tx, AccessChange::ImportSet(import));
}

/// Returns the source of the import `id` and its *draft*: a copy of the policy that collects the
/// staged edits, which take effect only when the import is committed.
fn draft<'a>(
    tx: &'a Transaction<'_>,
    id: ImportId,
) -> Result<(ManagedBy, &'a Policy), AccessRejection> {
    match &tx.view.tables.access.draft {
        Some((import, draft)) if import.id == id => Ok((import.source, draft)),
        _ => Err(AccessRejection::ImportDiscarded),
    }
}

fn stage(tx: &mut Transaction<'_>, id: ImportId, edits: &[Edit]) -> Result<(), AccessRejection> {
    if edits.len() > MAX_STAGED_EDITS {
        return Err(AccessRejection::TooManyEdits);
    }
    for edit in edits {
        if matches!(edit, Edit::Tenant(_)) {
            return Err(AccessRejection::ImportDiscarded);
        }
        let (source, draft) = draft(tx, id)?;
        let change = check(tx, draft, edit, source)?;
        for implied in implied_changes(tx, draft, edit, &change, UNDATED) {
            emit(tx, AccessChange::Staged(implied));
        }
        emit(tx, AccessChange::Staged(change));
    }
    Ok(())
}

fn commit(
    tx: &mut Transaction<'_>,
    id: ImportId,
    committed: AccessChange,
) -> Result<(), AccessRejection> {
    draft(tx, id)?;
    if records_revocations(tx) {
        let dated = PolicyChange::RevocationsDated(tx.revision);
        emit(tx, AccessChange::Staged(dated));
    }
    emit(tx, committed);
    Ok(())
}

fn records_revocations(tx: &Transaction<'_>) -> bool {
    tx.view.cluster_version() >= 4
}

/// The changes that precede `change`, which `edit` makes to `policy` with effect from `revision`.
fn implied_changes(
    tx: &Transaction<'_>,
    policy: &Policy,
    edit: &Edit,
    change: &PolicyChange,
    revision: Revision,
) -> Vec<PolicyChange> {
    let mut implied = Vec::from_iter(old_password_change(policy, edit, tx.time));
    if records_revocations(tx) {
        for rule in policy.revoked_by(change) {
            implied.push(PolicyChange::Revoked(
                change.tenant(),
                revision,
                Box::new(rule),
            ));
        }
        implied.extend(password_reset_change(tx, policy, edit, change));
        implied.extend(revoked_user_change(tx, policy, edit, change));
    }
    implied
}

/// A staged reset has the revision at which it is staged. That exceeds the stamp of every message
/// that is accepted until the commit, because stamps come from the policy in force.
fn password_reset_change(
    tx: &Transaction<'_>,
    policy: &Policy,
    edit: &Edit,
    change: &PolicyChange,
) -> Option<PolicyChange> {
    let live = &tx.view.tables.access.policy;
    let has_password = |policy: &Policy, name: &UserName, hash: &PasswordHash| {
        policy.user(name).is_some_and(|user| user.password == *hash)
    };
    let (name, reset) = match change {
        PolicyChange::UserSet(name, user) => {
            let is_rotation = matches!(edit, Edit::RotatePassword { .. });
            if is_rotation || has_password(policy, name, &user.password) {
                return None;
            }
            (name, Some(tx.revision))
        }
        PolicyChange::UserRemoved(name) => (name, None),
        // The access file rotates a password in two edits, of which this undoes the first's reset.
        PolicyChange::OldPasswordSet(name, Some(old)) if has_password(live, name, &old.hash) => {
            (name, live.password_resets.get(name).copied())
        }
        _ => return None,
    };
    Some(PolicyChange::PasswordResetSet(name.clone(), reset))
}

fn revoked_user_change(
    tx: &Transaction<'_>,
    policy: &Policy,
    edit: &Edit,
    change: &PolicyChange,
) -> Option<PolicyChange> {
    let (PolicyChange::UserSet(name, _) | PolicyChange::PasswordResetSet(name, _)) = change else {
        return None;
    };
    let mut revoked = policy.revoked_user(name)?.clone();
    match (edit, change) {
        (Edit::ReleaseDelayed { .. }, _) => revoked.holds_delayed = false,
        (_, PolicyChange::UserSet(_, user)) if !revoked.passwords.contains(&user.password) => {
            revoked.password_replaced = revoked.password_replaced.or(Some(tx.revision));
        }
        _ => return None,
    }
    Some(set_revoked(name, revoked))
}

fn set_revoked(name: &UserName, revoked: RevokedUser) -> PolicyChange {
    PolicyChange::RevokedUserSet(name.clone(), Some(Box::new(revoked)))
}

fn revoke(
    tx: &Transaction<'_>,
    policy: &Policy,
    name: &UserName,
) -> Result<PolicyChange, AccessRejection> {
    let previous = policy.revoked_user(name);
    let tenant = name.tenant();
    let own = policy.counts(tenant).revoked_users;
    if previous.is_none() && !tenant.has_room(own, policy.revoked_user_count(), MAX_REVOKED_USERS) {
        return Err(AccessRejection::TooManyRevocations);
    }
    let mut passwords: Vec<PasswordHash> = policy.passwords(name).cloned().collect();
    if let Some(previous) = previous {
        // An import or an outdated access file could bring the earlier hashes back.
        for hash in &previous.passwords {
            if passwords.len() < MAX_REVOKED_PASSWORDS && !passwords.contains(hash) {
                passwords.push(hash.clone());
            }
        }
    }
    let revoked = RevokedUser {
        revision: tx.revision,
        time: tx.view.clock_offset().to_wall(tx.time),
        passwords,
        password_replaced: None,
        reinstated: None,
        holds_delayed: true,
    };
    Ok(set_revoked(name, revoked))
}

/// Any other way to set a password than a rotation ends the old one, as does the user's removal.
fn old_password_change(policy: &Policy, edit: &Edit, now: Timestamp) -> Option<PolicyChange> {
    match edit {
        Edit::RotatePassword {
            name,
            password,
            keep_ms,
        } => {
            let hash = policy.passwords(name).find(|hash| *hash != password)?;
            let old = OldPassword {
                hash: hash.clone(),
                until: now.plus_millis(*keep_ms),
            };
            Some(PolicyChange::OldPasswordSet(name.clone(), Some(old)))
        }
        Edit::AddUser { name, .. }
        | Edit::UpdateUser {
            name,
            password: Some(_),
            ..
        }
        | Edit::RemoveUser { name } => {
            let old = policy.old_password(name);
            old.map(|_| PolicyChange::OldPasswordSet(name.clone(), None))
        }
        _ => None,
    }
}

fn check_hash(hash: &PasswordHash) -> Result<(), AccessRejection> {
    if hash.reveal().len() > MAX_PASSWORD_HASH_BYTES {
        return Err(AccessRejection::HashTooLong);
    }
    Ok(())
}

fn check_lengths(rule: &Rule) -> Result<(), AccessRejection> {
    let lengths = rule.text_lengths();
    if lengths.iter().any(|len| *len > MAX_RULE_TEXT_BYTES) {
        return Err(AccessRejection::RuleTooLong);
    }
    Ok(())
}

fn check_new_user(
    tx: &Transaction<'_>,
    policy: &Policy,
    name: &UserName,
) -> Result<(), AccessRejection> {
    let tenant = name.tenant();
    if !tenant.has_room(policy.counts(tenant).users, policy.user_count(), MAX_USERS) {
        return Err(AccessRejection::TooManyUsers);
    }
    Ok(tenants::check_login(tx, name)?)
}

/// Checks that the scope of `rule` has room for it, once `replaced` has been removed.
fn check_scope(
    policy: &Policy,
    tenant: TenantId,
    rule: &Rule,
    replaced: Option<&StoredRule>,
) -> Result<(), AccessRejection> {
    let rules = policy.rules_in_scope_of(tenant, rule);
    let replaced = replaced.filter(|old| Policy::is_same_scope(rule, &old.rule));
    let count = rules.len() - usize::from(replaced.is_some());
    if count >= MAX_RULES_PER_SCOPE {
        return Err(AccessRejection::TooManyRulesInScope);
    }
    if tenant.is_default() {
        return Ok(());
    }
    let replaced_id = replaced.map(|old| old.id);
    let others = rules.iter().filter(|other| Some(other.id) != replaced_id);
    let regexes = others.filter(|other| other.rule.has_regex());
    let has_many_regexes = rule.has_regex() && regexes.count() >= MAX_TENANT_REGEX_RULES_PER_SCOPE;
    if count >= MAX_TENANT_RULES_PER_SCOPE || has_many_regexes {
        return Err(TenantRejection::TooManyRulesInScope.into());
    }
    Ok(())
}

fn add_rule(
    tx: &Transaction<'_>,
    policy: &Policy,
    (tenant, source): (TenantId, ManagedBy),
    (rule, priority): (&Rule, i32),
) -> Result<PolicyChange, AccessRejection> {
    check_lengths(rule)?;
    if !tenant.has_room(policy.counts(tenant).rules, policy.rule_count(), MAX_RULES) {
        return Err(AccessRejection::TooManyRules);
    }
    check_scope(policy, tenant, rule, None)?;
    let number = tx.view.tables.access.last_rule_id.get() + 1;
    Ok(PolicyChange::RuleAdded(StoredRule {
        id: RuleId::in_tenant(tenant, number).ok_or(AccessRejection::TooManyRules)?,
        priority,
        source,
        rule: rule.clone(),
    }))
}

/// Returns the change that `edit` makes to `policy` on behalf of `source`.
fn check(
    tx: &Transaction<'_>,
    policy: &Policy,
    edit: &Edit,
    source: ManagedBy,
) -> Result<PolicyChange, AccessRejection> {
    let change = decide(tx, policy, edit, source)?;
    if !matches!(edit, Edit::Tenant(_)) && !policy.tenants().exists(change.tenant()) {
        return Err(TenantRejection::Deleted.into());
    }
    Ok(change)
}

fn decide(
    tx: &Transaction<'_>,
    policy: &Policy,
    edit: &Edit,
    source: ManagedBy,
) -> Result<PolicyChange, AccessRejection> {
    let may_change =
        |managed_by: ManagedBy| managed_by == ManagedBy::Api || source == ManagedBy::File;
    let existing_user = |name: &UserName| match policy.user(name) {
        Some(user) if may_change(user.source) => Ok(user),
        Some(_) => Err(AccessRejection::DeclaredUser(name.clone())),
        None => Err(AccessRejection::NoSuchUser(name.clone())),
    };
    let existing_rule = |id: RuleId| match policy.rule(id) {
        Some(stored) if may_change(stored.source) => Ok(stored),
        Some(_) => Err(AccessRejection::DeclaredRule(id)),
        None => Err(AccessRejection::NoSuchRule(id)),
    };
    let existing_revocation = |name: &UserName| {
        let revoked = policy.revoked_user(name);
        revoked.ok_or_else(|| AccessRejection::NotRevoked(name.clone()))
    };
    let set_user = |name: &UserName, password: &PasswordHash, is_superuser| {
        check_hash(password)?;
        let user = User {
            password: password.clone(),
            is_superuser,
            source,
        };
        Ok(PolicyChange::UserSet(name.clone(), user))
    };
    match edit {
        Edit::AddUser {
            name,
            password,
            is_superuser,
            replace,
        } => {
            match policy.user(name) {
                _ if name.plain().starts_with(UserName::CLIENT_ID_PREFIX) => {
                    return Err(AccessRejection::ReservedName(name.clone()));
                }
                Some(_) if *replace => _ = existing_user(name)?,
                Some(_) => return Err(AccessRejection::UserExists(name.clone())),
                None => check_new_user(tx, policy, name)?,
            }
            set_user(name, password, *is_superuser)
        }
        Edit::UpdateUser {
            name,
            password,
            is_superuser,
        } => {
            let user = existing_user(name)?;
            let password = password.as_ref().unwrap_or(&user.password);
            set_user(name, password, is_superuser.unwrap_or(user.is_superuser))
        }
        Edit::RotatePassword { name, password, .. } => {
            set_user(name, password, existing_user(name)?.is_superuser)
        }
        Edit::SetOldPassword { name, hash } => {
            existing_user(name)?;
            hash.iter().try_for_each(check_hash)?;
            let until = Timestamp::NEVER;
            let old = hash.clone().map(|hash| OldPassword { hash, until });
            Ok(PolicyChange::OldPasswordSet(name.clone(), old))
        }
        Edit::RemoveUser { name } => {
            existing_user(name).map(|_| PolicyChange::UserRemoved(name.clone()))
        }
        Edit::RevokeUser { name } => revoke(tx, policy, name),
        Edit::ReinstateUser { name } => {
            let mut revoked = existing_revocation(name)?.clone();
            revoked.reinstated = revoked.reinstated.or(Some(tx.revision));
            Ok(set_revoked(name, revoked))
        }
        Edit::UndoRevocation { name } => {
            existing_revocation(name).map(|_| PolicyChange::RevokedUserSet(name.clone(), None))
        }
        Edit::ReleaseDelayed { name } => Ok(PolicyChange::PasswordResetSet(name.clone(), None)),
        Edit::AddRule { rule, priority } => {
            add_rule(tx, policy, (TenantId::DEFAULT, source), (rule, *priority))
        }
        Edit::AddRuleIn {
            tenant,
            rule,
            priority,
        } => add_rule(tx, policy, (*tenant, source), (rule, *priority)),
        Edit::UpdateRule {
            expected,
            rule,
            priority,
        } => {
            let stored = existing_rule(expected.id)?;
            if *stored != **expected {
                return Err(AccessRejection::RuleChanged(stored.id));
            }
            check_lengths(rule)?;
            check_scope(policy, stored.id.tenant(), rule, Some(stored))?;
            Ok(PolicyChange::RuleUpdated(StoredRule {
                id: stored.id,
                priority: *priority,
                source,
                rule: Rule::clone(rule),
            }))
        }
        Edit::RemoveRule { id } => existing_rule(*id).map(|_| PolicyChange::RuleRemoved(*id)),
        Edit::DenyByDefault => Ok(PolicyChange::DefaultDenied),
        Edit::DenyByDefaultIn(tenant) => Ok(PolicyChange::DefaultDeniedIn(*tenant)),
        Edit::Tenant(edit) => Ok(tenants::check(tx, edit)?),
        Edit::SetFileDigest(digest) => Ok(PolicyChange::FileDigestSet(*digest)),
    }
}
