//! Pages of the lists that are sorted by a client ID, a topic or a filter.
//!
//! A page's cursor is its first key. Such a key can have 64 KiB and the cursor must fit a URL, so a
//! long one is *abbreviated* to its prefix and its hash. Any node finds the key again among those
//! with that prefix. If it is gone, the page starts at the prefix: it may repeat rows, but skips
//! none.

use std::sync::{Arc, Weak};
use std::time::Duration;

use data_encoding::HEXLOWER;
use quorate_admin::PageRequest;
use quorate_admin::api::Problem;
use quorate_model::ids::TenantId;
use quorate_model::protocol::control::MAX_PAGE_KEY_BYTES;
use quorate_model::state::ClusterState;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use ring::digest::{SHA256, digest};

use crate::admin::access::{blocking, check_plain};
use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;
use crate::admin::tenant_queue::{TenantQueue, TenantTurn};

/// Percent-encoded, this still fits the request line of common proxies.
const MAX_KEY_BYTES: usize = 1024;
const HASH_SEPARATOR: char = '~';
const HASH_BYTES: usize = 16;
const MAX_SEARCH_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Page<T> {
    pub(super) rows: Vec<T>,
    /// Across all pages.
    pub(super) total: u64,
    pub(super) next: Option<String>,
}

/// What a list is sorted by.
#[derive(Clone, Copy)]
pub(super) enum KeyKind {
    ClientId,
    /// A client ID, or the filter of a logged group.
    Reader,
    Filter,
    RetainedTopic,
}

/// Runs one [`KeySearch`] at a time, because each may hash all the keys of a table. Take the turn
/// before the copy of a table, which keeps old rows in memory.
pub(in crate::admin) fn search_queue() -> TenantQueue {
    let refusal = "too many requests are looking for the start of their page";
    TenantQueue::new(MAX_SEARCH_WAIT, refusal)
}

/// Looks for the key of an abbreviated cursor.
struct KeySearch {
    cursor: String,
    prefix: String,
    /// Dangles once the request has been dropped, which does not stop a blocking task.
    request: Weak<()>,
}

impl KeySearch {
    /// `keys` are plain, and have the prefix.
    fn among(&self, keys: impl Iterator<Item = String>) -> Option<String> {
        let mut keys = keys.take_while(|_| self.request.strong_count() > 0);
        keys.find(|key| to_cursor(key) == self.cursor)
    }
}

/// `fetch` takes the plain text at which to start, which need not be a valid key, and a limit of at
/// least 2. It returns the rows in order, and their total.
pub(super) async fn fetch_page<T, F>(
    node: &LocalNode,
    tenant: TenantId,
    kind: KeyKind,
    request: &PageRequest,
    fetch: impl Fn(String, u32) -> F,
    key: fn(&T) -> String,
) -> Result<Page<T>, Problem>
where
    F: Future<Output = Result<(Vec<T>, u64), Problem>>,
{
    let cursor = request.from.as_deref().unwrap_or_default();
    check_plain(cursor)?;
    let from = expand(node, tenant, kind, cursor).await?;
    let (mut rows, total) = fetch(from, request.limit + 1).await?;
    let next = end_page(&mut rows, request.limit, key);
    Ok(Page { rows, total, next })
}

/// Removes the rows that do not fit the page, and returns the cursor of the first of them. The size
/// of the keys is limited because they may be sent to every node.
fn end_page<T>(rows: &mut Vec<T>, limit: u32, key: fn(&T) -> String) -> Option<String> {
    let mut bytes = 0;
    let fitting = rows.iter().take_while(|row| {
        bytes += key(row).len();
        bytes <= MAX_PAGE_KEY_BYTES
    });
    let limit = limit.min(fitting.count() as u32);
    let page = PageRequest { from: None, limit };
    page.truncate(rows, |row| to_cursor(&key(row)))
}

/// The text at which the page of `cursor` starts.
async fn expand(
    node: &LocalNode,
    tenant: TenantId,
    kind: KeyKind,
    cursor: &str,
) -> Result<String, Problem> {
    let Some(prefix) = abbreviated_prefix(cursor) else {
        return Ok(cursor.to_owned());
    };
    let key = match kind {
        KeyKind::RetainedTopic => expand_topic(node, tenant, cursor).await?,
        KeyKind::Filter => expand_filter(node, tenant, cursor).await?,
        KeyKind::ClientId | KeyKind::Reader => {
            let query = Query::ExpandClientId(cursor.to_owned()).in_tenant(tenant);
            node.members.ask_any_core::<Option<String>>(&query).await?
        }
    };
    let key = match (key, kind) {
        // Each logged group has a route.
        (None, KeyKind::Reader) => expand_filter(node, tenant, cursor).await?,
        (key, _) => key,
    };
    Ok(key.unwrap_or_else(|| prefix.to_owned()))
}

pub(super) async fn expand_topic(
    node: &LocalNode,
    tenant: TenantId,
    cursor: &str,
) -> Result<Option<String>, Problem> {
    let permit = node.key_searches.acquire(tenant).await?;
    let list = node.view(ClusterView::retained_list)?;
    find_key(permit, cursor, move |search| {
        let start = tenant.qualify_topic(&search.prefix);
        let topics = list.starting_with(tenant, &start);
        search.among(topics.map(|topic| topic.plain().to_owned()))
    })
    .await
}

async fn expand_filter(
    node: &LocalNode,
    tenant: TenantId,
    cursor: &str,
) -> Result<Option<String>, Problem> {
    let permit = node.key_searches.acquire(tenant).await?;
    let list = node.view(ClusterView::route_list)?;
    find_key(permit, cursor, move |search| {
        let start = TopicFilter::qualify_start(tenant, &search.prefix);
        let filters = list.starting_with(tenant, &start);
        search.among(filters.map(|filter| filter.plain().into_owned()))
    })
    .await
}

/// Serves `Query::ExpandClientId`.
pub(in crate::admin) async fn expand_client_id(
    node: &LocalNode,
    tenant: TenantId,
    cursor: &str,
) -> Result<Option<String>, Problem> {
    check_plain(cursor)?;
    let permit = node.key_searches.acquire(tenant).await?;
    let owners = node.read_clients(ClusterState::owners_snapshot)?;
    find_key(permit, cursor, move |search| {
        let start = tenant.qualify(&search.prefix).into_owned();
        let ids = owners.connections(&start).map(|(id, _)| id);
        let ids = ids.take_while(|id| id.as_str().starts_with(start.as_str()));
        search.among(ids.map(|id| id.plain().to_owned()))
    })
    .await
}

/// Runs `find` on the blocking pool, because clients decide how many keys share a prefix.
async fn find_key(
    permit: TenantTurn,
    cursor: &str,
    find: impl FnOnce(&KeySearch) -> Option<String> + Send + 'static,
) -> Result<Option<String>, Problem> {
    let Some(prefix) = abbreviated_prefix(cursor) else {
        return Ok(None);
    };
    let request = Arc::new(());
    let search = KeySearch {
        cursor: cursor.to_owned(),
        prefix: prefix.to_owned(),
        request: Arc::downgrade(&request),
    };
    blocking(move || {
        let key = find(&search);
        // The task can outlive its request, and so must the permit.
        drop(permit);
        Ok(key)
    })
    .await
}

/// The abbreviation of a key that may not fit a URL. `None` for a shorter key.
pub(crate) fn abbreviate(key: &str) -> Option<String> {
    (key.len() > MAX_KEY_BYTES).then(|| to_cursor(key))
}

fn to_cursor(key: &str) -> String {
    if key.len() <= MAX_KEY_BYTES {
        return key.to_owned();
    }
    let prefix = &key[..key.floor_char_boundary(MAX_KEY_BYTES)];
    let hash = digest(&SHA256, key.as_bytes());
    let digits = HEXLOWER.encode(&hash.as_ref()[..HASH_BYTES]);
    format!("{prefix}{HASH_SEPARATOR}{digits}")
}

/// `None` if the cursor is a whole key. An abbreviated one is longer than any of those.
fn abbreviated_prefix(cursor: &str) -> Option<&str> {
    let (prefix, hash) = cursor.rsplit_once(HASH_SEPARATOR)?;
    let is_abbreviated = cursor.len() > MAX_KEY_BYTES && hash.len() == 2 * HASH_BYTES;
    is_abbreviated.then_some(prefix)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;

    use tokio::time::timeout;

    use super::*;

    async fn page_from(keys: &[String], cursor: Option<String>) -> Page<String> {
        let cursor = cursor.unwrap_or_default();
        let all = keys.to_vec();
        let queue = search_queue();
        let permit = queue.acquire(TenantId::DEFAULT).await.unwrap();
        let key = find_key(permit, &cursor, move |search| search.among(all.into_iter())).await;
        let prefix = abbreviated_prefix(&cursor).unwrap_or(&cursor);
        let from = key.unwrap().unwrap_or_else(|| prefix.to_owned());
        let mut rows = Vec::from_iter(keys.iter().filter(|key| **key >= from).cloned());
        let next = end_page(&mut rows, 250, String::clone);
        let total = keys.len() as u64;
        Page { rows, total, next }
    }

    #[tokio::test]
    async fn search_waits_for_the_running_one_even_if_that_was_abandoned() {
        let cursor = to_cursor(&"x".repeat(2 * MAX_KEY_BYTES));
        let patience = Duration::from_millis(100);
        let (finish, finished) = mpsc::sync_channel::<String>(1);
        let queue = search_queue();
        let permit = queue.acquire(TenantId::DEFAULT).await.unwrap();
        let first = find_key(permit, &cursor, move |_| finished.recv().ok());
        assert!(timeout(patience, first).await.is_err());

        let mut second = pin!(queue.acquire(TenantId::new(1)));
        assert!(timeout(patience, &mut second).await.is_err());
        drop(finish);
        assert!(second.await.is_ok());
    }

    #[tokio::test]
    async fn page_of_long_keys_is_bounded_and_skips_none() {
        let keys = Vec::from_iter((0..60).map(|n| format!("{n:03}{}", "x".repeat(60_000))));
        let first = page_from(&keys, None).await;
        assert!(first.rows.concat().len() <= MAX_PAGE_KEY_BYTES);
        let second = page_from(&keys, first.next).await;
        assert!([first.rows, second.rows].concat() == keys);
    }

    #[tokio::test]
    async fn abbreviated_cursor_skips_no_row_even_if_its_key_is_gone() {
        let prefix = "x".repeat(2 * MAX_KEY_BYTES);
        let mut keys: Vec<String> = (0..300).map(|n| format!("{prefix}{n:03}")).collect();
        let next = page_from(&keys, None).await.next;
        assert!(page_from(&keys, next.clone()).await.rows == keys[250..]);
        keys.remove(250);
        assert!(page_from(&keys, next).await.rows == keys[..250]);
    }
}
