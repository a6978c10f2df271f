//! Applies many edits of users and ACL rules atomically: those of an imported file, or of the
//! *access file* (`auth.file`). The edits are staged in a *draft*, a copy of the policy in the
//! cluster state, and take effect when the draft is committed.
//!
//! The input is parsed and its passwords are hashed first, because an idle draft expires. The edits
//! are then staged one batch at a time, so that Raft entries for MQTT clients can commit in
//! between.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quorate_admin::api::{Code, Problem};
use quorate_auth::import::{AccessFile, ImportedSecret, ImportedUser};
use quorate_auth::password;
use quorate_model::access::command::{
    AccessCommand, AccessRejection, Edit, IMPORT_IDLE_TIMEOUT_MS, ImportId,
};
use quorate_model::access::{
    ManagedBy, PasswordHash, Policy, Rule, RuleId, StoredRule, User, UserName,
};
use quorate_model::ids::{ClusterId, Revision, TenantId};
use quorate_model::limits::MAX_STAGED_EDITS;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_wiring::ClusterHandle;
use ring::digest::{Context, SHA256};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::access::{
    blocking, current_policy, from_failed_proposal, local_policy, require_finalized, try_again,
};
use super::caller::Caller;
use super::discard;
use super::file_status::Occasion;
use super::local_node::LocalNode;
use super::problems::from_rejection;
use super::rule_info::rule_info;
use crate::platform::random_seed;

const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an import waits for another to finish. Long enough for a draft left by a crashed core
/// to expire.
const BEGIN_TIMEOUT: Duration = Duration::from_millis(IMPORT_IDLE_TIMEOUT_MS + 5_000);
const BEGIN_RETRY_INTERVAL: Duration = Duration::from_millis(250);
const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// Bounds the hashing that continues after a request has been dropped.
const USERS_PER_HASHING_TASK: usize = 256;
const MAX_HASHING_THREADS: usize = 8;
/// Bounds how long a tenant's administrator holds the cluster's only draft, well below
/// `BEGIN_TIMEOUT`.
const MAX_CONFINED_EDITS: usize = 200_000;

/// Shared by all imports, because the administrators of tenants can start many at once.
static HASHING_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(hashing_threads()));

fn hashing_threads() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    (cpus / 2).clamp(1, MAX_HASHING_THREADS)
}

pub(super) fn invalid_file(error: impl ToString) -> Problem {
    Problem::usage(error).with_hint("nothing was imported; correct the file and try again")
}

/// Fails if the caller may not add or remove so many users or rules at once.
pub(super) fn check_size(caller: &Caller, edits: usize) -> Result<(), Problem> {
    if caller.identity.tenant.is_none() || edits <= MAX_CONFINED_EDITS {
        return Ok(());
    }
    let error = format!("a tenant's import can change at most {MAX_CONFINED_EDITS} users or rules");
    let hint = "split the file, and replace only with its first part, whose removals count too; \
                or ask the cluster's operator";
    Err(Problem::usage(error).with_hint(hint))
}

/// Hashes the cleartext passwords on up to half of the CPUs, leaving the rest to MQTT clients.
/// `access_file_of` is the cluster's ID if the users come from the access file. Salts are then
/// deterministic, so an unchanged password keeps its hash and its clients stay connected.
pub(super) async fn hash_users(
    users: Vec<ImportedUser>,
    access_file_of: Option<ClusterId>,
) -> Result<Vec<(UserName, User)>, Problem> {
    let hash_chunk = move |users| async move {
        let permit = HASHING_PERMITS.acquire().await;
        let hashing = blocking(move || {
            let _permit = permit;
            hash_each(users, access_file_of)
        });
        hashing.await
    };
    stream::iter(users)
        .chunks(USERS_PER_HASHING_TASK)
        .map(hash_chunk)
        .buffered(hashing_threads())
        .try_concat()
        .await
}

fn hash_each(
    users: Vec<ImportedUser>,
    access_file_of: Option<ClusterId>,
) -> Result<Vec<(UserName, User)>, Problem> {
    let hash = |user: ImportedUser| -> Result<(UserName, User), Problem> {
        let name = user.name;
        let hashed = match (user.secret, access_file_of) {
            (ImportedSecret::Hash(hash), _) => Ok(hash),
            (ImportedSecret::Cleartext(text), None) => password::hash(text.as_bytes()),
            (ImportedSecret::Cleartext(text), Some(cluster)) => {
                password::hash_for(cluster, &name, text.as_bytes())
            }
        };
        let stored = User {
            password: hashed.map_err(|error| invalid_file(format!("user {name:?}: {error}")))?,
            is_superuser: user.is_superuser,
            source: access_file_of.map_or(ManagedBy::Api, |_| ManagedBy::File),
        };
        Ok((name, stored))
    };
    users.into_iter().map(hash).collect()
}

/// An import in progress. Dropping it before it is committed aborts it.
pub(super) struct Draft<'a> {
    node: &'a LocalNode,
    id: ImportId,
    is_committed: bool,
}

impl<'a> Draft<'a> {
    /// Starts an import once no other is in progress, and returns the policy that it starts from.
    pub(super) async fn begin(
        node: &'a LocalNode,
        source: ManagedBy,
    ) -> Result<(Self, Policy), Problem> {
        let id = ImportId::new(random_seed());
        let draft = Self {
            node,
            id,
            is_committed: false,
        };
        let deadline = Instant::now() + BEGIN_TIMEOUT;
        loop {
            match propose(&node.cluster, AccessCommand::BeginImport { id, source }).await? {
                None => return Ok((draft, local_policy(node)?)),
                Some(Rejection::Access(AccessRejection::ImportInProgress))
                    if Instant::now() < deadline =>
                {
                    sleep(BEGIN_RETRY_INTERVAL).await;
                }
                Some(rejection) => return Err(from_rejection(&rejection)),
            }
        }
    }

    /// Stages `edits`, and commits them with one audit entry. Unless `tenant` is the default one,
    /// all of them must be in it, because only its sessions are reviewed.
    pub(super) async fn commit(
        mut self,
        edits: Vec<Edit>,
        tenant: TenantId,
        caller: &Caller,
        action: &'static str,
        target: String,
    ) -> Result<Revision, Problem> {
        check_size(caller, edits.len())?;
        if edits.iter().any(has_version_4_hash) {
            let what = "hashes of PBKDF2 with MD5 or SHA-224 cannot be imported";
            require_finalized(self.node, what).await?;
        }
        self.stage(edits).await.map_err(nothing_imported)?;
        let command = Command::Access(Box::new(AccessCommand::commit_import(self.id, tenant)));
        let (revision, _) = self.node.commit(caller, action, target, command).await?;
        self.is_committed = true;
        Ok(revision)
    }

    async fn stage(&self, edits: Vec<Edit>) -> Result<(), Problem> {
        let mut remaining = edits.into_iter();
        loop {
            let edits = next_batch(&mut remaining);
            if edits.is_empty() {
                return Ok(());
            }
            let command = AccessCommand::Stage { id: self.id, edits };
            if let Some(rejection) = propose(&self.node.cluster, command).await? {
                return Err(from_rejection(&rejection));
            }
        }
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        if self.is_committed {
            return;
        }
        let cluster = self.node.cluster.clone();
        let id = self.id;
        // Best effort: the next import replaces a draft that has been idle for long enough.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime
                .spawn(async move { propose(&cluster, AccessCommand::AbortImport { id }).await });
        }
    }
}

fn has_version_4_hash(edit: &Edit) -> bool {
    match edit {
        Edit::AddUser { password: hash, .. } => password::needs_version_4(hash),
        _ => false,
    }
}

/// Commits a step that needs no audit entry. Returns its rejection, if any.
async fn propose(
    cluster: &ClusterHandle,
    command: AccessCommand,
) -> Result<Option<Rejection>, Problem> {
    let commands = vec![Command::Access(Box::new(command))];
    let outcome = timeout(STEP_TIMEOUT, cluster.propose(commands)).await;
    let outcome = outcome.map_err(|_| try_again("the cluster did not respond in time"))?;
    let committed = outcome.map_err(from_failed_proposal)?;
    match committed.replies.into_iter().next() {
        Some(Reply::Rejected(rejection)) => Ok(Some(rejection)),
        _ => Ok(None),
    }
}

fn next_batch(edits: &mut impl Iterator<Item = Edit>) -> Vec<Edit> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while batch.len() < MAX_STAGED_EDITS
        && bytes < MAX_BATCH_BYTES
        && let Some(edit) = edits.next()
    {
        bytes += edit.bytes();
        batch.push(edit);
    }
    batch
}

/// The access file as one cluster stores it.
pub(crate) struct HashedAccessFile {
    users: BTreeMap<UserName, User>,
    old_passwords: BTreeMap<UserName, PasswordHash>,
    rules: Vec<(i32, Rule)>,
    may_discard: bool,
    digest: [u8; 32],
}

pub(crate) async fn hash_access_file(
    file: AccessFile,
    cluster: ClusterId,
) -> Result<HashedAccessFile, Problem> {
    let users = hash_users(file.users, Some(cluster)).await?;
    let old = hash_users(file.old_passwords, Some(cluster)).await?;
    tracing::info!(
        users = users.len(),
        "hashed the passwords of the access file"
    );
    let rules = file.rules;
    let may_discard = file.discard_messages;
    blocking(move || {
        let users = BTreeMap::from_iter(users);
        let old = BTreeMap::from_iter(old.into_iter().map(|(name, user)| (name, user.password)));
        let digest = digest(&users, &old, &rules, may_discard)?;
        Ok(HashedAccessFile {
            users,
            old_passwords: old,
            rules,
            may_discard,
            digest,
        })
    })
    .await
}

/// Updates the users and rules that the access file manages to match `file`, unless they already do,
/// and returns its digest. Only a change may replace another file: an outdated one would bring back
/// removed users, and shut out the newer ones.
pub(crate) async fn apply_access_file(
    node: &LocalNode,
    file: &Arc<HashedAccessFile>,
    occasion: Occasion,
) -> Result<[u8; 32], Problem> {
    let user_count = file.users.len();
    let rule_count = file.rules.len();
    let digest = file.digest;
    let target = format!("users: {user_count}, rules: {rule_count}");
    let is_due = |policy: &Policy| match policy.settings().file_digest {
        Some(applied) if applied == digest => {
            tracing::info!(
                users = user_count,
                rules = rule_count,
                "access file is already in effect"
            );
            Ok(false)
        }
        _ if occasion == Occasion::Comparison => Err(Problem::new(
            Code::Configuration,
            "another core has applied a different file since; copy that one, or apply this one \
             again by adding a comment to it",
        )),
        Some(_) if occasion == Occasion::Join => Err(Problem::new(
            Code::Configuration,
            "this core is new, and its file differs from the one that the cluster applied last; \
             copy that one, or apply this one by adding a comment to it while the core runs",
        )),
        _ => Ok(true),
    };
    let current = current_policy(node).await?;
    if !is_due(&current)? {
        return Ok(digest);
    }
    check_room(current, Arc::clone(file)).await?;
    let (draft, policy) = Draft::begin(node, ManagedBy::File).await?;
    // Another core may have applied its file while this one waited for its turn.
    if !is_due(&policy)? {
        return Ok(digest);
    }
    let before = policy.clone();
    let declared = Arc::clone(file);
    let mut edits = blocking(move || {
        let users = &declared.users;
        let old_passwords = policy.edits_to_declare_old_passwords(users, &declared.old_passwords);
        let mut edits = policy.edits_to_declare(users.clone(), declared.rules.clone());
        edits.extend(old_passwords);
        Ok(edits)
    })
    .await?;
    let mut caller = Caller::local(node.config.node.name.as_str());
    caller.may_discard = file.may_discard;
    spare_backlogs(node, &caller, &mut edits).await?;
    let is_removal = |edit: &&Edit| matches!(edit, Edit::RemoveUser { .. });
    let removed = edits.iter().filter(is_removal).count();
    if removed > 0 {
        tracing::warn!(
            removed,
            "removing users that the access file lacks, with their sessions"
        );
    }
    edits.push(Edit::SetFileDigest(digest));
    draft
        .commit(
            edits,
            TenantId::DEFAULT,
            &caller,
            "access-file.apply",
            target,
        )
        .await?;
    let after = current_policy(node).await?;
    for group in blocking(move || Ok(opened_groups(&before, &after))).await? {
        tracing::warn!(
            group,
            "no rule names this group any more; any client with rights to its topics can join it"
        );
    }
    tracing::info!(
        users = user_count,
        rules = rule_count,
        "applied the access file"
    );
    Ok(digest)
}

/// A refused file is tried again and again. Staging it each time would fill the Raft log, and hold
/// up other imports.
async fn check_room(policy: Policy, file: Arc<HashedAccessFile>) -> Result<(), Problem> {
    blocking(move || {
        let edits = policy.edits_to_declare(file.users.clone(), file.rules.clone());
        let result = policy.check_room_for(&edits);
        result.map_err(|rejection| nothing_imported(from_rejection(&Rejection::Access(rejection))))
    })
    .await
}

fn nothing_imported(mut problem: Problem) -> Problem {
    problem.error.insert_str(0, "nothing was imported: ");
    problem
}

fn opened_groups(before: &Policy, after: &Policy) -> BTreeSet<String> {
    let rules = before.rules_of(TenantId::DEFAULT);
    let groups = rules.filter_map(|stored| stored.rule.group.as_deref());
    let opened = groups.filter(|group| !after.is_group_protected(TenantId::DEFAULT, group));
    opened.map(str::to_owned).collect()
}

/// If removing users would discard messages, locks those that have sessions instead. Refusing the
/// whole file would let one backlog hold up every revocation.
async fn spare_backlogs(
    node: &LocalNode,
    caller: &Caller,
    edits: &mut [Edit],
) -> Result<(), Problem> {
    let mut removed = Vec::new();
    for edit in edits.iter() {
        if let Edit::RemoveUser { name } = edit {
            removed.push(name.clone());
        }
    }
    let refusal = match discard::check(caller, discard::of_users(node, removed.clone())).await {
        Err(problem) if problem.discards.is_some() => problem,
        result => return result,
    };
    let sessions = node.read(ClusterState::sessions_snapshot).await?;
    let locked = blocking(move || {
        removed.retain(|name| sessions.clients_of(name).next().is_some());
        Ok(BTreeSet::from_iter(removed))
    })
    .await?;
    for edit in edits {
        if let Edit::RemoveUser { name } = edit
            && locked.contains(&*name)
        {
            *edit = Edit::AddUser {
                name: name.clone(),
                password: password::locked(),
                is_superuser: false,
                replace: true,
            };
        }
    }
    tracing::warn!(
        locked = locked.len(),
        reason = %refusal,
        "locking users that the access file lacks, and keeping their sessions; to remove them, \
         start the file with `discard_messages = true`"
    );
    Ok(())
}

/// Identifies the content of an access file. The digest covers the password hashes instead of the
/// file's text: replicants receive it, and a fast hash of the text would let an attacker guess
/// cleartext passwords cheaply.
fn digest(
    users: &BTreeMap<UserName, User>,
    old_passwords: &BTreeMap<UserName, PasswordHash>,
    rules: &[(i32, Rule)],
    may_discard: bool,
) -> Result<[u8; 32], Problem> {
    let mut context = Context::new(&SHA256);
    let mut add = |field: &[u8]| {
        context.update(&(field.len() as u64).to_le_bytes());
        context.update(field);
    };
    add(&(users.len() as u64).to_le_bytes());
    for (name, user) in users {
        add(name.as_str().as_bytes());
        add(user.password.reveal().as_bytes());
        add(&[u8::from(user.is_superuser)]);
    }
    for (priority, rule) in rules {
        let json = serde_json::to_vec(&rule_info(&StoredRule {
            id: RuleId::default(),
            priority: *priority,
            source: ManagedBy::File,
            rule: rule.clone(),
        }));
        add(&json.map_err(|error| Problem::new(Code::Internal, error.to_string()))?);
    }
    if may_discard {
        add(b"discard_messages");
    }
    for (name, hash) in old_passwords {
        add(name.as_str().as_bytes());
        add(hash.reveal().as_bytes());
    }
    let mut digest = [0; 32];
    digest.copy_from_slice(context.finish().as_ref());
    Ok(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_bounded_in_count_and_size() {
        let mut small = vec![Edit::DenyByDefault; MAX_STAGED_EDITS + 1].into_iter();
        let lengths = [(); 3].map(|()| next_batch(&mut small).len());
        assert_eq!(lengths, [MAX_STAGED_EDITS, 1, 0]);

        let large = Edit::AddUser {
            name: UserName::new("u".repeat(512)).unwrap(),
            password: PasswordHash::new("h".repeat(1024)),
            is_superuser: false,
            replace: true,
        };
        let expected = MAX_BATCH_BYTES.div_ceil(large.bytes());
        assert!(expected < MAX_STAGED_EDITS);
        assert_eq!(next_batch(&mut std::iter::repeat(large)).len(), expected);
    }
}
