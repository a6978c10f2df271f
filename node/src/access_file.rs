//! The access file (`auth.file`), which declares users and ACL rules.

use std::path::Path;

use quorate_admin::api::Problem;
use quorate_auth::import;
use quorate_conf::Config;
use quorate_model::ids::ClusterId;

use crate::admin::{LocalNode, apply_access_file, check_rule};
use crate::data_dir::APPLIED_ACCESS_FILE;
use crate::watched_file::{self, Occasion, WatchedFile};

pub(crate) struct AccessFile(import::AccessFile);

/// Validates the file, and also refuses a rule that never matches. A core accepts one with an
/// alarm, because it must start with any file that release 0.3 accepted.
pub(crate) fn check_strictly(config: &Config) -> Result<(), Problem> {
    let file = watched_file::check::<AccessFile>(config)?;
    let Some((AccessFile(file), path)) = file.zip(AccessFile::path(config)) else {
        return Ok(());
    };
    for (_, rule) in &file.rules {
        check_rule(rule).map_err(|problem| Problem {
            hint: problem.hint,
            ..watched_file::invalid::<AccessFile>(path, problem.error)
        })?;
    }
    Ok(())
}

impl WatchedFile for AccessFile {
    const NAME: &str = "access file";
    const KEY: &str = "auth.file";
    const CONTENT: &str = "users and rules";
    const HINT: &str = "correct the file; see docs/guides/authorization.md";
    const RECORD: &str = APPLIED_ACCESS_FILE;

    fn path(config: &Config) -> Option<&Path> {
        config.auth.file.as_deref()
    }

    fn parse(text: &str) -> Result<Self, Problem> {
        import::access_file(text).map(Self).map_err(Problem::usage)
    }

    async fn apply(
        self,
        node: &LocalNode,
        cluster: ClusterId,
        occasion: Occasion,
    ) -> Result<(), Problem> {
        // An outdated file would bring back removed users, and shut out the newer ones.
        let may_replace = occasion == Occasion::Change;
        let users = self.0.users.len();
        let rules = self.0.rules.len();
        if apply_access_file(node, cluster, self.0, may_replace).await? {
            tracing::info!(users, rules, "applied the access file");
        } else {
            tracing::info!(users, rules, "access file is already in effect");
        }
        Ok(())
    }
}
