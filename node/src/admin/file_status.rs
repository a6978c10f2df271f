//! What has not taken effect of the files that an operator edits. Often no command waits for the
//! outcome, so alarms report it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorate_admin::api::Problem;
use quorate_auth::password;
use quorate_model::access::{ManagedBy, Policy};
use quorate_model::ids::{ClusterId, Revision, TenantId};

use super::rule_info::check_rule;

/// Why a core applies its file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// The file has changed, or it belongs to the cluster's only core.
    Change,
    /// The core has brought the file into a cluster of other cores, so it may be of any age.
    Join,
    /// The file is unchanged, but another may be in force. Nothing is applied.
    Comparison,
}

#[derive(Default)]
pub(crate) struct FileStatus {
    /// The reasons, by what the log calls the file.
    refusals: Mutex<BTreeMap<&'static str, String>>,
    /// Has an entry for each file that this core reads: the cluster in which it was last applied,
    /// refused or found unchanged, and the revision by then.
    examined: Mutex<BTreeMap<&'static str, Option<(ClusterId, Revision)>>>,
    /// On a replicant: whether its view includes the files that the cores had at its start.
    pub(super) has_files_of_cores: AtomicBool,
    access: Mutex<AccessFileStatus>,
}

/// What has no effect, or not the intended one, of the access file that the cluster applied last.
#[derive(Clone, Default)]
pub(super) struct AccessFileStatus {
    file_digest: Option<[u8; 32]>,
    pub(super) locked_users: usize,
    /// Describes the first rule that can never match.
    pub(super) idle_rule: Option<Problem>,
}

impl FileStatus {
    pub(crate) fn set_refused(&self, file: &'static str, problem: &Problem) {
        self.refusals.lock().insert(file, problem.error.clone());
    }

    pub(crate) fn set_applied(&self, file: &'static str) {
        self.refusals.lock().remove(file);
    }

    pub(crate) fn is_refused(&self, file: &'static str) -> bool {
        self.refusals.lock().contains_key(file)
    }

    pub(crate) fn set_unexamined(&self, file: &'static str) {
        self.examined.lock().insert(file, None);
    }

    pub(crate) fn set_examined(&self, file: &'static str, cluster: ClusterId, revision: Revision) {
        self.examined.lock().insert(file, Some((cluster, revision)));
    }

    /// A revision that includes the effects of all files. `None` if any has not been examined in
    /// `cluster`.
    pub(super) fn examined_at(&self, cluster: ClusterId) -> Option<Revision> {
        let examined = self.examined.lock();
        let mut latest = Revision::default();
        for entry in examined.values() {
            let (_, revision) = entry.filter(|(id, _)| *id == cluster)?;
            latest = latest.max(revision);
        }
        Some(latest)
    }

    pub(super) fn refusals(&self) -> BTreeMap<&'static str, String> {
        self.refusals.lock().clone()
    }

    /// Only an access file changes this, so the policy is examined once for each.
    pub(super) fn access_file(&self, policy: &Policy) -> AccessFileStatus {
        let mut known = self.access.lock();
        let file_digest = policy.settings().file_digest;
        if known.file_digest != file_digest {
            let locked = password::locked();
            let users = policy.users_of(TenantId::DEFAULT, "");
            let rules = policy.rules_of(TenantId::DEFAULT);
            let mut declared = rules.filter(|stored| stored.source == ManagedBy::File);
            *known = AccessFileStatus {
                file_digest,
                locked_users: users.filter(|(_, user)| user.password == locked).count(),
                idle_rule: declared.find_map(|stored| check_rule(&stored.rule).err()),
            };
        }
        known.clone()
    }
}
