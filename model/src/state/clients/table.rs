//! The table of clients, and the indexes that find them by something other than their ID.

use std::mem;

use rkyv::{Archive, Deserialize, Serialize};

use super::rows::{self, Client, ClientSummary, SessionFields, TERMINATOR};
use crate::access::UserName;
use crate::ids::{Digest, Origin, Revision, TenantId, Timestamp};
use crate::packed::encoding::{Reader, Writer, well_formed};
use crate::packed::{PackedTable, TablePage};
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::StoredWill;
use crate::session::{PersistentSubscription, is_logged};
use crate::tenant::NameRange;
use crate::topic::filter::TopicFilter;

/// The tags of the indexes follow this one.
const ROWS_TAG: u8 = 80;
/// Fewer would wake the other thread too often, and more would leave it too much at the end.
const WRITES_PER_BATCH: usize = 48;

/// The rows of all clients, and their indexes. Cloning the table takes constant time.
#[derive(Clone, Debug)]
pub(in crate::state) struct ClientTable {
    rows: PackedTable,
    indexes: IndexState,
}

#[derive(Clone, Debug)]
enum IndexState {
    Present(Indexes),
    /// Another thread updates them, and has yet to get these writes. They cannot be read meanwhile.
    Lent(IndexWrites),
}

#[derive(Clone, Debug)]
pub(in crate::state) struct Indexes([PackedTable; Index::ALL.len()]);

#[derive(Clone, Debug, Default)]
pub(in crate::state) struct IndexWrites {
    /// The key and then the value of each write.
    bytes: Vec<u8>,
    writes: Vec<IndexWrite>,
}

#[derive(Clone, Copy, Debug)]
struct IndexWrite {
    index: Index,
    key_len: usize,
    /// `None` removes the entry.
    value_len: Option<usize>,
    /// Whether the index must have the key already.
    exists: bool,
}

impl Indexes {
    fn set(&mut self, index: Index, key: &[u8], value: Option<&[u8]>, exists: bool) {
        let existed = self.0[index as usize].set(key, value);
        assert_eq!(
            existed, exists,
            "the index {index:?} has a stray or missing entry"
        );
    }

    pub(in crate::state) fn apply(&mut self, IndexWrites { bytes, writes }: &IndexWrites) {
        let mut rest = &bytes[..];
        let mut take = |len| {
            let (taken, after) = rest.split_at(len);
            rest = after;
            taken
        };
        for write in writes {
            let key = take(write.key_len);
            let value = write.value_len.map(&mut take);
            self.set(write.index, key, value, write.exists);
        }
    }
}

/// Each key of an index ends with the client ID. Only `Reader` has values.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(in crate::state) enum Index {
    /// Owned clients, by the owner's node and incarnation.
    Owner,
    /// Offline sessions, by the time at which they expire.
    Expiry,
    /// The wills that have a due time, by that time.
    DueWill,
    /// The sessions that have a user, by that and `user_since`.
    User,
    /// The subscriptions that are served from the log, by filter. The value is their `since`.
    Reader,
}

/// Returns a main row's key in one index, if it has one there.
type IndexKey = fn(&Client) -> Option<Writer>;

const MAIN_ROW_INDEXES: [(Index, IndexKey); 3] = [
    (Index::Owner, owner_key),
    (Index::Expiry, expiry_key),
    (Index::User, user_key),
];

impl Index {
    pub(super) const ALL: [Self; 5] = [
        Self::Owner,
        Self::Expiry,
        Self::DueWill,
        Self::User,
        Self::Reader,
    ];
}

fn owner_prefix(origin: Origin) -> Writer {
    let mut prefix = Writer::default();
    prefix.fixed(origin.node.get());
    prefix.fixed(origin.incarnation.get());
    prefix
}

fn text_prefix(text: &str) -> Writer {
    Writer::concat(&[text.as_bytes(), &[TERMINATOR]])
}

fn time_key(time: Timestamp, id: &ClientId) -> Writer {
    Writer::concat(&[&time.get().to_be_bytes(), id.as_str().as_bytes()])
}

fn owner_key(client: &Client) -> Option<Writer> {
    let mut key = owner_prefix(client.owner.as_ref()?.origin());
    key.raw(client.id.as_str().as_bytes());
    Some(key)
}

fn expiry_key(client: &Client) -> Option<Writer> {
    Some(time_key(client.session.as_ref()?.expires?, &client.id))
}

fn user_key(client: &Client) -> Option<Writer> {
    let session = client.session.as_ref()?;
    let mut key = text_prefix(session.user()?);
    key.fixed(session.user_since.get());
    key.raw(client.id.as_str().as_bytes());
    Some(key)
}

fn due_will_key(id: &ClientId, stored: &StoredWill) -> Option<Writer> {
    Some(time_key(stored.due?, id))
}

fn reader_key(id: &ClientId, filter: &TopicFilter) -> Writer {
    let mut key = text_prefix(filter.as_str());
    key.raw(id.as_str().as_bytes());
    key
}

fn reader_value(filter: &TopicFilter, subscription: PersistentSubscription) -> Option<Writer> {
    let mut value = Writer::default();
    value.varint(subscription.since.get());
    is_logged(filter, subscription.params).then_some(value)
}

/// Whether skipping the other fields of `value`, the client's row, finds its positions.
fn decodes_positions(value: &[u8], client: &Client) -> bool {
    let part = Client::decode_part(client.id.clone(), value, SessionFields::Positions);
    let both = well_formed(part).session.zip(client.session.as_ref());
    both.is_none_or(|(part, all)| part.follows == all.follows && part.holds == all.holds)
}

/// Reading by client ID.
impl ClientTable {
    pub(in crate::state) fn get(&self, id: &ClientId) -> Client {
        self.get_part(id, SessionFields::All)
    }

    pub(in crate::state) fn get_part(&self, id: &ClientId, fields: SessionFields) -> Client {
        match self.rows.map().get(&rows::main_key(id)) {
            Some(value) => well_formed(Client::decode_part(id.clone(), value, fields)),
            None => Client::without_row(id.clone()),
        }
    }

    pub(in crate::state) fn owner(&self, id: &ClientId) -> Option<Owner> {
        let value = self.rows.map().get(&rows::main_key(id))?;
        well_formed(rows::decode_owner(id, value))
    }

    pub(in crate::state) fn will(&self, id: &ClientId) -> Option<StoredWill> {
        let value = self.rows.map().get(&rows::will_key(id))?;
        Some(well_formed(rows::decode_will(id, value)))
    }

    /// The result of `Will::bytes` for the client's will.
    pub(in crate::state) fn will_bytes(&self, id: &ClientId) -> Option<usize> {
        let value = self.rows.map().get(&rows::will_key(id))?;
        Some(well_formed(Reader::new(value).number()))
    }

    pub(in crate::state) fn subscription(
        &self,
        id: &ClientId,
        filter: &TopicFilter,
    ) -> Option<PersistentSubscription> {
        let key = rows::subscription_key(id, filter.as_str());
        let value = self.rows.map().get(&key)?;
        Some(well_formed(rows::decode_subscription(value)))
    }

    /// In the order of their filters.
    pub(in crate::state) fn subscriptions(
        &self,
        id: &ClientId,
    ) -> impl Iterator<Item = (TopicFilter, PersistentSubscription)> + use<'_> {
        let prefix = rows::subscription_key(id, "");
        scan_prefix(&self.rows, prefix, |filter, value| {
            let filter = well_formed(rows::decode_filter(filter));
            (filter, well_formed(rows::decode_subscription(value)))
        })
    }

    /// The filters that the client reads from the log, each with its `since`.
    pub(in crate::state) fn logged_filters(
        &self,
        id: &ClientId,
    ) -> impl Iterator<Item = (TopicFilter, Revision)> + use<'_> {
        let subscriptions = self.subscriptions(id);
        let logged = subscriptions.filter(|(filter, row)| is_logged(filter, row.params));
        logged.map(|(filter, row)| (filter, row.since))
    }

    /// The size of the client's subscriptions. Counting stops once the size exceeds `limit`.
    pub(in crate::state) fn subscription_bytes(&self, id: &ClientId, limit: usize) -> usize {
        let prefix = rows::subscription_key(id, "");
        let mut filter_lens = scan_prefix(&self.rows, prefix, |filter, _| filter.len());
        let mut bytes = 0;
        while bytes <= limit
            && let Some(filter_len) = filter_lens.next()
        {
            bytes += PersistentSubscription::size(id, filter_len);
        }
        bytes
    }

    /// What `select` makes of the clients from the text `from` on, in the order of their IDs.
    pub(in crate::state) fn select<T, F: FnMut(ClientSummary<'_>) -> Option<T>>(
        &self,
        from: &str,
        mut select: F,
    ) -> impl Iterator<Item = T> + use<'_, T, F> {
        self.main_rows(from, move |id, value| {
            select(well_formed(ClientSummary::read(
                id,
                &mut Reader::new(value),
            )))
        })
    }

    /// Like [`Self::select`], within `range`.
    pub(in crate::state) fn select_in<T, F: FnMut(ClientSummary<'_>) -> Option<T>>(
        &self,
        range: NameRange,
        from: &str,
        mut select: F,
    ) -> impl Iterator<Item = T> + use<'_, T, F> {
        let start = from.max(&range.start).to_owned();
        let selected = self.select(&start, move |client| {
            Some(range.extends_to(client.id).then(|| select(client)))
        });
        selected.map_while(std::convert::identity).flatten()
    }

    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = Client> {
        self.starting_at("")
    }

    pub(in crate::state) fn starting_at(
        &self,
        from: &str,
    ) -> impl Iterator<Item = Client> + use<'_> {
        self.main_rows(from, |id, value| {
            let id = well_formed(rows::decode_id(id));
            Some(well_formed(Client::decode(id, value)))
        })
    }

    /// The first client of a tenant after `previous` that has any row, if only that of a will.
    pub(in crate::state) fn next_of_tenant(
        &self,
        tenant: TenantId,
        previous: Option<&ClientId>,
    ) -> Option<ClientId> {
        assert!(!tenant.is_default(), "the default tenant has no prefix");
        let from = match previous {
            Some(id) => Writer::concat(&[id.as_str().as_bytes(), &[TERMINATOR + 1]]),
            None => Writer::concat(&[tenant.qualify("").as_bytes()]),
        };
        let mut ids = self.rows.map().scan(&from, |key, _| {
            let (id, _) = well_formed(rows::split_key(key));
            Some(well_formed(rows::decode_id(id)))
        });
        ids.next().filter(|id| id.tenant() == tenant)
    }

    fn main_rows<T, F: FnMut(&[u8], &[u8]) -> Option<T>>(
        &self,
        from: &str,
        mut select: F,
    ) -> impl Iterator<Item = T> + use<'_, T, F> {
        let selected = self.rows.map().scan(from.as_bytes(), move |key, value| {
            let id = key.strip_suffix(&[TERMINATOR]);
            Some(id.and_then(|id| select(id, value)))
        });
        selected.flatten()
    }
}

/// Reading the indexes.
impl ClientTable {
    pub(in crate::state) fn first_owned_by(&self, origin: Origin) -> Option<ClientId> {
        let decode = |id: &[u8], _: &[u8]| well_formed(rows::decode_id(id));
        scan_prefix(self.index(Index::Owner), owner_prefix(origin), decode).next()
    }

    /// The session that expired first, if any has expired by `time`.
    pub(in crate::state) fn oldest_expired(&self, time: Timestamp) -> Option<ClientId> {
        let (expires, id) = self.first_numbered(Index::Expiry, Writer::default())?;
        (expires <= time.get()).then_some(id)
    }

    /// The client whose will has been due the longest at `time`, if any.
    pub(in crate::state) fn oldest_due_will(&self, time: Timestamp) -> Option<ClientId> {
        let (due, id) = self.first_numbered(Index::DueWill, Writer::default())?;
        (due <= time.get()).then_some(id)
    }

    /// The user's oldest session, if the user got it before `revision`.
    pub(in crate::state) fn oldest_session_before(
        &self,
        user: &UserName,
        revision: Revision,
    ) -> Option<ClientId> {
        let (since, id) = self.first_numbered(Index::User, text_prefix(user.as_str()))?;
        (since < revision.get()).then_some(id)
    }

    pub(in crate::state) fn sessions_of(
        &self,
        user: &UserName,
    ) -> impl Iterator<Item = ClientId> + use<'_> {
        let prefix = text_prefix(user.as_str());
        scan_prefix(self.index(Index::User), prefix, |rest, _| {
            let mut input = Reader::new(rest);
            let _since: u64 = well_formed(input.fixed());
            well_formed(rows::decode_id(input.remaining()))
        })
    }

    /// The sessions of the users in `range` whose stored names start with `prefix`.
    pub(in crate::state) fn sessions_by_user_prefix(
        &self,
        range: NameRange,
        prefix: String,
    ) -> impl Iterator<Item = ClientId> + use<'_> {
        let from = prefix.as_str().max(range.start.as_str()).to_owned();
        let index = self.index(Index::User);
        index.map().scan(from.as_bytes(), move |key, _| {
            let end = well_formed(key.iter().position(|byte| *byte == TERMINATOR));
            let user = &key[..end];
            if !user.starts_with(prefix.as_bytes()) || !range.extends_to(user) {
                return None;
            }
            let mut input = Reader::new(&key[end + 1..]);
            let _since: u64 = well_formed(input.fixed());
            Some(well_formed(rows::decode_id(input.remaining())))
        })
    }

    /// The sessions that read `filter` from the log, each with its subscription's `since`.
    pub(in crate::state) fn readers(
        &self,
        filter: &TopicFilter,
    ) -> impl Iterator<Item = (ClientId, Revision)> + use<'_> {
        let prefix = text_prefix(filter.as_str());
        scan_prefix(self.index(Index::Reader), prefix, |id, value| {
            let since = well_formed(Reader::new(value).varint());
            (well_formed(rows::decode_id(id)), Revision::new(since))
        })
    }

    /// The first of the keys that consist of `prefix`, a number and a client ID.
    fn first_numbered(&self, index: Index, prefix: Writer) -> Option<(u64, ClientId)> {
        let mut entries = scan_prefix(self.index(index), prefix, |rest, _| {
            let mut input = Reader::new(rest);
            let number = well_formed(input.fixed());
            (number, well_formed(rows::decode_id(input.remaining())))
        });
        entries.next()
    }
}

/// Writing.
impl ClientTable {
    pub(super) fn store(&mut self, old: &Client, new: &Client) {
        let value = new.encode();
        if let Some(value) = &value {
            debug_assert_eq!(Client::decode(new.id.clone(), value).as_ref(), Some(new));
            debug_assert!(decodes_positions(value, new));
        }
        self.rows.set(&rows::main_key(&new.id), value.as_deref());
        for (index, key_of) in MAIN_ROW_INDEXES {
            self.move_entry(index, key_of(old).as_deref(), key_of(new).as_deref());
        }
    }

    pub(super) fn replace_will(
        &mut self,
        id: &ClientId,
        new: Option<&StoredWill>,
    ) -> Option<StoredWill> {
        let decode = |value: &[u8]| well_formed(rows::decode_will(id, value));
        let value = new.map(|stored| rows::encode_will(id, stored));
        debug_assert_eq!(value.as_deref().map(decode).as_ref(), new);
        let key = rows::will_key(id);
        let old = self.rows.replace(&key, value.as_deref(), decode);
        let old_key = old.as_ref().and_then(|stored| due_will_key(id, stored));
        let new_key = new.and_then(|stored| due_will_key(id, stored));
        self.move_entry(Index::DueWill, old_key.as_deref(), new_key.as_deref());
        old
    }

    pub(super) fn replace_subscription(
        &mut self,
        id: &ClientId,
        filter: &TopicFilter,
        new: Option<PersistentSubscription>,
    ) -> Option<PersistentSubscription> {
        let decode = |value: &[u8]| well_formed(rows::decode_subscription(value));
        let value = new.map(rows::encode_subscription);
        debug_assert_eq!(value.as_deref().map(decode), new);
        let key = rows::subscription_key(id, filter.as_str());
        let old = self.rows.replace(&key, value.as_deref(), decode);
        let old_entry = old.and_then(|old| reader_value(filter, old));
        let new_entry = new.and_then(|new| reader_value(filter, new));
        if old_entry.as_deref() != new_entry.as_deref() {
            let key = reader_key(id, filter);
            self.set_entry(
                Index::Reader,
                &key,
                new_entry.as_deref(),
                old_entry.is_some(),
            );
        }
        old
    }

    fn move_entry(&mut self, index: Index, old_key: Option<&[u8]>, new_key: Option<&[u8]>) {
        if old_key == new_key {
            return;
        }
        if let Some(key) = old_key {
            self.set_entry(index, key, None, true);
        }
        if let Some(key) = new_key {
            self.set_entry(index, key, Some(&[]), false);
        }
    }

    fn set_entry(&mut self, index: Index, key: &[u8], value: Option<&[u8]>, exists: bool) {
        match &mut self.indexes {
            IndexState::Present(indexes) => indexes.set(index, key, value, exists),
            IndexState::Lent(IndexWrites { bytes, writes }) => {
                bytes.extend_from_slice(key);
                bytes.extend_from_slice(value.unwrap_or_default());
                writes.push(IndexWrite {
                    index,
                    key_len: key.len(),
                    value_len: value.map(<[u8]>::len),
                    exists,
                });
            }
        }
    }
}

/// Updating the indexes on another thread.
impl ClientTable {
    pub(in crate::state) fn lend_indexes(&mut self) -> Indexes {
        match mem::replace(&mut self.indexes, IndexState::Lent(IndexWrites::default())) {
            IndexState::Present(indexes) => indexes,
            IndexState::Lent(_) => panic!("the indexes are lent twice"),
        }
    }

    /// The writes for the lent indexes, once there are enough to pass on.
    pub(in crate::state) fn take_index_writes(&mut self) -> Option<IndexWrites> {
        match &mut self.indexes {
            IndexState::Lent(pending) if pending.writes.len() >= WRITES_PER_BATCH => {
                Some(mem::take(pending))
            }
            _ => None,
        }
    }

    /// `indexes` must have all writes that have been taken.
    pub(in crate::state) fn return_indexes(&mut self, mut indexes: Indexes) {
        let IndexState::Lent(rest) = &self.indexes else {
            panic!("the indexes were not lent");
        };
        indexes.apply(rest);
        self.indexes = IndexState::Present(indexes);
    }

    fn indexes(&self) -> &[PackedTable] {
        match &self.indexes {
            IndexState::Present(indexes) => &indexes.0,
            IndexState::Lent(_) => panic!("the indexes are read while they are lent"),
        }
    }
}

/// Snapshots and digests.
impl ClientTable {
    pub(in crate::state) const fn rows(&self) -> &PackedTable {
        &self.rows
    }

    pub(super) fn index(&self, index: Index) -> &PackedTable {
        &self.indexes()[index as usize]
    }

    /// Appends to `index`, or else to the rows.
    pub(super) fn append(&mut self, index: Option<Index>, page: TablePage) -> Option<()> {
        match (index, &mut self.indexes) {
            (Some(index), IndexState::Present(indexes)) => indexes.0[index as usize].append(page),
            (Some(_), IndexState::Lent(_)) => panic!("the indexes are lent during a restore"),
            (None, _) => self.rows.append(page),
        }
    }

    pub(super) fn digest(&self) -> Digest {
        self.rows.digest().with(self.index_digest())
    }

    /// Equals the sum of the following three over all rows.
    pub(in crate::state) fn index_digest(&self) -> Digest {
        let digests = self.indexes().iter().map(PackedTable::digest);
        digests.fold(Digest::EMPTY, Digest::with)
    }

    pub(in crate::state) fn index_digest_of_client(&self, client: &Client) -> Digest {
        let mut digest = Digest::EMPTY;
        for (index, key_of) in MAIN_ROW_INDEXES {
            if let Some(key) = key_of(client) {
                digest = digest.with(self.index(index).row_digest(&key, &[]));
            }
        }
        digest
    }

    pub(in crate::state) fn index_digest_of_will(
        &self,
        id: &ClientId,
        will: &StoredWill,
    ) -> Digest {
        let Some(key) = due_will_key(id, will) else {
            return Digest::EMPTY;
        };
        self.index(Index::DueWill).row_digest(&key, &[])
    }

    pub(in crate::state) fn index_digest_of_subscription(
        &self,
        id: &ClientId,
        filter: &TopicFilter,
        subscription: PersistentSubscription,
    ) -> Digest {
        let Some(value) = reader_value(filter, subscription) else {
            return Digest::EMPTY;
        };
        let key = reader_key(id, filter);
        self.index(Index::Reader).row_digest(&key, &value)
    }

    pub(in crate::state) fn validate(&self) {
        self.rows.validate();
        self.indexes().iter().for_each(PackedTable::validate);
    }
}

impl Default for ClientTable {
    fn default() -> Self {
        Self {
            rows: PackedTable::new(ROWS_TAG),
            indexes: IndexState::Present(Indexes(
                Index::ALL.map(|index| PackedTable::new(ROWS_TAG + 1 + index as u8)),
            )),
        }
    }
}

/// Converts the rows whose keys start with `prefix`, given the rest of the key and the value.
fn scan_prefix<T>(
    table: &PackedTable,
    prefix: Writer,
    convert: impl Fn(&[u8], &[u8]) -> T,
) -> impl Iterator<Item = T> {
    let from = Writer::concat(&[&prefix]);
    table.map().scan(&from, move |key, value| {
        let rest = key.strip_prefix(&*prefix)?;
        Some(convert(rest, value))
    })
}
