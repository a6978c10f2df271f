//! Ordered maps of bytes, for the tables that grow with the number of clients.
//!
//! A row of a [`Table`](crate::table::Table) takes several allocations, and a hundred bytes or more
//! beyond its contents. Here, rows are encoded back to back in *pages*, and a key omits what it
//! shares with the previous one. A snapshot consists of the pages as they are.
//!
//! - `encoding`: varints and strings, from which keys and values are built.
//! - `page`, `separators`, `map`: the copy-on-write B+ tree.
//! - `table`, `counters`: maps with a digest, for the replicated state.
//!
//! See `docs/design/cluster-state.md`.

mod counters;
pub(crate) mod encoding;
mod map;
mod page;
mod separators;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use counters::{Counters, counter_digest};
pub(crate) use map::{Cursor, PackedMap, Pages};
pub(crate) use table::{PackedTable, TablePage};
