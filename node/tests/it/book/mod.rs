//! Tests that keep the book in `docs/` in step with the binary.
//!
//! `reference` generates the reference pages. `testing/e2e/tests/book` runs the guides' commands.

mod reference;

use std::path::{Path, PathBuf};

/// Returns the location of a page, given its path within the book.
fn page_path(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(page)
}
