//! Command handlers for tenants. Deleting one takes many entries, each with a bounded amount of
//! work. See `docs/design/tenants.md`.

use crate::access::command::{AccessChange, PolicyChange};
use crate::access::{
    Policy, PolicySettings, Tenant, TenantEdit, TenantName, TenantRejection, TenantState, UserName,
};
use crate::cluster::ban::BanSubject;
use crate::ids::{ApiKeyId, TenantId};
use crate::limits::{MAX_TENANT_LIST_LEN, MAX_TENANTS};
use crate::object::{CatalogCommand, ObjectKind};
use crate::state::apply::transaction::{CommandResult, Transaction};
use crate::state::apply::{catalog, routes_and_retained, session_drops};
use crate::state::change::Change;
use crate::state::command::Command;
use crate::state::reply::{Rejection, Reply};
use crate::table::Table;

/// How many rows one command removes. A session counts once more for each subscription.
const MAX_PURGED_ROWS: usize = 1_000;
/// The same limit in bytes of names, which can be long.
const MAX_PURGED_BYTES: usize = 1024 * 1024;
/// Deleting an object also removes its Sparkplug births, and rebuilds the index of all objects.
const OBJECT_ROWS: usize = 100;

/// A login with one of these before its colon has a meaning already.
const RESERVED_NAMES: [&str; 4] = [TenantName::DEFAULT, "clientid", "source", "sink"];

/// Returns the change that `edit` makes.
pub(super) fn check(
    tx: &Transaction<'_>,
    edit: &TenantEdit,
) -> Result<PolicyChange, TenantRejection> {
    let tenants = tx.view.policy().tenants();
    let existing = |id: TenantId| {
        let tenant = tenants.get(id).filter(|_| tenants.exists(id));
        tenant.cloned().ok_or(TenantRejection::Deleted)
    };
    let tenant = match edit {
        TenantEdit::Create { name, settings } => {
            check_new_name(tx, name)?;
            if tenants.len() >= MAX_TENANTS || tenants.last_id >= TenantId::MAX {
                return Err(TenantRejection::TooMany);
            }
            Tenant {
                id: TenantId::new(tenants.last_id.get() + 1),
                name: name.clone(),
                created: tx.view.clock_offset().to_wall(tx.time),
                state: TenantState::Active,
                settings: settings.clone(),
                access: PolicySettings::default(),
            }
        }
        TenantEdit::Update {
            id,
            expected,
            settings,
        } => {
            let mut tenant = existing(*id)?;
            if tenant.settings != *expected {
                return Err(TenantRejection::Changed);
            }
            tenant.settings = settings.clone();
            tenant
        }
        TenantEdit::SetState { id, state } => Tenant {
            state: *state,
            ..existing(*id)?
        },
        TenantEdit::ReleaseAuthorities(authorities) => {
            check_authorities(tx.view.policy(), TenantId::DEFAULT, authorities)?;
            return Ok(PolicyChange::AuthoritiesReleased(authorities.clone()));
        }
    };
    if tenant.settings.allowed_targets.len() > MAX_TENANT_LIST_LEN {
        return Err(TenantRejection::LongList);
    }
    check_authorities(tx.view.policy(), tenant.id, &tenant.settings.authorities)?;
    Ok(PolicyChange::TenantSet(Box::new(tenant)))
}

fn check_new_name(tx: &Transaction<'_>, name: &TenantName) -> Result<(), TenantRejection> {
    if RESERVED_NAMES.contains(&name.as_str()) {
        return Err(TenantRejection::Reserved(name.clone()));
    }
    let access = &tx.view.tables.access;
    if access.policy.tenants().find(name.as_str()).is_some() {
        return Err(TenantRejection::Exists(name.clone()));
    }
    let prefix = format!("{name}{}", TenantName::SEPARATOR);
    let first_user = |policy: &Policy| Some(policy.users.starting_at(&prefix).next()?.0.clone());
    let first_operator = tx.core.rows.operators.starting_at(&prefix).next();
    let candidates = [
        first_user(&access.policy),
        access
            .draft
            .as_ref()
            .and_then(|(_, draft)| first_user(draft)),
        first_operator.map(|(name, _)| name.clone()),
    ];
    let mut candidates = candidates.into_iter().flatten();
    match candidates.find(|login| login.as_str().starts_with(&prefix)) {
        Some(login) => Err(TenantRejection::AmbiguousLogin(login.to_string())),
        None => Ok(()),
    }
}

/// Checks that a new user or operator cannot be mistaken for one of another tenant.
pub(super) fn check_login(tx: &Transaction<'_>, name: &UserName) -> Result<(), TenantRejection> {
    let (tenant, _) = tx.view.policy().tenants().split_login(name.as_str());
    if tenant.is_default() {
        return Ok(());
    }
    Err(TenantRejection::AmbiguousLogin(name.to_string()))
}

/// Checks that the tenant `id` can be given these CAs.
fn check_authorities(
    policy: &Policy,
    id: TenantId,
    authorities: &[[u8; 32]],
) -> Result<(), TenantRejection> {
    if authorities.len() > MAX_TENANT_LIST_LEN {
        return Err(TenantRejection::LongList);
    }
    for authority in authorities {
        let owner = policy.tenants().find_by_authority(authority);
        if let Some(owner) = owner.filter(|owner| owner.id != id) {
            return Err(TenantRejection::AuthorityInUse(owner.name.clone()));
        }
    }
    Ok(())
}

/// Rejects a command that would leave a row behind its tenant's deletion. A node may propose one
/// before it has learnt of that.
pub(super) fn check_owner(tx: &Transaction<'_>, command: &Command) -> Result<(), Rejection> {
    let tenant = tx.view.charged_tenant(command.storing_tenant());
    if tx.view.policy().tenants().exists(tenant) {
        return Ok(());
    }
    Err(Rejection::TenantDeleted)
}

/// What is left of one command's share of the work.
struct Budget {
    rows: usize,
    bytes: usize,
}

impl Budget {
    const fn spend(&mut self, rows: usize, bytes: usize) {
        self.rows = self.rows.saturating_sub(rows);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    const fn is_spent(&self) -> bool {
        self.rows == 0 || self.bytes == 0
    }
}

/// Removes some of what a tenant that is being deleted has stored, or else the tenant itself.
pub(super) fn purge(tx: &mut Transaction<'_>, id: TenantId) -> CommandResult {
    let tenant = tx.view.policy().tenants().get(id);
    if tenant.is_none_or(|tenant| tenant.state != TenantState::Deleting) {
        return Ok(Reply::Done);
    }
    let budget = &mut Budget {
        rows: MAX_PURGED_ROWS,
        bytes: MAX_PURGED_BYTES,
    };
    purge_objects(tx, id, budget)?;
    let has_clients = purge_clients(tx, id, budget);
    purge_retained(tx, id, budget)?;
    purge_policy(tx, id, budget);
    purge_bans(tx, id, budget);
    purge_administrators(tx, id, budget);
    if has_clients || budget.is_spent() {
        return Ok(Reply::Done);
    }
    let draft = tx.view.tables.access.draft.as_ref();
    if draft.is_some_and(|(_, draft)| !draft.counts(id).is_empty()) {
        tx.core.rows.removed_users = Table::default();
        tx.emit(Change::Access(Box::new(AccessChange::ImportAborted)));
    }
    emit_live(tx, PolicyChange::TenantRemoved(id));
    Ok(Reply::Done)
}

fn emit_live(tx: &mut Transaction<'_>, change: PolicyChange) {
    tx.emit(Change::Access(Box::new(AccessChange::Live(change))));
}

fn purge_objects(
    tx: &mut Transaction<'_>,
    id: TenantId,
    budget: &mut Budget,
) -> Result<(), Rejection> {
    let stored = tx.view.catalog();
    let objects = stored.iter().filter(|object| object.name.tenant() == id);
    let mut objects: Vec<_> = objects.collect();
    // A stream or schema cannot be deleted while a sink uses it.
    objects.sort_by_key(|object| object.spec.kind() != ObjectKind::Sink);
    let deletions = objects.iter();
    let deletions = deletions.map(|object| CatalogCommand::Delete { id: object.id });
    let mut commands: Vec<_> = deletions.collect();
    let schemas = stored.schemas.iter().map(|schema| &schema.id);
    let schemas = schemas.filter(|schema| stored.schemas.is_latest(schema));
    for schema in schemas.filter(|schema| schema.name.tenant() == id) {
        let name = schema.name.clone();
        commands.push(CatalogCommand::DeleteSchema { name });
    }
    for command in commands {
        if budget.is_spent() {
            break;
        }
        catalog::execute(tx, &command)?;
        budget.spend(OBJECT_ROWS, 0);
    }
    Ok(())
}

/// Returns whether a client is left, because its node has yet to disconnect it.
fn purge_clients(tx: &mut Transaction<'_>, id: TenantId, budget: &mut Budget) -> bool {
    let mut has_connected = false;
    let mut previous = None;
    while !budget.is_spent()
        && let Some(client) = tx.core.client_table().next_of_tenant(id, previous.as_ref())
    {
        let table = tx.core.client_table();
        let bytes = client.as_str().len() + table.subscription_bytes(&client, MAX_PURGED_BYTES);
        let subscriptions = tx.with_client(&client, |tx, client| {
            let owner = client.owner.as_ref();
            if owner.is_some_and(|owner| owner.is_connected) {
                has_connected = true;
                return 0;
            }
            let subscriptions = session_drops::delete(tx, client);
            tx.core.clients.replace_will(&client.id, None);
            subscriptions
        });
        budget.spend(1 + subscriptions, bytes);
        previous = Some(client);
    }
    has_connected
}

fn purge_retained(
    tx: &mut Transaction<'_>,
    id: TenantId,
    budget: &mut Budget,
) -> Result<(), Rejection> {
    let retained = tx.view.retained_list();
    for (topic, _) in retained.0.of_tenant(id, "") {
        if budget.is_spent() {
            break;
        }
        routes_and_retained::clear_retained(tx, topic)?;
        budget.spend(1, topic.as_str().len());
    }
    Ok(())
}

fn purge_policy(tx: &mut Transaction<'_>, id: TenantId, budget: &mut Budget) {
    let policy = tx.view.policy().clone();
    for (name, _) in policy.users_of(id, "").take(budget.rows) {
        emit_live(tx, PolicyChange::OldPasswordSet(name.clone(), None));
        emit_live(tx, PolicyChange::PasswordResetSet(name.clone(), None));
        emit_live(tx, PolicyChange::UserRemoved(name.clone()));
        budget.spend(1, name.as_str().len());
    }
    for (name, _) in policy.revoked_users_of(id, "").take(budget.rows) {
        emit_live(tx, PolicyChange::RevokedUserSet(name.clone(), None));
        budget.spend(1, name.as_str().len());
    }
    for stored in policy.rules_of(id).take(budget.rows) {
        emit_live(tx, PolicyChange::RuleRemoved(stored.id));
        budget.spend(1, 0);
    }
}

fn purge_bans(tx: &mut Transaction<'_>, id: TenantId, budget: &mut Budget) {
    let bans = tx.view.bans_of(id, None).take(budget.rows);
    let subjects: Vec<BanSubject> = bans.map(|(subject, _)| subject.clone()).collect();
    for subject in subjects {
        if budget.is_spent() {
            break;
        }
        budget.spend(1, subject.text().len());
        tx.emit(Change::BanRemoved { subject });
    }
}

fn purge_administrators(tx: &mut Transaction<'_>, id: TenantId, budget: &mut Budget) {
    let keys = tx.view.api_keys().filter(|(_, key)| key.tenant() == id);
    let keys: Vec<ApiKeyId> = keys.take(budget.rows).map(|(key, _)| key).collect();
    for key in keys {
        tx.emit(Change::ApiKeyRemoved { id: key });
        budget.spend(1, 0);
    }
    let operators = tx.core.rows.operators.clone();
    for (name, _) in operators.of_tenant(id, "").take(budget.rows) {
        tx.core.rows.operators.remove(name);
        budget.spend(1, 0);
    }
}
