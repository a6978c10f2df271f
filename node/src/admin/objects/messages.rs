//! Reads the messages of the object shard, and retries, purges or cancels pending ones.

use std::ops::Range;
use std::time::Duration;

use quorate_admin::PageRequest;
use quorate_admin::api::{
    Code, MessageCount, MessageSelector, Payload, Problem, StoredMessageInfo, StoredMessagePage,
};
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{ObjectId, Offset};
use quorate_model::message_log::objects::{
    BulkAction, ListRequest, Listing, MessageFilter, ObjectRequest, ObjectResponse, ObjectStats,
    ObjectTables, Pending, PendingAction, Search, Selection,
};
use quorate_model::message_log::{FetchedMessage, Record};
use quorate_model::object::{ObjectKind, StreamStart};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::access::try_again;
use crate::admin::caller::Caller;
use crate::admin::local_node::LocalNode;
use crate::admin::messaging::retained::properties;

/// A page ends with the message that reaches this size. JSON can make it six times as large.
pub(super) const PAGE_BYTES: u32 = 256 * 1024;
/// Allows for an election, but ends before the client's timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// A listing starts no further search after this time.
const SEARCH_TIME_LIMIT: Duration = Duration::from_secs(2);
/// The cluster version from which the cores search by publisher and reason.
pub(super) const SEARCH_VERSION: u16 = 4;

pub(super) async fn read(
    node: &LocalNode,
    request: ObjectRequest,
) -> Result<ObjectResponse, Problem> {
    let mut reason = String::from("no core responded");
    let log = node.cluster.message_log();
    let attempts = async {
        loop {
            match log.request_objects(request.clone()).await {
                Ok(response) => return response,
                Err(error) => reason = error.to_string(),
            }
            sleep(RETRY_DELAY).await;
        }
    };
    let response = timeout(READ_TIMEOUT, Box::pin(attempts)).await;
    response.map_err(|_| {
        Problem::new(
            Code::TryAgain,
            format!("cannot read the message log: {reason}"),
        )
        .with_hint("run `quorate cluster alarms`")
    })
}

pub(super) fn malformed_response() -> Problem {
    Problem::new(Code::Internal, "the message log sent a malformed response")
}

/// In the order of `ids`.
pub(super) async fn stats(
    node: &LocalNode,
    ids: Vec<ObjectId>,
) -> Result<Vec<ObjectStats>, Problem> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    match read(node, ObjectRequest::Stats(ids)).await? {
        ObjectResponse::Stats(stats) => Ok(stats),
        _ => Err(malformed_response()),
    }
}

/// Repeats the core's bounded searches, because `selector` may match few of the messages.
pub(super) async fn find(
    node: &LocalNode,
    object: ObjectId,
    selection: Selection,
    selector: MessageSelector,
    page: &PageRequest,
) -> Result<StoredMessagePage, Problem> {
    let from = page.from.as_deref().map(parse_id).transpose()?;
    let filter = filter_of(selector);
    let deadline = Instant::now() + SEARCH_TIME_LIMIT;
    let clock = node.cluster.clock_offset();
    let mut messages = Vec::new();
    let mut next = Some(from.unwrap_or_default());
    let mut bytes = 0;
    while let Some(from) = next {
        let request = ListRequest {
            object,
            selection,
            from,
            limit: page.limit - messages.len() as u32,
        };
        let listing = read_listing(node, request, &filter).await?;
        next = listing.next;
        let is_full = |count: usize, bytes: usize| {
            count >= page.limit as usize || bytes >= PAGE_BYTES as usize
        };
        for (message, pending) in listing.batch.messages().zip(&listing.pending) {
            if is_full(messages.len(), bytes) {
                next = Some(message.offset);
                break;
            }
            bytes += message.topic.len() + message.body.len();
            let mut info = pending_info(&message, pending.as_ref(), clock)?;
            add_hold_reason(node, &message, &mut info)?;
            messages.push(info);
        }
        if is_full(messages.len(), bytes) || Instant::now() >= deadline {
            break;
        }
    }
    let stats = stats(node, vec![object]).await?.pop().unwrap_or_default();
    Ok(StoredMessagePage {
        messages,
        total: match selection {
            Selection::Waiting | Selection::Retries => stats.held.messages - stats.dead_letters,
            Selection::DeadLetters => stats.dead_letters,
        },
        bytes: stats.held.bytes,
        next: next.map(|offset| offset.get().to_string()),
    })
}

async fn read_listing(
    node: &LocalNode,
    page: ListRequest,
    filter: &MessageFilter,
) -> Result<Listing, Problem> {
    let request = if *filter == MessageFilter::default() {
        ObjectRequest::List(page)
    } else {
        check_can_search(node)?;
        ObjectRequest::Find(Box::new(Search {
            page,
            end: Offset::MAX,
            filter: filter.clone(),
        }))
    };
    match read(node, request).await? {
        ObjectResponse::List(listing) | ObjectResponse::Find(listing) => Ok(listing),
        _ => Err(malformed_response()),
    }
}

pub(super) fn filter_of(selector: MessageSelector) -> MessageFilter {
    MessageFilter {
        principal: selector.user,
        client_id: selector.client,
        reason: selector.reason,
        omits_events: false,
    }
}

fn check_can_search(node: &LocalNode) -> Result<(), Problem> {
    if node.view(|view| view.cluster_version() >= SEARCH_VERSION)? {
        return Ok(());
    }
    let error = "messages cannot be selected by publisher or reason until the upgrade is finalized";
    let hint = "upgrade all nodes, and run `quorate cluster upgrade finalize`";
    Err(Problem::new(Code::NotAllowed, error).with_hint(hint))
}

/// Counts, retries or purges the messages that match, however long that takes, and returns their
/// number. That can be too low for a change, because a repeated request finds nothing left to do.
pub(crate) async fn resolve_matching(
    node: &LocalNode,
    object: ObjectId,
    selection: Selection,
    action: BulkAction,
    filter: &MessageFilter,
) -> Result<u64, Problem> {
    let mut scan = Scan::new(node, object, selection, filter.clone(), None).await?;
    while !scan.remaining.is_empty() {
        scan.step(node, action).await?;
    }
    Ok(scan.count)
}

/// One pass over the messages of an object. Its end is fixed, so a flood cannot prolong it.
#[derive(Clone)]
pub(super) struct Scan {
    object: ObjectId,
    selection: Selection,
    filter: MessageFilter,
    pub(super) remaining: Range<Offset>,
    /// The messages that have matched so far.
    pub(super) count: u64,
}

impl Scan {
    /// Covers `range`, or else all messages that have been acknowledged.
    pub(super) async fn new(
        node: &LocalNode,
        object: ObjectId,
        selection: Selection,
        filter: MessageFilter,
        range: Option<Range<Offset>>,
    ) -> Result<Self, Problem> {
        check_can_search(node)?;
        let remaining = match range {
            Some(range) => range,
            None => Offset::default()..end_offset(node, object).await?,
        };
        Ok(Self {
            object,
            selection,
            filter,
            remaining,
            count: 0,
        })
    }

    /// Starts no further step after `limit`.
    pub(super) async fn run_for(
        &mut self,
        node: &LocalNode,
        action: BulkAction,
        limit: Duration,
    ) -> Result<(), Problem> {
        let deadline = Instant::now() + limit;
        while !self.remaining.is_empty() && Instant::now() < deadline {
            self.step(node, action).await?;
        }
        Ok(())
    }

    async fn step(&mut self, node: &LocalNode, action: BulkAction) -> Result<(), Problem> {
        let search = Search {
            page: ListRequest {
                object: self.object,
                selection: self.selection,
                from: self.remaining.start,
                limit: ObjectTables::ROWS_PER_COMMAND as u32,
            },
            end: self.remaining.end,
            filter: self.filter.clone(),
        };
        let request = ObjectRequest::Resolve(action, Box::new(search));
        let ObjectResponse::Resolve(resolution) = read(node, request).await? else {
            return Err(malformed_response());
        };
        let next = resolution.next.unwrap_or(self.remaining.end);
        if next <= self.remaining.start {
            return Err(malformed_response());
        }
        self.count += resolution.count;
        self.remaining.start = next;
        Ok(())
    }
}

/// An offset after that of every message that `object` has.
async fn end_offset(node: &LocalNode, object: ObjectId) -> Result<Offset, Problem> {
    match read(node, ObjectRequest::Seek(object, StreamStart::Latest)).await? {
        ObjectResponse::Seek(Ok(position)) => Ok(position.shard_offset),
        _ => Err(malformed_response()),
    }
}

/// Applies `action` to the message `id`, or else to all, and audits that under the object's `name`.
pub(super) async fn resolve(
    node: &LocalNode,
    caller: &Caller,
    object: ObjectId,
    name: &str,
    action: PendingAction,
    id: Option<&str>,
) -> Result<MessageCount, Problem> {
    let range = match id.map(parse_id).transpose()? {
        Some(offset) => offset..offset.next(),
        None => Offset::default()..Offset::MAX,
    };
    let kind = node.view(|view| Some(view.catalog().get(object)?.spec.kind()))?;
    let is_sink = kind == Some(ObjectKind::Sink);
    let is_source = kind == Some(ObjectKind::Source);
    let audit_action = match action {
        PendingAction::RetryDeadLetters if is_sink => "sink.retry",
        PendingAction::PurgeDeadLetters if is_sink => "sink.purge",
        PendingAction::RetryDeadLetters if is_source => "source.retry",
        PendingAction::PurgeDeadLetters if is_source => "source.purge",
        PendingAction::RetryDeadLetters => "queue.retry",
        PendingAction::PurgeDeadLetters => "queue.purge",
        PendingAction::CancelDelayed => "delayed.cancel",
    };
    let target = match id {
        Some(id) => format!("{name}: message {id}"),
        None => format!("{name}: all"),
    };
    let resolution = node.core()?.resolve_pending(object, action, range);
    let Ok(Ok(count)) = timeout(RESOLVE_TIMEOUT, resolution).await else {
        node.audit(caller, audit_action, format!("{target}, unconfirmed"))
            .await;
        return Err(try_again(
            "the request was not confirmed; it may still take effect",
        ));
    };
    if count > 0 {
        node.audit(caller, audit_action, format!("{target}, count: {count}"))
            .await;
    }
    Ok(MessageCount { count })
}

pub(super) fn parse_id(text: &str) -> Result<Offset, Problem> {
    match text.parse().map(Offset::new) {
        Ok(offset) if offset < Offset::MAX => Ok(offset),
        _ => Err(Problem::usage(format!("{text:?} is not a message ID"))),
    }
}

/// Says in `info` why `message` is held back, if it is a delayed one.
fn add_hold_reason(
    node: &LocalNode,
    message: &FetchedMessage<'_>,
    info: &mut StoredMessageInfo,
) -> Result<(), Problem> {
    let record = Record::decode(message.body).ok_or_else(malformed_response)?;
    let Some(delay) = record.delay else {
        return Ok(());
    };
    let now = node.cluster.clock().now();
    if let Some(reason) = node.view(|view| record.hold_reason_in(message.topic, view, now))? {
        info.held_back = Some(reason.to_string());
        // The time of the next check would suggest that it is published then.
        info.due = Some(node.cluster.clock_offset().format(delay.due));
    }
    Ok(())
}

fn pending_info(
    message: &FetchedMessage<'_>,
    pending: Option<&Pending>,
    clock: ClockOffset,
) -> Result<StoredMessageInfo, Problem> {
    let mut info = message_info(message, clock)?;
    info.id = Some(message.offset.get().to_string());
    info.attempts = Some(pending.map_or(0, |pending| pending.failed_attempts));
    if let Some(pending) = pending {
        info.reason = pending.last_failure.as_ref().map(ToString::to_string);
        if pending.last_failure.is_some() && !pending.is_dead_letter() {
            info.due = Some(clock.format(pending.due));
        }
    }
    Ok(info)
}

pub(super) fn message_info(
    message: &FetchedMessage<'_>,
    clock: ClockOffset,
) -> Result<StoredMessageInfo, Problem> {
    let record = Record::decode(message.body).ok_or_else(malformed_response)?;
    Ok(StoredMessageInfo {
        offset: None,
        id: None,
        time: clock.format(message.time),
        topic: message.topic.to_owned(),
        qos: record.qos as u8,
        retain: record.retain,
        client: record.author.client_id.map(str::to_owned),
        user: record.author.principal.map(str::to_owned),
        expires: record.expires.map(|time| clock.format(time)),
        properties: properties(record.properties),
        payload: Payload::new(record.payload, record.payload.len()),
        attempts: None,
        reason: None,
        due: record.delay.map(|delay| clock.format(delay.due)),
        held_back: None,
    })
}
