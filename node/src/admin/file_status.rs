//! What has not taken effect of the files that an operator edits. Often no command waits for the
//! outcome, so alarms report it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_admin::api::Problem;
use quorate_auth::password;
use quorate_model::access::Policy;
use quorate_model::ids::TenantId;

#[derive(Default)]
pub(crate) struct FileStatus {
    /// The reasons, by what the log calls the file.
    refusals: Mutex<BTreeMap<&'static str, String>>,
    locked_users: Mutex<LockedUsers>,
}

#[derive(Default)]
struct LockedUsers {
    /// Identifies the access file for which they were counted.
    file_digest: Option<[u8; 32]>,
    count: usize,
}

impl FileStatus {
    pub(crate) fn set_refused(&self, file: &'static str, problem: &Problem) {
        self.refusals.lock().insert(file, problem.error.clone());
    }

    pub(crate) fn set_applied(&self, file: &'static str) {
        self.refusals.lock().remove(file);
    }

    pub(super) fn refusals(&self) -> BTreeMap<&'static str, String> {
        self.refusals.lock().clone()
    }

    /// Only an access file locks and unlocks users, so they are counted once for each.
    pub(super) fn locked_users(&self, policy: &Policy) -> usize {
        let mut known = self.locked_users.lock();
        let file_digest = policy.settings().file_digest;
        if known.file_digest != file_digest {
            let locked = password::locked();
            let users = policy.users_of(TenantId::DEFAULT, "");
            let count = users.filter(|(_, user)| user.password == locked).count();
            *known = LockedUsers { file_digest, count };
        }
        known.count
    }
}
