//! The file that declares objects (`cluster.declarations`). Applying it deletes nothing.

use std::path::Path;

use quorate_admin::api::Problem;
use quorate_conf::Config;
use quorate_core::DeclaredNames;
use quorate_model::ids::ClusterId;

use crate::admin::{DeclaredObjects, LocalNode, apply_declarations_file};
use crate::data_dir::APPLIED_DECLARATIONS_FILE;
use crate::watched_file::{self, Occasion, WatchedFile};

pub(crate) struct DeclarationsFile(DeclaredObjects);

/// What the file declares now: nothing, if it is missing or invalid.
pub(crate) async fn declared_names(config: &Config) -> DeclaredNames {
    let Some(path) = DeclarationsFile::path(config) else {
        return DeclaredNames::default();
    };
    let file = watched_file::load::<DeclarationsFile>(path).await;
    file.map(|file| file.0.names()).unwrap_or_default()
}

impl WatchedFile for DeclarationsFile {
    const NAME: &str = "declarations file";
    const KEY: &str = "cluster.declarations";
    const CONTENT: &str = "streams, queues, sinks and sources";
    const HINT: &str = "correct the file; `quorate apply --dry-run FILE` checks it";
    const RECORD: &str = APPLIED_DECLARATIONS_FILE;

    fn path(config: &Config) -> Option<&Path> {
        config.cluster.declarations.as_deref()
    }

    fn parse(text: &str) -> Result<Self, Problem> {
        DeclaredObjects::parse(text).map(Self)
    }

    async fn apply(
        self,
        node: &LocalNode,
        _: ClusterId,
        occasion: Occasion,
    ) -> Result<(), Problem> {
        let plan = apply_declarations_file(node, &self.0, occasion).await?;
        tracing::info!(
            changed = plan.schemas.len() + plan.changes.len(),
            unchanged = plan.unchanged,
            undeclared = plan.undeclared,
            "applied the declarations file"
        );
        Ok(())
    }
}
