//! The reads of one sink's worker. They return only messages for which its settings are current.

use std::collections::BTreeSet;

use quorate_model::ids::{Offset, TenantId};
use quorate_model::message_log::objects::{Listing, ObjectTables, SinkBatch};
use quorate_model::message_log::{FetchedMessage, MessageBatch};
use quorate_model::object::Object;

use super::births::Births;
use super::effort::Effort;
use super::v3;
use crate::contract::Unavailable;
use crate::settings::Settings;
use crate::worker::birth_store::BirthStore;
use crate::worker::host::Host;
use crate::worker::sink_log::SinkLog;

#[derive(Clone, Copy)]
pub(in crate::worker) struct SinkReader<'a> {
    pub(in crate::worker) object: &'a Object,
    pub(in crate::worker) settings: &'a Settings,
    pub(in crate::worker) host: &'a dyn Host,
    pub(in crate::worker) log: &'a SinkLog,
    pub(in crate::worker) births: &'a Births,
    pub(in crate::worker) effort: &'a Effort,
}

impl<'a> SinkReader<'a> {
    /// Whether the shard can record outcomes beyond the cursor.
    pub(super) fn supports_gaps(self) -> bool {
        let mut supports_gaps = false;
        self.host
            .view(&mut |view| supports_gaps = view.cluster_version() >= 4);
        supports_gaps
    }

    /// `None` stands for the committed cursor.
    pub(super) async fn read(self, from: Option<Offset>) -> Result<SinkBatch, Unavailable> {
        let read = match self.birth_store()? {
            Some(store) => {
                let numbered = self.log.read_numbered(self.object, from).await?;
                self.births.record(store, self.object, &numbered).await?;
                numbered.read
            }
            None => self.log.read(self.object, from).await?,
        };
        if read.is_blocked && !read.has_retries {
            let limit = ObjectTables::MAX_PENDING;
            return Err(Unavailable::new(format!(
                "the sink has at least {limit} dead letters; retry or purge them"
            )));
        }
        self.confirm_settings(&read.batch).await?;
        self.confirm_tenants(&read.batch)?;
        Ok(read)
    }

    pub(super) async fn read_retries(self) -> Result<Listing, Unavailable> {
        let retries = self.log.read_retries(self.object.id).await?;
        self.confirm_settings(&retries.batch).await?;
        if let Some(store) = self.birth_store()? {
            self.births.renew(store, self.object).await?;
        }
        Ok(retries)
    }

    /// A tenant that is newer than this node's view must not pass for a deleted one.
    fn confirm_tenants(self, batch: &MessageBatch) -> Result<(), Unavailable> {
        let mut editions = self.settings.editions();
        if !editions.any(|edition| edition.spans_tenants) {
            return Ok(());
        }
        let mut knows_all = false;
        self.host.view(&mut |view| {
            let tenants = view.policy().tenants();
            knows_all = batch.messages().all(|message| {
                let name = tenants.name_of(TenantId::of(message.topic));
                name.is_some() || message.view_revision <= view.revision()
            });
        });
        if !knows_all {
            return Err(Unavailable::new("this node has yet to learn of a tenant"));
        }
        Ok(())
    }

    /// `None` if the messages need no births.
    fn birth_store(self) -> Result<Option<&'a dyn BirthStore>, Unavailable> {
        if !self.settings.editions().any(Settings::decodes_sparkplug) {
            return Ok(None);
        }
        let store = self.host.births();
        store
            .map(Some)
            .ok_or_else(|| Unavailable::new("this node cannot store Sparkplug births"))
    }

    /// Those of the messages that a limit, an operator or another worker has taken.
    pub(super) async fn find_removed(
        self,
        offsets: Vec<Offset>,
    ) -> Result<BTreeSet<Offset>, Unavailable> {
        if !self.supports_gaps() {
            return v3::find_removed(self.log, self.object, offsets).await;
        }
        let mut removed = BTreeSet::new();
        for page in offsets.chunks(SinkBatch::MAX_CHECKED) {
            removed.extend(self.log.find_removed(self.object.id, page.to_vec()).await?);
        }
        Ok(removed)
    }

    /// After an edit, the batch may have messages of an edition that this worker lacks. This then
    /// stops the worker, which the supervisor replaces.
    async fn confirm_settings(self, batch: &MessageBatch) -> Result<(), Unavailable> {
        let Object { id, spec, .. } = self.object;
        let is_covered = |message: FetchedMessage<'_>| {
            self.settings
                .editions()
                .any(|edition| edition.covers(message.topic))
        };
        let mut result = Ok(());
        if !batch.messages().all(is_covered)
            && let Some(connector) = spec.connector()
        {
            // The view may lag. An edit of the topics changes this version.
            result = self
                .host
                .load_state(*id, connector.secrets_version)
                .await
                .map(drop);
        }
        let mut is_edited = false;
        self.host.view(&mut |view| {
            let current = view.catalog().get(*id);
            is_edited = current.is_some_and(|current| !current.spec.is_equivalent_to(spec));
        });
        if is_edited {
            self.settings.context.stop.cancel();
            return Err(Unavailable::new("the sink has been edited"));
        }
        result
    }
}
