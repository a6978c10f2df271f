//! A packed map with an incrementally maintained digest.

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use super::map::{PackedMap, ParsedPage};
use crate::ids::Digest;

#[derive(Clone, Debug)]
pub(crate) struct PackedTable {
    /// Distinguishes this table's rows from those of all other tables in the digest.
    tag: u8,
    rows: PackedMap,
    /// The wrapping sum of the rows' digests.
    digest: Digest,
}

/// A page of a table, with what its rows add to the digest.
pub(crate) struct TablePage {
    page: ParsedPage,
    digest: Digest,
}

impl PackedTable {
    pub(crate) fn new(tag: u8) -> Self {
        Self {
            tag,
            rows: PackedMap::default(),
            digest: Digest::EMPTY,
        }
    }

    pub(crate) const fn map(&self) -> &PackedMap {
        &self.rows
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.digest
    }

    /// What such a row would add to the digest.
    pub(crate) fn row_digest(&self, key: &[u8], value: &[u8]) -> Digest {
        row_digest(self.tag, key, value)
    }

    /// Sets or removes a row, and returns what `read_old` makes of the previous value, if any.
    pub(crate) fn replace<T>(
        &mut self,
        key: &[u8],
        new: Option<&[u8]>,
        read_old: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        let mut previous = None;
        self.rows.update(key, |old| {
            if let Some(old) = old {
                self.digest = self.digest.without(row_digest(self.tag, key, old));
                previous = Some(read_old(old));
            }
            new
        });
        if let Some(new) = new {
            self.digest = self.digest.with(self.row_digest(key, new));
        }
        previous
    }

    /// Like `replace`, but returns only whether the row existed.
    pub(crate) fn set(&mut self, key: &[u8], new: Option<&[u8]>) -> bool {
        self.replace(key, new, |_| ()).is_some()
    }

    /// Prepares a page for [`Self::append`]. Returns `None` if it is malformed.
    pub(crate) fn parse(&self, bytes: &[u8]) -> Option<TablePage> {
        let mut digest = Digest::EMPTY;
        let page = ParsedPage::new(bytes, |key, value| {
            digest = digest.with(self.row_digest(key, value));
            Some(())
        })?;
        Some(TablePage { page, digest })
    }

    /// See [`PackedMap::append_parsed`]. After a failure, the table must be discarded.
    pub(crate) fn append(&mut self, page: TablePage) -> Option<()> {
        self.digest = self.digest.with(page.digest);
        self.rows.append_parsed(page.page)
    }

    /// Asserts that the digest matches the rows.
    pub(crate) fn validate(&self) {
        self.rows.validate();
        let digests = self
            .rows
            .scan(&[], |key, value| Some(self.row_digest(key, value)));
        let expected = digests.fold(Digest::EMPTY, Digest::with);
        assert_eq!(self.digest, expected, "digest of table {}", self.tag);
    }
}

fn row_digest(tag: u8, key: &[u8], value: &[u8]) -> Digest {
    let seed = xxh3_64_with_seed(key, u64::from(tag));
    Digest::new(xxh3_128_with_seed(value, seed))
}
