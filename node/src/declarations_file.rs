//! The file that declares objects (`cluster.declarations`). Applying it deletes nothing.

use std::path::Path;
use std::sync::Arc;

use quorate_admin::api::Problem;
use quorate_conf::Config;
use quorate_model::ids::ClusterId;
use quorate_wiring::ClusterHandle;

use crate::admin::{DeclaredObjects, LocalNode, Occasion, apply_declarations_file};
use crate::data_dir::APPLIED_DECLARATIONS_FILE;
use crate::watched_file::{self, Digest, WatchedFile};

pub(crate) struct DeclarationsFile(Arc<DeclaredObjects>);

/// What a core's file declares when it starts, since an unchanged file is not applied.
pub(crate) async fn load(config: &Config) -> Option<Arc<DeclaredObjects>> {
    let path = DeclarationsFile::path(config)?;
    let file = watched_file::load::<DeclarationsFile>(path).await.ok()?;
    Some(file.0)
}

impl DeclarationsFile {
    /// A join may discard these objects while they are empty and unedited, because the file brings
    /// them back.
    fn announce(&self, node: &LocalNode) {
        if let ClusterHandle::Core(core) = &node.cluster {
            core.set_declarations(Arc::<DeclaredObjects>::clone(&self.0));
        }
    }
}

impl WatchedFile for DeclarationsFile {
    const NAME: &str = "declarations file";
    const KEY: &str = "cluster.declarations";
    const CONTENT: &str = "streams, queues, sinks and sources";
    const HINT: &str = "correct the file; `quorate apply --dry-run FILE` checks it";
    const RECORD: &str = APPLIED_DECLARATIONS_FILE;

    type Prepared = Self;

    fn path(config: &Config) -> Option<&Path> {
        config.cluster.declarations.as_deref()
    }

    fn parse(text: &str) -> Result<Self, Problem> {
        DeclaredObjects::parse(text).map(Arc::new).map(Self)
    }

    fn prepare(self, _: ClusterId) -> impl Future<Output = Result<Self, Problem>> + Send {
        std::future::ready(Ok(self))
    }

    async fn apply(
        file: &Self,
        node: &LocalNode,
        occasion: Occasion,
    ) -> Result<Option<Digest>, Problem> {
        file.announce(node);
        let plan = apply_declarations_file(node, &file.0, occasion).await?;
        tracing::info!(
            changed = plan.schemas.len() + plan.changes.len(),
            unchanged = plan.unchanged,
            undeclared = plan.undeclared,
            "applied the declarations file"
        );
        Ok(None)
    }
}
