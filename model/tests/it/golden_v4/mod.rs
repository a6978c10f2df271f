//! Freezes this crate's formats as of cluster version 4, which include those of version 3, with a
//! sample of every variant. The samples are arbitrary, but must not change. Fields of the same type
//! differ where they can, so that swapping them is noticed.
//!
//! An archived type has the same layout wherever it is nested, so each enum is pinned by itself.

mod commands;
mod feed;
mod records;
mod replies;
mod requests;
mod shards;
mod snapshots;
mod values;

use quorate_faults::golden::GoldenFile;
use quorate_model::frame::{self, Encodable, Format};

const CRATE_DIR: &str = env!("CARGO_MANIFEST_DIR");

/// The frame for types that are otherwise encoded only as a part of another.
const NESTED: Format = Format::new(*b"TEST", 1);

fn push_nested<T: Encodable>(file: &mut GoldenFile, samples: Vec<T>) {
    file.push_all(
        samples,
        |sample: &T| frame::encode::<T>(NESTED, sample),
        |bytes: &[u8]| frame::decode::<T>(NESTED, bytes),
    );
}
