//! The packed encoding of a client's rows. It is part of the snapshot format and of the digest.
//!
//! ```text
//! client ID | 0                the owner and the session
//! client ID | 0 | 1            the will
//! client ID | 0 | 2 | filter   one subscription
//! ```
//!
//! No ID or filter contains a zero byte, so a client's rows are adjacent, and a page holds its ID
//! once. They are separate so that a checkpoint rewrites neither a large will nor any subscription.
//! Decoding returns `None` if the input is malformed.

use std::net::IpAddr;
use std::slice;

use crate::access::{TopicSet, UserName, WillAuthor};
use crate::ids::{
    Epoch, Incarnation, NodeId, ObjectId, Offset, Origin, Revision, SessionId, StreamOffset,
    Timestamp,
};
use crate::packed::encoding::{Reader, Writer};
use crate::quota::Charge;
use crate::retained::replaced::RetainedId;
use crate::retained::{Message, QoS};
use crate::session::client_id::ClientId;
use crate::session::cursors::CompactCursors;
use crate::session::hold::{Hold, LoginRights};
use crate::session::id_range::IdRange;
use crate::session::owner::Owner;
use crate::session::reactor_cursor::ReactorId;
use crate::session::replay::{ReplayCheckpoint, ReplayKey, ReplayPosition, ReplayedMessage};
use crate::session::will::{StoredWill, Will};
use crate::session::{PersistentSession, PersistentSubscription, StreamCursor, SubscriptionParams};
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

/// Ends a string inside a key.
pub(super) const TERMINATOR: u8 = 0;
const WILL: u8 = 1;
const SUBSCRIPTION: u8 = 2;

/// A client's main row, decoded. There is no row while it has neither an owner nor a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state) struct Client {
    pub(in crate::state) id: ClientId,
    pub(in crate::state) owner: Option<Owner>,
    pub(in crate::state) session: Option<PersistentSession>,
}

/// The first fields of a main row, which a search reads without allocating.
#[derive(Clone, Copy)]
pub(in crate::state) struct ClientSummary<'a> {
    pub(in crate::state) id: &'a [u8],
    pub(in crate::state) owner: Option<Origin>,
    pub(in crate::state) is_connected: bool,
    pub(in crate::state) owner_user: Option<&'a [u8]>,
    pub(in crate::state) session: Option<SessionId>,
    pub(in crate::state) session_user: Option<&'a [u8]>,
}

/// How much of a session is decoded. The other fields, which can have hundreds of KB, are left
/// empty, so only a client with `All` may be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum SessionFields {
    /// Those up to `sent_until`, which include the user and the cursors.
    Head,
    /// Also `follows` and `holds`.
    Positions,
    All,
}

/// What a key refers to, apart from its client.
pub(in crate::state) enum RowKind<'a> {
    Main,
    Will,
    Subscription { filter: &'a [u8] },
}

pub(super) fn main_key(id: &ClientId) -> Writer {
    Writer::concat(&[id.as_str().as_bytes(), &[TERMINATOR]])
}

pub(super) fn will_key(id: &ClientId) -> Writer {
    Writer::concat(&[id.as_str().as_bytes(), &[TERMINATOR, WILL]])
}

/// With an empty filter, this is the common prefix of the client's subscriptions.
pub(super) fn subscription_key(id: &ClientId, filter: &str) -> Writer {
    let id = id.as_str().as_bytes();
    Writer::concat(&[id, &[TERMINATOR, SUBSCRIPTION], filter.as_bytes()])
}

/// Returns the client ID and the kind of the row.
pub(in crate::state) fn split_key(key: &[u8]) -> Option<(&[u8], RowKind<'_>)> {
    let id_len = key.iter().position(|byte| *byte == TERMINATOR)?;
    let kind = match &key[id_len + 1..] {
        [] => RowKind::Main,
        [WILL] => RowKind::Will,
        [SUBSCRIPTION, filter @ ..] => RowKind::Subscription { filter },
        _ => return None,
    };
    Some((&key[..id_len], kind))
}

pub(in crate::state) fn decode_id(text: &[u8]) -> Option<ClientId> {
    ClientId::stored(str::from_utf8(text).ok()?).ok()
}

pub(in crate::state) fn decode_filter(text: &[u8]) -> Option<TopicFilter> {
    TopicFilter::stored(str::from_utf8(text).ok()?).ok()
}

/// Does not read the rest of the main row. Its session can have hundreds of KB.
pub(super) fn decode_owner(id: &ClientId, value: &[u8]) -> Option<Option<Owner>> {
    let input = &mut Reader::new(value);
    let summary = ClientSummary::read(id.as_str().as_bytes(), input)?;
    input.optional(summary.owner.is_some(), |input| read_owner(input, summary))
}

impl Client {
    pub(in crate::state) const fn without_row(id: ClientId) -> Self {
        Self {
            id,
            owner: None,
            session: None,
        }
    }

    pub(in crate::state) fn owner_epoch(&self) -> Option<Epoch> {
        self.owner.as_ref().map(|owner| owner.epoch)
    }

    /// The node that holds the session's reader routes: its owner, even while the client is
    /// offline, so that disconnecting and reconnecting change no routes.
    pub(in crate::state) fn reader_node(&self) -> Option<NodeId> {
        self.session.as_ref()?;
        self.owner.as_ref().map(|owner| owner.node)
    }

    /// Whether the owner still holds the client for the principal that had its session before.
    pub(in crate::state) fn is_being_transferred(&self) -> bool {
        let both = self.owner.as_ref().zip(self.session.as_ref());
        both.is_some_and(|(owner, session)| owner.user != session.user)
    }

    pub(in crate::state) fn session_user(&self) -> Option<&str> {
        self.session.as_ref()?.user()
    }

    pub(in crate::state) fn unacknowledged_retained(&self) -> impl Iterator<Item = RetainedId> {
        let sessions = self.session.iter();
        sessions.flat_map(PersistentSession::unacknowledged_retained)
    }

    pub(in crate::state) fn owner_charge(&self) -> Option<Charge<'_>> {
        self.owner.as_ref().map(|owner| (owner.user(), 1))
    }

    pub(in crate::state) fn session_charge(&self) -> Option<Charge<'_>> {
        let session = self.session.as_ref()?;
        Some((session.user(), session.size(&self.id) as u64))
    }

    pub(in crate::state) fn subscription_charge(&self, filter: &TopicFilter) -> Charge<'_> {
        let size = PersistentSubscription::size(&self.id, filter.as_str().len());
        (self.session_user(), size as u64)
    }

    /// `None` if the client needs no row.
    pub(super) fn encode(&self) -> Option<Writer> {
        let Self { id, owner, session } = self;
        if owner.is_none() && session.is_none() {
            return None;
        }
        let mut out = Writer::default();
        let is_connected = owner.as_ref().is_some_and(|owner| owner.is_connected);
        out.flags([owner.is_some(), is_connected, session.is_some()]);
        if let Some(owner) = owner {
            write_origin(&mut out, owner.origin());
        }
        write_user(&mut out, id, owner.as_ref().and_then(Owner::user));
        if let Some(session) = session {
            out.varint(session.id.get());
        }
        write_user(&mut out, id, self.session_user());

        if let Some(owner) = owner {
            out.varint(owner.epoch.revision().get());
            out.varint(owner.waiters.len() as u64);
            for waiter in &owner.waiters {
                out.fixed(waiter.get());
            }
        }
        if let Some(session) = session {
            write_session(&mut out, session);
        }
        Some(out)
    }

    pub(in crate::state) fn decode(id: ClientId, value: &[u8]) -> Option<Self> {
        Self::decode_part(id, value, SessionFields::All)
    }

    pub(super) fn decode_part(id: ClientId, value: &[u8], fields: SessionFields) -> Option<Self> {
        let input = &mut Reader::new(value);
        let summary = ClientSummary::read(id.as_str().as_bytes(), input)?;
        let owner = input.optional(summary.owner.is_some(), |input| read_owner(input, summary))?;
        let has_session = summary.session.is_some();
        let session = input.optional(has_session, |input| read_session(input, summary, fields))?;
        Some(Self { id, owner, session })
    }
}

impl<'a> ClientSummary<'a> {
    pub(in crate::state) fn read<'input: 'a>(
        id: &'a [u8],
        input: &mut Reader<'input>,
    ) -> Option<Self> {
        let [has_owner, is_connected, has_session] = input.flags()?;
        Some(Self {
            id,
            owner: input.optional(has_owner, read_origin)?,
            is_connected,
            owner_user: read_user(input, id)?,
            session: input
                .optional(has_session, Reader::varint)?
                .map(SessionId::new),
            session_user: read_user(input, id)?,
        })
    }
}

fn read_owner(input: &mut Reader<'_>, summary: ClientSummary<'_>) -> Option<Owner> {
    let Origin { node, incarnation } = summary.owner?;
    let epoch = read_epoch(input)?;
    let waiters = (0..input.varint()?).map(|_| input.fixed().map(NodeId::new));
    Some(Owner {
        node,
        incarnation,
        epoch,
        user: decode_user(summary.owner_user)?,
        is_connected: summary.is_connected,
        waiters: waiters.collect::<Option<_>>()?,
    })
}

/// Writes the fields that are not in the summary.
fn write_session(out: &mut Writer, session: &PersistentSession) {
    let PersistentSession {
        id: _,
        user: _,
        epoch,
        user_since,
        expiry_s,
        expires,
        cursors,
        sent_until,
        replay,
        follows,
        streams,
        holds,
        login,
        id_range,
        retained_ids,
        is_rolled_back,
    } = session;
    let has_id_range = *id_range != IdRange::default();
    out.flags([
        expires.is_some(),
        replay.is_some(),
        follows.is_some(),
        *is_rolled_back,
        !streams.is_empty(),
        !holds.is_empty(),
        has_id_range,
        !retained_ids.is_empty(),
    ]);
    out.varint(epoch.revision().get());
    out.varint(user_since.get());
    out.varint(u64::from(*expiry_s));
    if let Some(expires) = expires {
        out.varint(expires.get());
    }
    out.bytes(cursors.as_bytes());
    out.varint(sent_until.get());
    if let Some(replay) = replay {
        write_replay(out, replay);
    }
    if let Some(follows) = follows {
        write_origin(out, follows.origin);
        out.byte(follows.reactor);
    }
    if !streams.is_empty() {
        write_streams(out, streams);
    }
    if !holds.is_empty() {
        write_holds(out, holds);
    }
    if has_id_range {
        out.byte(id_range.index());
    }
    if !retained_ids.is_empty() {
        out.varint(retained_ids.len() as u64);
        for packet_id in retained_ids {
            out.raw(&packet_id.to_le_bytes());
        }
    }
    // No flag is left, so this is present unless the row ends here.
    if *login != LoginRights::default() {
        out.fixed(login.fingerprint);
        out.varint(login.since.get());
    }
}

fn read_login(input: &mut Reader<'_>) -> Option<LoginRights> {
    if input.is_empty() {
        return Some(LoginRights::default());
    }
    Some(LoginRights {
        fingerprint: input.fixed()?,
        since: read_revision(input)?,
    })
}

fn read_packet_ids(input: &mut Reader<'_>) -> Option<Vec<u16>> {
    let ids = (0..input.varint()?).map(|_| input.array().map(u16::from_le_bytes));
    ids.collect()
}

fn write_holds(out: &mut Writer, holds: &[Hold]) {
    out.varint(holds.len() as u64);
    for hold in holds {
        out.flags([hold.denied_by.is_some()]);
        out.byte(hold.shard);
        out.varint(hold.start.get());
        out.varint(hold.end.get());
        for filters in [&hold.topics.all_of, &hold.topics.none_of] {
            out.varint(filters.len() as u64);
            for filter in filters {
                out.bytes(filter.as_bytes());
            }
        }
        out.varint(hold.revision.get());
        if let Some(fingerprint) = hold.denied_by {
            out.fixed(fingerprint);
        }
    }
}

fn read_holds(input: &mut Reader<'_>) -> Option<Vec<Hold>> {
    let mut holds = Vec::new();
    for _ in 0..input.varint()? {
        let [is_denied] = input.flags()?;
        holds.push(Hold {
            shard: input.byte()?,
            start: Offset::new(input.varint()?),
            end: Offset::new(input.varint()?),
            topics: TopicSet {
                all_of: read_texts(input)?,
                none_of: read_texts(input)?,
            },
            revision: read_revision(input)?,
            denied_by: input.optional(is_denied, Reader::fixed)?,
        });
    }
    Some(holds)
}

fn read_texts(input: &mut Reader<'_>) -> Option<Vec<String>> {
    let texts = (0..input.varint()?).map(|_| input.text().map(str::to_owned));
    texts.collect()
}

fn write_streams(out: &mut Writer, streams: &[StreamCursor]) {
    out.varint(streams.len() as u64);
    for cursor in streams {
        out.varint(cursor.subscription);
        out.varint(cursor.stream.get());
        out.varint(cursor.offset.get());
        out.varint(cursor.shard_offset.get());
    }
}

fn read_streams(input: &mut Reader<'_>) -> Option<Vec<StreamCursor>> {
    let mut streams = Vec::new();
    for _ in 0..input.varint()? {
        streams.push(StreamCursor {
            subscription: input.varint()?,
            stream: ObjectId::new(input.varint()?),
            offset: StreamOffset::new(input.varint()?),
            shard_offset: Offset::new(input.varint()?),
        });
    }
    Some(streams)
}

fn skip_streams(input: &mut Reader<'_>) -> Option<()> {
    for _ in 0..input.varint()?.checked_mul(4)? {
        input.varint()?;
    }
    Some(())
}

fn read_reactor(input: &mut Reader<'_>) -> Option<ReactorId> {
    Some(ReactorId {
        origin: read_origin(input)?,
        reactor: input.byte()?,
    })
}

fn read_session(
    input: &mut Reader<'_>,
    summary: ClientSummary<'_>,
    fields: SessionFields,
) -> Option<PersistentSession> {
    let [
        expires,
        has_replay,
        follows,
        is_rolled_back,
        has_streams,
        has_holds,
        has_id_range,
        has_retained_ids,
    ] = input.flags()?;
    let mut session = PersistentSession {
        id: summary.session?,
        user: decode_user(summary.session_user)?,
        epoch: read_epoch(input)?,
        user_since: read_revision(input)?,
        expiry_s: input.number()?,
        expires: input.optional(expires, read_time)?,
        cursors: CompactCursors::from_bytes(input.bytes()?),
        sent_until: read_time(input)?,
        replay: None,
        follows: None,
        streams: Vec::new(),
        holds: Vec::new(),
        id_range: IdRange::default(),
        retained_ids: Vec::new(),
        login: LoginRights::default(),
        is_rolled_back,
    };
    match fields {
        SessionFields::Head => {}
        SessionFields::Positions => {
            input.optional(has_replay, skip_replay)?;
            session.follows = input.optional(follows, read_reactor)?;
            if has_holds {
                input.optional(has_streams, skip_streams)?;
                session.holds = read_holds(input)?;
            }
        }
        SessionFields::All => {
            session.replay = input.optional(has_replay, read_replay)?;
            session.follows = input.optional(follows, read_reactor)?;
            if has_streams {
                session.streams = read_streams(input)?;
            }
            if has_holds {
                session.holds = read_holds(input)?;
            }
            session.id_range =
                IdRange::new(input.optional(has_id_range, Reader::byte)?.unwrap_or(0));
            if has_retained_ids {
                session.retained_ids = read_packet_ids(input)?;
            }
            session.login = read_login(input)?;
        }
    }
    Some(session)
}

fn write_replay(out: &mut Writer, replay: &ReplayCheckpoint) {
    out.bytes(CompactCursors::new(slice::from_ref(&replay.cursor)).as_bytes());
    out.varint(replay.messages.len() as u64);
    for message in &replay.messages {
        out.flags([message.is_overtaken]);
        out.bytes(message.topic.as_str().as_bytes());
        out.varint(message.revision.get());
        out.byte(message.qos as u8);
        out.varint(u64::from(message.subscription_id));
    }
    out.flags([replay.position.is_some()]);
    if let Some(position) = &replay.position {
        out.flags([position.last_topic.is_some()]);
        out.varint(position.key.requested_at.get());
        out.bytes(position.key.filter.as_str().as_bytes());
        if let Some(topic) = &position.last_topic {
            out.bytes(topic.as_str().as_bytes());
        }
    }
}

fn read_replay(input: &mut Reader<'_>) -> Option<Box<ReplayCheckpoint>> {
    let cursor = CompactCursors::from_bytes(input.bytes()?).iter().next()?;
    let mut messages = Vec::new();
    for _ in 0..input.varint()? {
        let [is_overtaken] = input.flags()?;
        messages.push(ReplayedMessage {
            topic: read_topic(input)?,
            revision: read_revision(input)?,
            qos: read_qos(input)?,
            subscription_id: input.number()?,
            is_overtaken,
        });
    }
    let [has_position] = input.flags()?;
    let position = input.optional(has_position, |input| {
        let [has_last_topic] = input.flags()?;
        let key = ReplayKey {
            requested_at: read_revision(input)?,
            filter: decode_filter(input.bytes()?)?,
        };
        let last_topic = input.optional(has_last_topic, read_topic)?;
        Some(ReplayPosition { key, last_topic })
    })?;
    Some(Box::new(ReplayCheckpoint {
        cursor,
        messages,
        position,
    }))
}

/// Passes what `read_replay` would read, without visiting its topics.
fn skip_replay(input: &mut Reader<'_>) -> Option<()> {
    let _cursor = input.bytes()?;
    for _ in 0..input.varint()? {
        let _flags = input.byte()?;
        let _topic = input.bytes()?;
        let _revision = input.varint()?;
        let _qos = input.byte()?;
        let _subscription_id = input.varint()?;
    }
    let [has_position] = input.flags()?;
    if has_position {
        let [has_last_topic] = input.flags()?;
        let _requested_at = input.varint()?;
        let _filter = input.bytes()?;
        let _last_topic = input.optional(has_last_topic, Reader::bytes)?;
    }
    Some(())
}

/// Starts with `Will::bytes`, so that the size of a will can be read without copying it.
pub(super) fn encode_will(id: &ClientId, stored: &StoredWill) -> Writer {
    let Will {
        topic,
        message,
        retain,
        delay_s,
        expiry_s,
        is_persistent,
        author,
    } = &stored.will;
    let mut out = Writer::default();
    out.varint(stored.will.bytes() as u64);
    out.flags([
        stored.due.is_some(),
        message.expires.is_some(),
        *retain,
        expiry_s.is_some(),
        *is_persistent,
        author.is_some(),
    ]);
    out.varint(stored.epoch.revision().get());
    if let Some(due) = stored.due {
        out.varint(due.get());
    }
    out.bytes(topic.as_str().as_bytes());
    out.byte(message.qos as u8);
    out.bytes(&message.payload);
    out.bytes(&message.properties);
    if let Some(expires) = message.expires {
        out.varint(expires.get());
    }
    out.varint(u64::from(*delay_s));
    if let Some(expiry_s) = expiry_s {
        out.varint(u64::from(*expiry_s));
    }
    if let Some(author) = author {
        write_author(&mut out, id, author);
    }
    out
}

pub(in crate::state) fn decode_will(id: &ClientId, value: &[u8]) -> Option<StoredWill> {
    let input = &mut Reader::new(value);
    let bytes: usize = input.number()?;
    let [
        has_due,
        expires,
        retain,
        has_expiry,
        is_persistent,
        has_author,
    ] = input.flags()?;
    let epoch = read_epoch(input)?;
    let due = input.optional(has_due, read_time)?;
    let will = Will {
        topic: read_topic(input)?,
        message: Message {
            qos: read_qos(input)?,
            payload: input.bytes()?.to_vec(),
            properties: input.bytes()?.to_vec(),
            expires: input.optional(expires, read_time)?,
        },
        retain,
        delay_s: input.number()?,
        expiry_s: input.optional(has_expiry, Reader::number)?,
        is_persistent,
        author: input.optional(has_author, |input| read_author(input, id))?,
    };
    (will.bytes() == bytes).then_some(StoredWill { epoch, will, due })
}

fn write_author(out: &mut Writer, id: &ClientId, author: &WillAuthor) {
    let is_ipv6 = author.address.is_ipv6();
    out.flags([is_ipv6, author.is_stored_user, author.is_granted]);
    write_user(out, id, author.user.as_ref().map(UserName::as_str));
    match author.address {
        IpAddr::V4(address) => out.raw(&address.octets()),
        IpAddr::V6(address) => out.raw(&address.octets()),
    }
}

fn read_author(input: &mut Reader<'_>, id: &ClientId) -> Option<Box<WillAuthor>> {
    let [is_ipv6, is_stored_user, is_granted] = input.flags()?;
    let user = decode_user(read_user(input, id.as_str().as_bytes())?)?;
    let address = if is_ipv6 {
        IpAddr::from(input.array::<16>()?)
    } else {
        IpAddr::from(input.array::<4>()?)
    };
    Some(Box::new(WillAuthor {
        user,
        address,
        is_stored_user,
        is_granted,
    }))
}

pub(super) fn encode_subscription(subscription: PersistentSubscription) -> Writer {
    let params = subscription.params;
    let mut out = Writer::default();
    out.flags([
        params.no_local,
        params.retain_as_published,
        params.was_logged,
    ]);
    out.varint(subscription.since.get());
    out.varint(subscription.retained_requested_at.get());
    out.byte(params.qos as u8);
    out.varint(u64::from(params.id));
    out
}

pub(in crate::state) fn decode_subscription(value: &[u8]) -> Option<PersistentSubscription> {
    let input = &mut Reader::new(value);
    let [no_local, retain_as_published, was_logged] = input.flags()?;
    Some(PersistentSubscription {
        since: read_revision(input)?,
        retained_requested_at: read_revision(input)?,
        params: SubscriptionParams {
            qos: read_qos(input)?,
            id: input.number()?,
            no_local,
            retain_as_published,
            was_logged,
        },
    })
}

/// A device with a certificate often has its client ID as its user name, which is then left out.
fn write_user(out: &mut Writer, id: &ClientId, user: Option<&str>) {
    let is_id = user == Some(id.as_str());
    out.flags([user.is_some(), is_id]);
    if let Some(user) = user.filter(|_| !is_id) {
        out.bytes(user.as_bytes());
    }
}

fn read_user<'a, 'input: 'a>(input: &mut Reader<'input>, id: &'a [u8]) -> Option<Option<&'a [u8]>> {
    let [has_user, is_id] = input.flags()?;
    if is_id {
        return Some(Some(id));
    }
    input.optional(has_user, Reader::bytes)
}

fn decode_user(text: Option<&[u8]>) -> Option<Option<UserName>> {
    let Some(text) = text else {
        return Some(None);
    };
    UserName::stored(str::from_utf8(text).ok()?).ok().map(Some)
}

fn write_origin(out: &mut Writer, origin: Origin) {
    out.fixed(origin.node.get());
    out.varint(origin.incarnation.get());
}

fn read_origin(input: &mut Reader<'_>) -> Option<Origin> {
    Some(Origin {
        node: NodeId::new(input.fixed()?),
        incarnation: Incarnation::new(input.varint()?),
    })
}

fn read_revision(input: &mut Reader<'_>) -> Option<Revision> {
    input.varint().map(Revision::new)
}

fn read_epoch(input: &mut Reader<'_>) -> Option<Epoch> {
    read_revision(input).map(Epoch::new)
}

fn read_time(input: &mut Reader<'_>) -> Option<Timestamp> {
    input.varint().map(Timestamp::new)
}

fn read_topic(input: &mut Reader<'_>) -> Option<TopicName> {
    TopicName::stored(input.text()?).ok()
}

fn read_qos(input: &mut Reader<'_>) -> Option<QoS> {
    match input.byte()? {
        0 => Some(QoS::AtMostOnce),
        1 => Some(QoS::AtLeastOnce),
        2 => Some(QoS::ExactlyOnce),
        _ => None,
    }
}
