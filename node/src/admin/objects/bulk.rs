//! Retries or purges the messages of one publisher, or those with one reason.
//!
//! A large object takes longer than a caller waits, so a response can say where to continue. The
//! dead letters have the path `matching` for this, because a node of 0.3 would ignore the query of
//! the path for all of them.

use std::ops::Range;
use std::time::Duration;

use quorate_admin::api::{BulkQuery, BulkResult, Code, MessageCount, MessageSelector, Problem};
use quorate_model::ids::{ObjectId, Offset, TenantId};
use quorate_model::message_log::objects::{BulkAction, MessageFilter, PendingAction, Selection};
use quorate_model::object::{Object, ObjectKind, PartitionOffset};

use super::audience::Audience;
use super::messages::{self, Scan};
use super::{catalog, retry};
use crate::admin::caller::Caller;
use crate::admin::discard::{self, Loss, uncounted};
use crate::admin::local_node::LocalNode;
use crate::admin::scope::Scope;
use crate::admin::users::check_not_login;

/// Leaves a margin before the timeout of `discard::check`.
const COUNT_TIME_LIMIT: Duration = Duration::from_secs(7);
/// Leaves a margin before the console's timeout.
const CHANGE_TIME_LIMIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    RetryDeadLetters,
    PurgeDeadLetters,
    PurgeMessages,
}

/// The object of an operation.
struct Subject<'a> {
    id: ObjectId,
    /// In its stored form, for the audit log.
    name: &'a str,
    /// Says where the messages are, in the confirmation of a purge.
    place: String,
    audit_action: &'static str,
    /// Whether a retry must go through `retry::run`.
    is_stepwise: bool,
}

pub(super) async fn run(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
    operation: Operation,
    query: BulkQuery,
) -> Result<BulkResult, Problem> {
    let object = catalog::find(&catalog::current(node).await?, scope, kind, name)?;
    let place = if operation == Operation::PurgeMessages {
        format!("of {kind} `{name}`")
    } else {
        String::from("from the dead letters")
    };
    let subject = Subject {
        id: object.id,
        name: object.name.as_str(),
        place,
        audit_action: operation.audit_action(kind),
        is_stepwise: retry::is_stepwise(node, &object)?,
    };
    if let Some(user) = &query.user
        && !object.spec.spans_tenants()
    {
        check_not_login(node, scope.tenant, user)?;
    }
    let selected = Selected::parse(&Audience::of(node, &object)?, operation, query)?;
    run_on(node, caller, subject, operation, selected).await
}

pub(super) async fn retry_all(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
    query: BulkQuery,
) -> Result<BulkResult, Problem> {
    check_selects_all(&MessageSelector {
        user: query.user,
        client: query.client,
        reason: query.reason,
    })?;
    let object = catalog::find(&catalog::current(node).await?, scope, kind, name)?;
    if !retry::is_stepwise(node, &object)? {
        let action = PendingAction::RetryDeadLetters;
        let retried = catalog::resolve(node, caller, scope, kind, name, action, None).await?;
        return Ok(BulkResult {
            count: retried.count,
            next: None,
            remaining: None,
            expired: None,
        });
    }
    let range = query.from.as_deref().map(parse_range).transpose()?;
    let filter = MessageFilter::default();
    let scan = Scan::new(node, object.id, Selection::DeadLetters, filter, range).await?;
    retry_within_room(node, caller, &object, scan, "all").await
}

pub(super) async fn retry_one(
    node: &LocalNode,
    caller: &Caller,
    scope: Scope,
    kind: ObjectKind,
    name: &str,
    id: &str,
) -> Result<MessageCount, Problem> {
    let object = catalog::find(&catalog::current(node).await?, scope, kind, name)?;
    if !retry::is_stepwise(node, &object)? {
        let action = PendingAction::RetryDeadLetters;
        return catalog::resolve(node, caller, scope, kind, name, action, Some(id)).await;
    }
    let start = messages::parse_id(id)?;
    let end = PartitionOffset {
        offset: start.offset.next(),
        ..start
    };
    let filter = MessageFilter::default();
    let range = Some(start..end);
    let mut scan = Scan::new(node, object.id, Selection::DeadLetters, filter, range).await?;
    scan.stay_in_partition();
    let description = format!("message {id}");
    let result = retry_within_room(node, caller, &object, scan, &description).await?;
    if result.expired.is_some() && kind == ObjectKind::Source {
        let error = format!("source `{name}` cannot publish dead letter {id}");
        let hint = "it has expired, or is listed under `$SYS/unpublishable`; export or purge it";
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    }
    if result.expired.is_some() {
        let error = format!("dead letter {id} has expired, so {kind} `{name}` cannot deliver it");
        let hint = "its Message Expiry Interval has passed; export or purge it";
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    }
    if result.remaining.is_some() || result.next.is_some() {
        let error = format!("{kind} `{name}` has no room for dead letter {id}");
        let hint = "a retry fills at most half of `--max-bytes`; wait until fewer messages are waiting, or raise that limit";
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    }
    if result.count == 0 {
        return Err(catalog::no_dead_letter(kind, name, id));
    }
    Ok(MessageCount {
        count: result.count,
    })
}

async fn retry_within_room(
    node: &LocalNode,
    caller: &Caller,
    object: &Object,
    scan: Scan,
    description: &str,
) -> Result<BulkResult, Problem> {
    let operation = Operation::RetryDeadLetters;
    let subject = Subject {
        id: object.id,
        name: object.name.as_str(),
        place: String::new(),
        audit_action: operation.audit_action(object.spec.kind()),
        is_stepwise: true,
    };
    run_scan(node, caller, subject, operation, scan, description).await
}

/// Which of a tenant's delayed messages to cancel.
pub(super) enum Cancellation {
    All { from: Option<String> },
    Matching(BulkQuery),
    Message(PartitionOffset),
}

pub(super) async fn cancel_delayed(
    node: &LocalNode,
    caller: &Caller,
    tenant: TenantId,
    cancellation: Cancellation,
) -> Result<BulkResult, Problem> {
    let operation = Operation::PurgeMessages;
    let mut selected = match cancellation {
        Cancellation::Matching(query) => {
            if let Some(user) = &query.user {
                check_not_login(node, tenant, user)?;
            }
            Selected::parse(&Audience::Tenant(tenant), operation, query)?
        }
        Cancellation::Message(id) => Selected {
            filter: MessageFilter::default(),
            range: Some(
                id..PartitionOffset {
                    offset: id.offset.next(),
                    ..id
                },
            ),
            description: format!("message {id}"),
        },
        Cancellation::All { from } => Selected {
            filter: MessageFilter::default(),
            range: from.as_deref().map(parse_range).transpose()?,
            description: String::from("all"),
        },
    };
    selected.filter.tenant = Some(tenant);
    let name = tenant.qualify("$delayed");
    let subject = Subject {
        id: ObjectId::DELAYED,
        name: &name,
        place: String::from("scheduled for later"),
        audit_action: "delayed.cancel",
        is_stepwise: false,
    };
    run_on(node, caller, subject, operation, selected).await
}

/// The messages that an operation affects.
struct Selected {
    filter: MessageFilter,
    range: Option<Range<PartitionOffset>>,
    /// For the audit log.
    description: String,
}

impl Selected {
    fn parse(audience: &Audience, operation: Operation, query: BulkQuery) -> Result<Self, Problem> {
        let selector = MessageSelector {
            user: query.user,
            client: query.client,
            reason: query.reason,
        };
        let description = operation.describe(&selector);
        let filter = audience.filter(selector)?;
        check_filter(&filter)?;
        Ok(Self {
            filter,
            range: query.from.as_deref().map(parse_range).transpose()?,
            description,
        })
    }
}

async fn run_on(
    node: &LocalNode,
    caller: &Caller,
    subject: Subject<'_>,
    operation: Operation,
    selected: Selected,
) -> Result<BulkResult, Problem> {
    let Selected {
        filter,
        range,
        description,
    } = selected;
    let scan = Scan::new(node, subject.id, operation.selection(), filter, range).await?;
    run_scan(node, caller, subject, operation, scan, &description).await
}

async fn run_scan(
    node: &LocalNode,
    caller: &Caller,
    subject: Subject<'_>,
    operation: Operation,
    mut scan: Scan,
    description: &str,
) -> Result<BulkResult, Problem> {
    let target = format!("{}: {description}", subject.name);
    if operation.action() == BulkAction::Purge {
        discard::check(caller, count(node, &subject.place, scan.clone())).await?;
    }

    let result = if operation == Operation::RetryDeadLetters && subject.is_stepwise {
        Box::pin(retry::run(node, subject.id, &scan)).await
    } else {
        let change = scan.run_for(node, operation.action(), CHANGE_TIME_LIMIT);
        let changed = change.await;
        changed.map(|()| scan.result())
    };
    let audit_action = subject.audit_action;
    let result = match result {
        Ok(result) => result,
        Err(problem) => {
            node.audit(caller, audit_action, format!("{target}, unconfirmed"))
                .await;
            return Err(problem.with_hint("a part may have taken effect; repeat the command"));
        }
    };
    let count = result.count;
    if count > 0 {
        node.audit(caller, audit_action, format!("{target}, count: {count}"))
            .await;
    }
    Ok(result)
}

/// Guards the paths for all dead letters. The listing on such a path accepts a selector, so a caller
/// may expect a retry or a purge to honour it too.
pub(super) fn check_selects_all(selector: &MessageSelector) -> Result<(), Problem> {
    if selector.is_empty() {
        return Ok(());
    }
    Err(Problem::usage("this request affects all dead letters")
        .with_hint("to select some, use the path `dead-letters/matching`"))
}

fn check_filter(filter: &MessageFilter) -> Result<(), Problem> {
    if *filter == MessageFilter::default() {
        return Err(Problem::usage("no messages are selected")
            .with_hint("give a `user`, a `client` or a `reason`"));
    }
    // A script's unset variable must not select everything.
    if filter.reason.as_deref() == Some("") {
        return Err(Problem::usage("an empty `reason` matches every failure")
            .with_hint("give a part of the reason's text"));
    }
    Ok(())
}

/// What a purge would discard.
async fn count(node: &LocalNode, place: &str, mut scan: Scan) -> Result<Loss, Problem> {
    let result = scan
        .run_for(node, BulkAction::Count, COUNT_TIME_LIMIT)
        .await;
    let is_complete = result.is_ok() && scan.is_done();
    if !is_complete && scan.count == 0 {
        return Err(uncounted());
    }
    let bound = if is_complete { "" } else { "at least " };
    Ok(Loss::new(scan.count, |messages| {
        format!("this discards {bound}{messages} {place}")
    }))
}

fn parse_range(text: &str) -> Result<Range<PartitionOffset>, Problem> {
    let parse = |number: &str| {
        number
            .parse()
            .ok()
            .map(Offset::new)
            .map(PartitionOffset::unpack)
    };
    let bounds = text.split_once('-');
    let range = bounds.and_then(|(start, end)| Some(parse(start)?..parse(end)?));
    let range = range.filter(|range| range.start.number == range.end.number);
    range.ok_or_else(|| Problem::usage(format!("{text:?} is not the `next` of a response")))
}

impl Operation {
    const fn selection(self) -> Selection {
        match self {
            Self::RetryDeadLetters | Self::PurgeDeadLetters => Selection::DeadLetters,
            Self::PurgeMessages => Selection::Waiting,
        }
    }

    const fn action(self) -> BulkAction {
        match self {
            Self::RetryDeadLetters => BulkAction::Retry,
            Self::PurgeDeadLetters | Self::PurgeMessages => BulkAction::Purge,
        }
    }

    const fn audit_action(self, kind: ObjectKind) -> &'static str {
        match (self, kind) {
            (Self::RetryDeadLetters, ObjectKind::Sink) => "sink.retry",
            (Self::RetryDeadLetters, ObjectKind::Source) => "source.retry",
            (Self::RetryDeadLetters, _) => "queue.retry",
            (_, ObjectKind::Sink) => "sink.purge",
            (_, ObjectKind::Source) => "source.purge",
            (_, ObjectKind::Stream) => "stream.purge",
            _ => "queue.purge",
        }
    }

    /// For the audit log.
    fn describe(self, selector: &MessageSelector) -> String {
        let mut text = String::from(match self {
            Self::RetryDeadLetters | Self::PurgeDeadLetters => "dead letters",
            Self::PurgeMessages => "messages",
        });
        for (label, value) in [
            ("user", &selector.user),
            ("client", &selector.client),
            ("reason", &selector.reason),
        ] {
            if let Some(value) = value {
                // The count, which follows, must not be cut off.
                let beginning: String = value.chars().take(64).collect();
                text.push_str(&format!(", {label}: {beginning:?}"));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_is_never_widened_to_all_dead_letters() {
        let with_reason = |reason: &str| MessageFilter {
            reason: Some(reason.to_owned()),
            ..MessageFilter::default()
        };
        assert!(check_filter(&with_reason("422")).is_ok());
        assert!(check_filter(&with_reason("")).is_err());
        assert!(check_filter(&MessageFilter::default()).is_err());
        let one_user = MessageSelector {
            user: Some(String::from("noisy")),
            ..MessageSelector::default()
        };
        assert!(check_selects_all(&one_user).is_err());
        assert!(check_selects_all(&MessageSelector::default()).is_ok());
    }
}
