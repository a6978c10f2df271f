//! Lets a sink's waiting messages keep their rule when it is edited, and previews an edit on them.

use quorate_admin::api::{EditPreview, EditionInfo, MessagePreview, ObjectSettings, Problem};
use quorate_connectors::edit::{self, Preview};
use quorate_model::ids::{Offset, Timestamp};
use quorate_model::message_log::objects::{ListRequest, ObjectRequest, ObjectResponse, Selection};
use quorate_model::object::{CatalogCommand, ObjectKind, ObjectSpec, PartitionOffset};

use super::audience::local_tenants;
use super::declarations::Change;
use super::messages::{self, malformed_response};
use super::publishers::Naming;
use super::{catalog, rules, settings};
use crate::admin::access::blocking;
use crate::admin::local_node::LocalNode;
use crate::admin::scope::Scope;

const PREVIEWED_MESSAGES: u32 = 10;

/// What a change means for the messages that wait in a sink.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Backlog {
    Unaffected,
    /// They keep their rule in a new edition, which [`set_boundaries`] must complete.
    Kept,
    /// They get the new rule, for this reason. The operator must confirm that.
    Reprocessed(String),
}

/// Every update of a sink's settings must pass through this, which gives it its editions.
pub(super) fn plan(
    change: &mut Change,
    reprocess: bool,
    cluster_version: u16,
) -> Result<(), Problem> {
    let CatalogCommand::Update {
        expected: old,
        spec,
        secrets,
        ..
    } = &mut change.command
    else {
        return Ok(());
    };
    if spec.kind() != ObjectKind::Sink {
        return Ok(());
    }
    if cluster_version < 4 {
        edit::reprocess_waiting(old, spec);
        change.backlog = v3::backlog(old, spec);
        return Ok(());
    }
    let reshapes = edit::reshapes(old, spec).map_err(Problem::usage)?;
    let has_other_rules = reshapes || !old.earlier_editions().is_empty();
    let reason = if reprocess && has_other_rules {
        change.info.settings.push(String::from("reprocess = true"));
        String::from("reprocessing was requested")
    } else if let Err(error) = edit::keep_waiting(old, spec, secrets, Offset::MAX, Timestamp::NEVER)
    {
        format!("the earlier rule cannot be kept: {error}")
    } else {
        if reshapes {
            change.backlog = Backlog::Kept;
        }
        return Ok(());
    };
    edit::reprocess_waiting(old, spec);
    change.backlog = Backlog::Reprocessed(reason);
    Ok(())
}

/// Ends the new editions at the end of each partition. This is the last step before the commit,
/// because the messages in between already get the new rule.
pub(super) async fn set_boundaries(
    node: &LocalNode,
    changes: &mut [Change],
) -> Result<(), Problem> {
    for change in changes {
        if change.backlog == Backlog::Kept
            && let CatalogCommand::Update { id, spec, .. } = &mut change.command
            && let Some(edition) = spec.sink_mut().and_then(|sink| sink.earlier.last_mut())
        {
            edition.ends.clear();
            for partition in messages::partitions(node, *id)? {
                let end = messages::end_offset(node, partition).await?;
                edition.ends.push(PartitionOffset::new(partition, end));
            }
            edition.replaced = node.cluster.clock().now();
        }
    }
    Ok(())
}

pub(super) fn edition_infos(node: &LocalNode, spec: &ObjectSpec) -> Vec<EditionInfo> {
    let mut infos = Vec::new();
    for edition in spec.earlier_editions() {
        let options = edition.options.iter();
        infos.push(EditionInfo {
            replaced: node.cluster.clock_offset().format(edition.replaced),
            topics: edition.plain_topics(),
            sql: edition.sql.clone(),
            path: edition.path.clone(),
            options: options
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        });
    }
    infos
}

pub(super) async fn preview(
    node: &LocalNode,
    scope: Scope,
    name: &str,
    given: &ObjectSettings,
) -> Result<EditPreview, Problem> {
    let version = catalog::cluster_version(node).await?;
    let (objects, stored) = catalog::current_with_secrets(node).await?;
    let sink = catalog::find(&objects, scope, ObjectKind::Sink, name)?;
    let draft = settings::merge(sink.spec.clone(), scope, given)?;
    let _schemas = catalog::preload_schemas_for(&draft, &objects, scope).await?;
    let mut change = Change::update(&sink, draft, &stored, objects.schemas(), version)?;
    plan(&mut change, false, version)?;
    let CatalogCommand::Update { mut spec, .. } = change.command else {
        unreachable!("the change is an update");
    };
    edit::reprocess_waiting(&sink.spec, &mut spec);

    let stats = messages::partition_stats(node, sink.id).await?;
    let oldest = stats
        .iter()
        .filter_map(|(id, stats)| Some((stats.oldest?, *id)))
        .min();
    let partition = oldest.map_or(stats[0].0, |(_, id)| id);
    let stats = messages::total(stats.into_iter().map(|(_, stats)| stats));
    let request = ObjectRequest::List(ListRequest {
        object: partition,
        selection: Selection::Waiting,
        from: Offset::default(),
        limit: PREVIEWED_MESSAGES,
    });
    let ObjectResponse::List(listing) = messages::read(node, request).await? else {
        return Err(malformed_response());
    };
    let node_name = node.config.node.name.as_str().to_owned();
    let clock = node.cluster.clock_offset();
    let now = node.cluster.clock().now();
    let tenants = local_tenants(node)?;
    let turn = node.rule_tests.acquire(scope.tenant).await?;
    let messages = blocking(move || {
        let _turn = turn;
        let number = partition.partition_number();
        let preview_of = |spec: &ObjectSpec| {
            let schemas = objects.schemas();
            let preview = Preview::new(
                spec,
                schemas,
                tenants.clone(),
                number,
                &node_name,
                clock,
                now,
            );
            preview.map_err(Problem::usage)
        };
        let old = preview_of(&sink.spec)?;
        let new = preview_of(&spec)?;
        let naming = Naming {
            tenants: &tenants,
            viewer: scope.tenant,
        };
        let mut messages = Vec::new();
        for (message, row) in listing.batch.messages().zip(&listing.pending) {
            let is_retry = row.as_ref().is_some_and(|row| row.last_failure.is_some());
            messages.push(MessagePreview {
                id: PartitionOffset::new(partition, message.offset).to_string(),
                topic: naming.show(message.topic),
                old: rules::result_info(old.outcome(&message, is_retry)),
                new: rules::result_info(new.outcome(&message, is_retry)),
            });
        }
        Ok(messages)
    });
    Ok(EditPreview {
        messages: messages.await?,
        waiting: stats.held.messages - stats.dead_letters,
        settings: change.info.settings,
        reprocess_reason: match change.backlog {
            Backlog::Reprocessed(reason) => Some(reason),
            Backlog::Unaffected | Backlog::Kept => None,
        },
    })
}

/// Cluster version 3 has no editions.
mod v3 {
    use super::{Backlog, ObjectSpec};

    pub(super) fn backlog(old: &ObjectSpec, new: &ObjectSpec) -> Backlog {
        if rule_and_body(old) == rule_and_body(new) {
            return Backlog::Unaffected;
        }
        Backlog::Reprocessed(String::from("the upgrade is not finalized"))
    }

    fn rule_and_body(spec: &ObjectSpec) -> Option<(Option<&str>, Option<&str>)> {
        let connector = spec.connector()?;
        Some((connector.sql.as_deref(), connector.options.get("body")))
    }
}
