//! Repository style rules that neither rustc nor clippy can check.
//!
//! `tests/tidy.rs` loads the repository into a [`tree::Tree`] and runs one test per rule. A rule is
//! a pure function from file contents to [`Finding`]s, with unit tests that show it failing.
//! Only the standard library is used. The rules are:
//!
//! - `clippy_config`: each crate's `clippy.toml` repeats the entries of the root one.
//! - `dead_files`: every Rust file is compiled as part of some target.
//! - `ignored_tests`: every `#[ignore]`d test states a reason and is run by a CI script.
//! - `layers`: each crate has only the dependencies that are allowed for it.
//! - `leftovers`: no to-do markers without an issue number, `dbg!` calls or commented-out code.
//! - `lengths`: no Rust file exceeds the length limit.
//! - `links`: relative links in Markdown files point to something that exists.
//! - `paths`: no file contains a machine-specific absolute path.
//!
//! The other modules support the rules. [`tree`] holds the repository's files in memory,
//! [`finding`] describes a violation, and [`manifest`] and [`rust_text`] are minimal parsers for
//! `Cargo.toml` and Rust source.

pub mod clippy_config;
pub mod dead_files;
pub mod finding;
pub mod ignored_tests;
pub mod layers;
pub mod leftovers;
pub mod lengths;
pub mod links;
pub mod manifest;
pub mod paths;
pub mod rust_text;
pub mod tree;

pub use finding::Finding;
pub use tree::Tree;
