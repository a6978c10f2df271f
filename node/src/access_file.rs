//! The access file (`auth.file`), which declares users and ACL rules.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_admin::api::Problem;
use quorate_auth::import;
use quorate_conf::Config;
use quorate_model::access::NameMatcher;
use quorate_model::access::command::AccessRejection;
use quorate_model::ids::ClusterId;
use quorate_model::limits::{MAX_RULES, MAX_RULES_PER_SCOPE, MAX_USERS};

use crate::admin::{
    HashedAccessFile, LocalNode, Occasion, apply_access_file, check_rule, hash_access_file,
};
use crate::data_dir::APPLIED_ACCESS_FILE;
use crate::watched_file::{self, Digest, WatchedFile};

pub(crate) struct AccessFile(import::AccessFile);

/// Validates the file, and also refuses one that is empty, exceeds a limit or has a rule that never
/// matches. A core starts with those and raises an alarm, because it must start with any file that
/// release 0.3 accepted.
pub(crate) fn check_strictly(config: &Config) -> Result<(), Problem> {
    let file = watched_file::check_strictly::<AccessFile>(config)?;
    let Some((AccessFile(file), path)) = file.zip(AccessFile::path(config)) else {
        return Ok(());
    };
    for (_, rule) in &file.rules {
        check_rule(rule).map_err(|problem| Problem {
            hint: problem.hint,
            ..watched_file::invalid::<AccessFile>(path, problem.error)
        })?;
    }
    check_counts(&file).map_err(|rejection| watched_file::invalid::<AccessFile>(path, rejection))
}

/// Applies the cluster's limits to the file alone. Users and rules that commands have added count
/// towards them too, but only a running cluster knows those.
fn check_counts(file: &import::AccessFile) -> Result<(), AccessRejection> {
    if file.users.len() > MAX_USERS {
        return Err(AccessRejection::TooManyUsers);
    }
    if file.rules.len() > MAX_RULES {
        return Err(AccessRejection::TooManyRules);
    }
    let mut counts = BTreeMap::<_, usize>::new();
    for (_, rule) in &file.rules {
        let scope = match (&rule.user, &rule.client) {
            (NameMatcher::Exact(user), _) => (Some(user), None),
            (_, NameMatcher::Exact(client)) => (None, Some(client)),
            _ => (None, None),
        };
        *counts.entry(scope).or_default() += 1;
    }
    if counts.values().any(|count| *count > MAX_RULES_PER_SCOPE) {
        return Err(AccessRejection::TooManyRulesInScope);
    }
    Ok(())
}

impl WatchedFile for AccessFile {
    const NAME: &str = "access file";
    const KEY: &str = "auth.file";
    const CONTENT: &str = "users and rules";
    const HINT: &str = "correct the file; see docs/guides/authorization.md";
    const RECORD: &str = APPLIED_ACCESS_FILE;

    type Prepared = Arc<HashedAccessFile>;

    fn path(config: &Config) -> Option<&Path> {
        config.auth.file.as_deref()
    }

    fn parse(text: &str) -> Result<Self, Problem> {
        import::access_file(text).map(Self).map_err(Problem::usage)
    }

    fn digest_in_force(node: &LocalNode) -> Option<Digest> {
        let mut digest = None;
        node.cluster
            .view(|view| digest = view.policy().settings().file_digest);
        digest
    }

    async fn prepare(self, cluster: ClusterId) -> Result<Self::Prepared, Problem> {
        hash_access_file(self.0, cluster).await.map(Arc::new)
    }

    async fn apply(
        file: &Self::Prepared,
        node: &LocalNode,
        occasion: Occasion,
    ) -> Result<Option<Digest>, Problem> {
        let digest = apply_access_file(node, file, occasion).await?;
        Ok(Some(digest))
    }
}
