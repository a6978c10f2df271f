//! Reads the messages of objects, and retries, purges or cancels pending ones. To operators, an
//! object's partitions form one list, in the order of their numbers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use data_encoding::BASE64;
use futures::future::try_join_all;
use quorate_admin::PageRequest;
use quorate_admin::api::{
    BulkResult, Code, MessageCount, MessageSelector, Payload, Problem, StoredMessageInfo,
    StoredMessagePage,
};
use quorate_connectors::UNPUBLISHABLE;
use quorate_model::cluster::clock::ClockOffset;
use quorate_model::ids::{ObjectId, Offset, Timestamp};
use quorate_model::message_log::objects::{
    Amount, BulkAction, Failure, ListRequest, Listing, MessageFilter, ObjectRequest,
    ObjectResponse, ObjectSizes, ObjectStats, ObjectTables, Pending, PendingAction, Resolution,
    Search, Selection, message_size,
};
use quorate_model::message_log::{FetchedMessage, Record};
use quorate_model::object::{Object, ObjectKind, Partition, PartitionOffset, StreamStart};
use quorate_model::tenant;
use quorate_mqtt::codec::parse_properties;
use quorate_mqtt::reason::ReasonCode;
use tokio::time::{Instant, sleep, timeout};

use super::audience::Audience;
use crate::admin::access::try_again;
use crate::admin::caller::Caller;
use crate::admin::decoding::{TypesOf, decode_all};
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

/// Those that can hold messages, in ascending order.
pub(super) fn partitions(node: &LocalNode, object: ObjectId) -> Result<Vec<ObjectId>, Problem> {
    let live = node.view(|view| {
        Vec::from_iter(view.catalog().live_partitions_of(object).map(Partition::id))
    })?;
    // The delayed messages have no entry in the catalog.
    Ok(if live.is_empty() { vec![object] } else { live })
}

/// The first place at or after `from` in any of `partitions`.
fn locate(partitions: &[ObjectId], from: PartitionOffset) -> Option<(ObjectId, Offset)> {
    let id = *partitions
        .iter()
        .find(|id| id.partition_number() >= from.number)?;
    let is_within = id.partition_number() == from.number;
    Some((
        id,
        if is_within {
            from.offset
        } else {
            Offset::default()
        },
    ))
}

/// Where a pass continues that has got to `next` in a partition. `None` stands for its end.
const fn continuation(partition: ObjectId, next: Option<Offset>) -> PartitionOffset {
    match next {
        Some(offset) => PartitionOffset::new(partition, offset),
        None => PartitionOffset {
            number: partition.partition_number().saturating_add(1),
            offset: Offset::new(0),
        },
    }
}

/// One request for each shard that has any of the partitions.
pub(super) fn stats_requests(
    node: &LocalNode,
    partitions: impl IntoIterator<Item = ObjectId>,
) -> Vec<impl Future<Output = Result<Vec<(ObjectId, ObjectStats)>, Problem>>> {
    let catalog = node.view(|view| view.catalog().clone()).unwrap_or_default();
    let mut by_shard = BTreeMap::<_, Vec<ObjectId>>::new();
    for id in partitions {
        by_shard.entry(catalog.shard_of(id)).or_default().push(id);
    }
    let request = |ids: Vec<ObjectId>| async move {
        match read(node, ObjectRequest::Stats(ids.clone())).await? {
            ObjectResponse::Stats(stats) if stats.len() == ids.len() => {
                Ok(ids.into_iter().zip(stats).collect())
            }
            _ => Err(malformed_response()),
        }
    };
    by_shard.into_values().map(request).collect()
}

pub(super) async fn partition_stats(
    node: &LocalNode,
    object: ObjectId,
) -> Result<Vec<(ObjectId, ObjectStats)>, Problem> {
    let requests = stats_requests(node, partitions(node, object)?);
    Ok(try_join_all(requests).await?.concat())
}

/// Needs cluster version 4.
pub(super) async fn partition_sizes(
    node: &LocalNode,
    object: ObjectId,
) -> Result<Vec<(ObjectId, ObjectSizes)>, Problem> {
    let request = |id: ObjectId| async move {
        match read(node, ObjectRequest::Sizes(id)).await? {
            ObjectResponse::Sizes(sizes) => Ok((id, *sizes)),
            _ => Err(malformed_response()),
        }
    };
    try_join_all(partitions(node, object)?.into_iter().map(request)).await
}

/// What the object holds. The counters lack the partitions that are empty for good.
pub(super) async fn stats(node: &LocalNode, object: ObjectId) -> Result<ObjectStats, Problem> {
    let all = partition_stats(node, object).await?;
    Ok(total(all.iter().map(|(_, stats)| *stats)))
}

pub(super) fn total(partitions: impl IntoIterator<Item = ObjectStats>) -> ObjectStats {
    let total = partitions.into_iter().reduce(|mut total, stats| {
        total.include(&stats);
        total
    });
    total.unwrap_or_default()
}

pub(super) async fn find(
    node: &LocalNode,
    object: &Object,
    selection: Selection,
    selector: MessageSelector,
    page: &PageRequest,
) -> Result<StoredMessagePage, Problem> {
    let audience = Audience::of(node, object)?;
    let filter = audience.filter(selector)?;
    let found = search(node, object.id, selection, &filter, &audience, page).await?;
    let stats = stats(node, object.id).await?;
    Ok(found.into_page(Amount {
        messages: match selection {
            Selection::Waiting | Selection::Retries => stats.held.messages - stats.dead_letters,
            Selection::DeadLetters => stats.dead_letters,
        },
        bytes: stats.held.bytes,
    }))
}

/// A page without its totals.
pub(super) struct Found {
    messages: Vec<StoredMessageInfo>,
    next: Option<String>,
}

impl Found {
    pub(super) fn into_page(self, total: Amount) -> StoredMessagePage {
        StoredMessagePage {
            messages: self.messages,
            total: total.messages,
            bytes: total.bytes,
            next: self.next,
        }
    }
}

/// Repeats the core's bounded searches, because `filter` may match few of the messages.
pub(super) async fn search(
    node: &LocalNode,
    object: ObjectId,
    selection: Selection,
    filter: &MessageFilter,
    audience: &Audience,
    page: &PageRequest,
) -> Result<Found, Problem> {
    let from = page.from.as_deref().map(parse_id).transpose()?;
    let deadline = Instant::now() + SEARCH_TIME_LIMIT;
    let clock = node.cluster.clock_offset();
    let mut messages = Vec::new();
    let partitions = partitions(node, object)?;
    let mut next = from.unwrap_or_default();
    let mut bytes = 0;
    while let Some((partition, from)) = locate(&partitions, next) {
        let request = ListRequest {
            object: partition,
            selection,
            from,
            limit: page.limit - messages.len() as u32,
        };
        let listing = read_listing(node, request, filter).await?;
        next = continuation(partition, listing.next);
        let is_full = |count: usize, bytes: usize| {
            count >= page.limit as usize || bytes >= PAGE_BYTES as usize
        };
        for (message, pending) in listing.batch.messages().zip(&listing.pending) {
            let id = PartitionOffset::new(partition, message.offset);
            // A delayed message is checked against the ACL, which can have thousands of rules.
            let is_late = object == ObjectId::DELAYED && Instant::now() >= deadline;
            if is_full(messages.len(), bytes) || (is_late && !messages.is_empty()) {
                next = id;
                break;
            }
            // This node may not yet know of a tenant that has delayed a message.
            if object == ObjectId::DELAYED && !audience.includes(message.topic) {
                continue;
            }
            bytes += message.topic.len() + message.body.len();
            let mut info = pending_info(id, &message, pending.as_ref(), clock)?;
            info.tenant = audience.tenant_name(message.topic);
            add_hold_reason(node, &message, pending.as_ref(), &mut info)?;
            messages.push(info);
            if object == ObjectId::DELAYED {
                tokio::task::yield_now().await;
            }
        }
        if is_full(messages.len(), bytes) || Instant::now() >= deadline {
            break;
        }
    }
    let kind = node.view(|view| view.catalog().get(object).map(|found| found.spec.kind()))?;
    let types = match audience {
        Audience::Tenant(tenant) if kind != Some(ObjectKind::Sink) => TypesOf::Tenant(*tenant),
        _ => TypesOf::Sink(object),
    };
    let messages = decode_all(node, types, messages).await?;
    Ok(Found {
        messages,
        next: locate(&partitions, next).map(|_| next.to_string()),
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
    while !scan.is_done() {
        scan.step(node, action).await?;
    }
    Ok(scan.count)
}

/// A message that a scan has yet to pass.
pub(super) struct Upcoming {
    pub(super) offset: Offset,
    pub(super) bytes: u64,
    pub(super) expires: Option<Timestamp>,
    pub(super) is_unpublishable: bool,
}

/// One pass over the messages of an object. The end of each partition is fixed when it gets there, so
/// a flood cannot prolong it.
///
/// A purge spares the delayed messages that are being published. It returns to them until each has
/// been published or cancelled.
#[derive(Clone)]
pub(super) struct Scan {
    /// Empty at the end.
    partitions: Vec<ObjectId>,
    selection: Selection,
    filter: MessageFilter,
    /// Within one partition. The later ones remain too.
    remaining: Range<PartitionOffset>,
    /// The start of the first page in which a purge has spared a delayed message.
    first_spared: Option<PartitionOffset>,
    /// The messages that have matched so far.
    pub(super) count: u64,
    /// Their size.
    pub(super) bytes: u64,
}

impl Scan {
    /// Starts with `range`, or else covers all messages that have been acknowledged.
    pub(super) async fn new(
        node: &LocalNode,
        object: ObjectId,
        selection: Selection,
        filter: MessageFilter,
        range: Option<Range<PartitionOffset>>,
    ) -> Result<Self, Problem> {
        check_can_search(node)?;
        let mut scan = Self {
            partitions: partitions(node, object)?,
            selection,
            filter,
            remaining: PartitionOffset::default()..PartitionOffset::default(),
            first_spared: None,
            count: 0,
            bytes: 0,
        };
        match range {
            Some(range) if !range.is_empty() => scan.remaining = range,
            Some(range) => {
                scan.enter(
                    node,
                    continuation(object.partition(range.start.number), None),
                )
                .await?;
            }
            None => scan.enter(node, PartitionOffset::default()).await?,
        }
        Ok(scan)
    }

    pub(super) fn is_done(&self) -> bool {
        self.partitions.is_empty()
    }

    /// The partition of the next step. The scan must not be done.
    pub(super) fn partition(&self) -> ObjectId {
        self.partitions[0].partition(self.remaining.start.number)
    }

    /// Leaves out the later partitions.
    pub(super) fn stay_in_partition(&mut self) {
        let number = self.remaining.start.number;
        self.partitions.retain(|id| id.partition_number() == number);
    }

    /// Whether it covers no partition besides that of the next step.
    pub(super) fn stays_in_partition(&self) -> bool {
        let number = self.remaining.start.number;
        self.partitions
            .iter()
            .all(|id| id.partition_number() == number)
    }

    pub(super) const fn filter(&self) -> &MessageFilter {
        &self.filter
    }

    /// What it has done, and where to continue.
    pub(super) fn result(&self) -> BulkResult {
        let unfinished = self.unfinished();
        let next = format!("{}-{}", unfinished.start, unfinished.end);
        BulkResult {
            count: self.count,
            next: (!self.is_done()).then_some(next),
            remaining: None,
            expired: None,
        }
    }

    pub(super) fn abandon(&mut self) {
        self.partitions.clear();
    }

    /// The next matching messages, and where their page ends.
    pub(super) async fn peek(&self, node: &LocalNode) -> Result<(Vec<Upcoming>, Offset), Problem> {
        let end = self.remaining.end.offset;
        let page = ListRequest {
            object: self.partition(),
            selection: self.selection,
            from: self.remaining.start.offset,
            limit: ObjectTables::ROWS_PER_COMMAND as u32,
        };
        let listing = read_listing(node, page, &self.filter).await?;
        let mut upcoming = Vec::new();
        for message in listing.batch.messages() {
            if message.offset < end {
                upcoming.push(Upcoming {
                    offset: message.offset,
                    bytes: u64::from(message_size(message.topic, message.body)),
                    expires: Record::decode(message.body).and_then(|record| record.expires),
                    is_unpublishable: tenant::plain(message.topic) == UNPUBLISHABLE,
                });
            }
        }
        Ok((upcoming, listing.next.unwrap_or(end)))
    }

    /// Continues after `offset`, which is in the partition of the next step.
    pub(super) async fn skip(&mut self, node: &LocalNode, offset: Offset) -> Result<(), Problem> {
        if offset.next() < self.remaining.end.offset {
            self.remaining.start.offset = offset.next();
            return Ok(());
        }
        let start = continuation(self.partition(), None);
        self.enter(node, start).await
    }

    /// The range with which a new scan would continue this one.
    pub(super) fn unfinished(&self) -> Range<PartitionOffset> {
        self.first_spared.unwrap_or(self.remaining.start)..self.remaining.end
    }

    /// Goes on with the first partition from `start` on.
    async fn enter(&mut self, node: &LocalNode, start: PartitionOffset) -> Result<(), Problem> {
        match locate(&self.partitions, start) {
            Some((id, from)) => {
                let end = end_offset(node, id).await?.max(from.next());
                self.remaining = PartitionOffset::new(id, from)..PartitionOffset::new(id, end);
            }
            None => self.partitions.clear(),
        }
        Ok(())
    }

    /// Starts no further step after `limit`.
    pub(super) async fn run_for(
        &mut self,
        node: &LocalNode,
        action: BulkAction,
        limit: Duration,
    ) -> Result<(), Problem> {
        let deadline = Instant::now() + limit;
        while !self.is_done() && Instant::now() < deadline {
            self.step(node, action).await?;
        }
        Ok(())
    }

    async fn step(&mut self, node: &LocalNode, action: BulkAction) -> Result<(), Problem> {
        self.step_until(node, action, Offset::MAX).await
    }

    /// A step that leaves the messages from `until` on to later ones.
    pub(super) async fn step_until(
        &mut self,
        node: &LocalNode,
        action: BulkAction,
        until: Offset,
    ) -> Result<(), Problem> {
        let Range { start, end } = self.remaining;
        let partition = self.partition();
        let search = Search {
            page: ListRequest {
                object: partition,
                selection: self.selection,
                from: start.offset,
                limit: ObjectTables::ROWS_PER_COMMAND as u32,
            },
            end: end.offset.min(until),
            filter: self.filter.clone(),
        };
        let resolution = resolve_page(node, action, search.clone()).await?;
        self.count += resolution.count;
        self.bytes += resolution.bytes;
        let next = resolution.next.or(Some(until));
        let next = next.filter(|next| *next < end.offset);

        let may_spare = partition == ObjectId::DELAYED && action == BulkAction::Purge;
        if may_spare && self.first_spared.is_none() {
            let page = Search {
                end: next.unwrap_or(end.offset),
                ..search
            };
            if resolve_page(node, BulkAction::Count, page).await?.count > 0 {
                self.first_spared = Some(start);
            }
        }
        match next {
            Some(next) if next <= start.offset => return Err(malformed_response()),
            Some(next) => self.remaining.start.offset = next,
            None => match self.first_spared.take() {
                Some(spared) => {
                    self.remaining.start = spared;
                    sleep(RETRY_DELAY).await;
                }
                None => self.enter(node, continuation(partition, None)).await?,
            },
        }
        Ok(())
    }
}

async fn resolve_page(
    node: &LocalNode,
    action: BulkAction,
    search: Search,
) -> Result<Resolution, Problem> {
    match read(node, ObjectRequest::Resolve(action, Box::new(search))).await? {
        ObjectResponse::Resolve(resolution) => Ok(resolution),
        _ => Err(malformed_response()),
    }
}

/// An offset after that of every message that the partition has.
pub(super) async fn end_offset(node: &LocalNode, partition: ObjectId) -> Result<Offset, Problem> {
    match read(node, ObjectRequest::Seek(partition, StreamStart::Latest)).await? {
        ObjectResponse::Seek(Ok(position)) => Ok(position.shard_offset),
        _ => Err(malformed_response()),
    }
}

/// Applies `action` to the message `id`, or else to all, and audits that under the stored `name`.
pub(super) async fn resolve(
    node: &LocalNode,
    caller: &Caller,
    object: ObjectId,
    name: &str,
    action: PendingAction,
    id: Option<&str>,
) -> Result<MessageCount, Problem> {
    let mut partitions = partitions(node, object)?;
    let mut range = Offset::default()..Offset::MAX;
    if let Some(PartitionOffset { number, offset }) = id.map(parse_id).transpose()? {
        partitions.retain(|partition| partition.partition_number() == number);
        range = offset..offset.next();
    }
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
    let core = node.core()?;
    let resolve = |partition| core.resolve_pending(partition, action, range.clone());
    let resolutions = try_join_all(partitions.into_iter().map(resolve));
    let Ok(Ok(counts)) = timeout(RESOLVE_TIMEOUT, resolutions).await else {
        node.audit(caller, audit_action, format!("{target}, unconfirmed"))
            .await;
        return Err(try_again(
            "the request was not confirmed; it may still take effect",
        ));
    };
    let count = counts.into_iter().sum();
    if count > 0 {
        node.audit(caller, audit_action, format!("{target}, count: {count}"))
            .await;
    }
    Ok(MessageCount { count })
}

pub(super) fn parse_id(text: &str) -> Result<PartitionOffset, Problem> {
    match text.parse().map(Offset::new) {
        Ok(packed) if packed < Offset::MAX => Ok(PartitionOffset::unpack(packed)),
        _ => Err(Problem::usage(format!("{text:?} is not a message ID"))),
    }
}

/// Says in `info` why `message` is held back, if it is a delayed one.
fn add_hold_reason(
    node: &LocalNode,
    message: &FetchedMessage<'_>,
    pending: Option<&Pending>,
    info: &mut StoredMessageInfo,
) -> Result<(), Problem> {
    let record = Record::decode(message.body).ok_or_else(malformed_response)?;
    let Some(delay) = record.delay else {
        return Ok(());
    };
    let now = node.cluster.clock().now();
    info.held_back = match node.view(|view| record.hold_reason_in(message.topic, view, now))? {
        Some(reason) => Some(reason.to_string()),
        None => pending.and_then(refusal),
    };
    if info.held_back.is_some() {
        // The time of the next check would suggest that it is published then.
        info.due = Some(node.cluster.clock_offset().format(delay.due));
    }
    Ok(())
}

/// Why the latest attempt to publish a delayed message was refused, unless for its author's rights.
/// Those may have been restored since.
fn refusal(pending: &Pending) -> Option<String> {
    match pending.last_failure.as_ref()? {
        Failure::Rejected(code) if *code == ReasonCode::NotAuthorized.byte() => None,
        Failure::Rejected(code) if *code == ReasonCode::QuotaExceeded.byte() => {
            Some(String::from("destination full"))
        }
        Failure::TooLarge => Some(String::from("too large")),
        failure => Some(failure.to_string()),
    }
}

fn pending_info(
    id: PartitionOffset,
    message: &FetchedMessage<'_>,
    pending: Option<&Pending>,
    clock: ClockOffset,
) -> Result<StoredMessageInfo, Problem> {
    let mut info = message_info(message, clock)?;
    info.id = Some(id.to_string());
    info.attempts = Some(pending.map_or(0, |pending| pending.failed_attempts));
    if let Some(pending) = pending {
        let reason = pending.last_failure.as_ref().map(ToString::to_string);
        info.reason = reason.map(|text| tenant::without_prefixes(&text).into_owned());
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
    let plain = |stored: &str| tenant::plain(stored).to_owned();
    Ok(StoredMessageInfo {
        offset: None,
        id: None,
        time: clock.format(message.time),
        tenant: None,
        topic: plain(message.topic),
        qos: record.qos as u8,
        retain: record.retain,
        client: record.author.client_id.map(plain),
        user: record.author.principal.map(plain),
        expires: record.expires.map(|time| clock.format(time)),
        properties: properties(record.properties),
        correlation_data_base64: binary_correlation_data(record.properties),
        payload: Payload::new(record.payload, record.payload.len()),
        attempts: None,
        reason: None,
        due: record.delay.map(|delay| clock.format(delay.due)),
        held_back: None,
    })
}

fn binary_correlation_data(encoded: &[u8]) -> Option<String> {
    let mut buffer = Vec::new();
    let properties = parse_properties(encoded, &mut buffer).unwrap_or_default();
    let data = properties.correlation_data?;
    str::from_utf8(data).is_err().then(|| BASE64.encode(data))
}

#[cfg(test)]
mod tests {
    use quorate_mqtt::codec::write_properties;
    use quorate_mqtt::packet::PublishProperties;

    use super::*;

    #[test]
    fn binary_correlation_data_is_listed_without_loss() {
        for (data, expected) in [(b"\x80\x01", Some("gAE=")), (b"id", None)] {
            let properties = PublishProperties {
                correlation_data: Some(data.as_slice()),
                ..PublishProperties::default()
            };
            let mut encoded = Vec::new();
            write_properties(&properties, &mut encoded);
            assert_eq!(binary_correlation_data(&encoded).as_deref(), expected);
        }
    }
}
