//! Repository style rules that neither rustc nor clippy can check.
//!
//! `tests/tidy.rs` loads the repository into a [`tree::Tree`] and runs one test per rule. A rule is
//! a pure function from file contents to [`Finding`]s, with unit tests that show it failing.
//! [`manifest`] and [`rust_text`] are minimal parsers for `Cargo.toml` and Rust source; apart from
//! [`finding`] and [`tree`], every other module is a rule. Only the standard library is used.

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
