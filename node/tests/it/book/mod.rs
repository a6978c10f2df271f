//! Tests that keep the book in `docs/` in step with the binary.
//!
//! `reference` generates the reference pages, `getting_started` runs the tutorial, and `runbooks`
//! runs the commands of the guides to operations.

mod getting_started;
mod reference;
mod runbooks;

use std::path::{Path, PathBuf};

/// Returns the location of a page, given its path within the book.
fn page_path(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(page)
}
