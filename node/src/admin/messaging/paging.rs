//! Pages of the lists that are sorted by a client ID, a topic or a filter.
//!
//! A page's cursor is its first key. Such a key can have 64 KiB and the cursor must fit a URL, so a
//! long one is *abbreviated* to its prefix and its hash. Any node finds the key again among those
//! with that prefix. If it is gone, the page starts at the prefix: it may repeat rows, but skips
//! none.

use data_encoding::HEXLOWER;
use quorate_admin::PageRequest;
use quorate_admin::api::Problem;
use ring::digest::{SHA256, digest};

use crate::admin::access::check_plain;

/// Percent-encoded, this still fits the request line of common proxies.
const MAX_KEY_BYTES: usize = 1024;
const HASH_SEPARATOR: char = '~';
const HASH_BYTES: usize = 16;
/// Each fetch may scan a whole table, and clients decide how many keys share a prefix.
const MAX_SEARCH_FETCHES: u32 = 20;
/// A page ends early rather than have more in its keys, which may be sent to every node.
const MAX_PAGE_KEY_BYTES: usize = 2 << 20;

pub(super) struct Page<T> {
    pub(super) rows: Vec<T>,
    /// Across all pages.
    pub(super) total: u64,
    pub(super) next: Option<String>,
}

/// `fetch` takes the plain text at which to start, which need not be a valid key, and a limit of at
/// least 2. It returns the rows in order, and their total.
pub(super) async fn fetch_page<T, F>(
    request: &PageRequest,
    fetch: impl Fn(String, u32) -> F,
    key: fn(&T) -> String,
) -> Result<Page<T>, Problem>
where
    F: Future<Output = Result<(Vec<T>, u64), Problem>>,
{
    let cursor = request.from.as_deref().unwrap_or_default();
    check_plain(cursor)?;
    let from = expand(cursor, &fetch, key).await?;
    let (mut rows, total) = fetch(from, request.limit + 1).await?;
    let mut bytes = 0;
    let fitting = rows.iter().take_while(|row| {
        bytes += key(row).len();
        bytes <= MAX_PAGE_KEY_BYTES
    });
    let limit = request.limit.min(fitting.count() as u32);
    let page = PageRequest { from: None, limit };
    let next = page.truncate(&mut rows, |row| to_cursor(&key(row)));
    Ok(Page { rows, total, next })
}

/// The text at which the page of `cursor` starts.
async fn expand<T, F>(
    cursor: &str,
    fetch: &impl Fn(String, u32) -> F,
    key: fn(&T) -> String,
) -> Result<String, Problem>
where
    F: Future<Output = Result<(Vec<T>, u64), Problem>>,
{
    let Some(prefix) = abbreviated_prefix(cursor) else {
        return Ok(cursor.to_owned());
    };
    let mut from = prefix.to_owned();
    for _ in 0..MAX_SEARCH_FETCHES {
        let (rows, _) = fetch(from.clone(), PageRequest::DEFAULT_LIMIT).await?;
        let mut keys: Vec<String> = rows.iter().map(key).collect();
        if let Some(found) = keys.iter().find(|key| to_cursor(key) == cursor) {
            return Ok(found.clone());
        }
        match keys.pop() {
            Some(last) if last.starts_with(prefix) && last != from => from = last,
            _ => return Ok(prefix.to_owned()),
        }
    }
    // Starting at the prefix would send a caller that follows `next` around in a circle.
    let error =
        format!("too many rows have the same first {MAX_KEY_BYTES} bytes to find this page");
    Err(Problem::usage(error).with_hint("narrow the list with a search, or start after those rows"))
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
    use std::future::ready;

    use super::*;

    async fn page_from(keys: &[String], from: Option<String>) -> Page<String> {
        let fetch = |from: String, limit: u32| {
            let rows = keys.iter().filter(|key| **key >= from);
            let rows: Vec<String> = rows.take(limit as usize).cloned().collect();
            ready(Ok((rows, keys.len() as u64)))
        };
        let request = PageRequest { from, limit: 250 };
        fetch_page(&request, fetch, String::clone).await.unwrap()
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
