//! Runs each style rule over the real repository. A failure lists the file, line, problem and fix.
#![allow(clippy::expect_used)]

use std::path::Path;
use std::sync::LazyLock;

use quorate_tidy::finding::assert_none;
use quorate_tidy::layers::LAYERS;
use quorate_tidy::{
    Tree, clippy_config, dead_files, ignored_tests, layers, leftovers, lengths, links, paths,
};

static TREE: LazyLock<Tree> = LazyLock::new(|| {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    Tree::load(&root).expect("failed to read the repository")
});

/// Guards against a false pass: every rule would accept an empty tree.
#[test]
fn repository_is_loaded() {
    for path in [
        "Cargo.toml",
        "model/src/lib.rs",
        ".ci/run",
        ".ci/full",
        "README.md",
    ] {
        assert!(TREE.paths.contains(path), "{path} is missing");
    }
    assert!(TREE.rust_files().count() > 30);
}

/// `LAYERS` lists the workspace crates that each crate may depend on.
#[test]
fn crates_depend_only_on_lower_layers() {
    assert_none("layers", layers::check(&TREE, LAYERS));
}

#[test]
fn nested_clippy_configs_repeat_root_entries() {
    assert_none("clippy.toml", clippy_config::check(&TREE, LAYERS));
}

#[test]
fn files_are_within_line_limit() {
    assert_none("lengths", lengths::check(&TREE));
}

#[test]
fn every_file_is_compiled() {
    assert_none("dead files", dead_files::check(&TREE));
}

/// Leftovers are to-do markers without an issue number, debug prints and commented-out code.
#[test]
fn no_development_leftovers() {
    assert_none("leftovers", leftovers::check(&TREE));
}

#[test]
fn ignored_tests_have_a_reason_and_run_in_ci() {
    assert_none("ignored tests", ignored_tests::check(&TREE));
}

#[test]
fn markdown_links_resolve() {
    assert_none("links", links::check(&TREE));
}

#[test]
fn no_machine_specific_paths() {
    assert_none("paths", paths::check(&TREE));
}
