//! The top-level modules of a production crate or the harness import in one direction, and so do
//! the parts of each subject of the broker and the harness.
//!
//! Test-only code and comments are exempt. The patterns rely on rustfmt's layout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;

use crate::layers::{PRODUCTION, short_name};
use crate::{FILES, Files, WORKSPACE, assert_none, relative};

static MODULE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\bmod (\w+);").unwrap());
static IMPORT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\buse (?:crate::|self::)?(\w+)::([^;]+);").unwrap());
static ROOTED_PATH: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b(?:crate::|(?:super::)+)").unwrap());
static TOKEN: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\w+|[{},]").unwrap());

/// For each module, the siblings that it uses, each with a file that does so.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

fn production_code(source: &str) -> String {
    let mut code = String::new();
    let mut lines = source.lines().map(|line| line.split("//").next().unwrap());
    while let Some(line) = lines.next() {
        if let Some((indent, _)) = line.split_once("#[cfg(test)]") {
            // The item ends at the first terminator with the attribute's indentation.
            let _ = lines.find(|line| {
                let rest = line.strip_prefix(indent).unwrap_or(" ");
                !rest.starts_with(' ') && rest.trim_end().ends_with([';', '}', ','])
            });
        } else {
            code.extend([line, "\n"]);
        }
    }
    code
}

/// The first segment of the path that starts `text`, or of each path in a `{a::b, c}` group.
fn first_segments(text: &str) -> Vec<&str> {
    let mut segments = Vec::new();
    let mut depth = 0;
    let mut is_first = true;
    for token in TOKEN.find_iter(text).map(|token| token.as_str()) {
        match token {
            "{" => depth += 1,
            "}" => depth -= 1,
            "," => is_first = depth == 1,
            segment if is_first => {
                segments.push(segment);
                is_first = false;
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    segments
}

/// The imports between the modules that `root_file` declares. `root_path` is the Rust path of that
/// file's module, such as `crate::` or `crate::state::`.
fn import_graph(files: &Files, root_file: &str, root_path: &str) -> Graph {
    let (src, _) = root_file.rsplit_once('/').unwrap();
    let root = production_code(&files[root_file]);
    let children = |code: &str| -> Vec<String> {
        let declarations = MODULE.captures_iter(code);
        declarations.map(|found| found[1].to_owned()).collect()
    };
    let mut pending = children(&root);
    // The module behind each name in the root, so that a re-export cannot hide a cycle.
    let mut owners = BTreeMap::new();
    for import in IMPORT.captures_iter(&root) {
        for name in TOKEN.find_iter(&import[2]) {
            owners.insert(name.as_str().to_owned(), import[1].to_owned());
        }
    }
    owners.extend(pending.iter().map(|name| (name.clone(), name.clone())));

    let mut graph = Graph::new();
    while let Some(module) = pending.pop() {
        let file = [".rs", "/mod.rs"].map(|ending| format!("{src}/{module}{ending}"));
        let Some(file) = file.iter().find(|file| files.contains_key(*file)) else {
            continue;
        };
        let code = production_code(&files[file]);
        let top = module.split('/').next().unwrap();
        let to_root = "super::".repeat(module.split('/').count());
        for prefix in ROOTED_PATH.find_iter(&code) {
            let from_root = if prefix.as_str() == to_root {
                Some(&code[prefix.end()..])
            } else {
                code[prefix.start()..].strip_prefix(root_path)
            };
            for name in from_root.into_iter().flat_map(first_segments) {
                if let Some(owner) = owners.get(name).filter(|owner| owner.as_str() != top) {
                    let uses = graph.entry(top.to_owned()).or_default();
                    uses.insert(owner.clone(), file.clone());
                }
            }
        }
        for child in children(&code) {
            pending.push(format!("{module}/{child}"));
        }
    }
    graph
}

/// Describes a shortest cycle through each module that is part of one.
fn cycles(graph: &Graph) -> BTreeSet<String> {
    let shortest = |start: &String| {
        let mut queue = vec![(start.clone(), Vec::new())];
        let mut seen = BTreeSet::new();
        while !queue.is_empty() {
            let (from, steps) = queue.remove(0);
            for (to, file) in graph.get(&from).into_iter().flatten() {
                let mut steps = steps.clone();
                steps.push(format!("{from} -> {to} ({file})"));
                if to == start {
                    // Rotations of one cycle must compare equal.
                    let first = (0..steps.len()).min_by_key(|&index| &steps[index]);
                    steps.rotate_left(first.unwrap());
                    return Some(steps.join(", "));
                }
                if seen.insert(to) {
                    queue.push((to.clone(), steps));
                }
            }
        }
        None
    };
    graph.keys().filter_map(shortest).collect()
}

#[test]
fn modules_import_in_one_direction() {
    let mut violations = Vec::new();
    for package in &WORKSPACE.packages {
        let name = short_name(&package.name);
        if PRODUCTION.iter().any(|layer| layer.0 == name) || name == "jepsen" {
            let root = relative(&package.manifest_path).replace("Cargo.toml", "src/lib.rs");
            violations.extend(cycles(&import_graph(&FILES, &root, "crate::")));
        }
    }
    assert_none("top-level modules must not form a cycle", &violations);
}

#[test]
fn parts_of_a_subject_import_in_one_direction() {
    let subject_root = Regex::new(r"^(?:broker|jepsen)/src/(\w+)/mod\.rs$").unwrap();
    let mut violations = Vec::new();
    for found in FILES.keys().filter_map(|path| subject_root.captures(path)) {
        let root_path = format!("crate::{}::", &found[1]);
        violations.extend(cycles(&import_graph(&FILES, &found[0], &root_path)));
    }
    assert_none("the parts of a subject must not form a cycle", &violations);
}

#[test]
fn cycle_within_a_subject_is_detected() {
    let files = [
        ("s/x/mod.rs", "mod a;\nmod b;\nmod c;"),
        ("s/x/a.rs", "use crate::x::b::B;\nuse crate::c::C;"),
        ("s/x/b.rs", "use super::a::A;"),
        ("s/x/c.rs", "use super::a::A;"),
    ];
    let files = Files::from(files.map(|(path, text)| (path.to_owned(), text.to_owned())));
    let found = Vec::from_iter(cycles(&import_graph(&files, "s/x/mod.rs", "crate::x::")));
    assert_eq!(found, ["a -> b (s/x/a.rs), b -> a (s/x/b.rs)"]);
}

#[test]
fn cycle_through_a_group_and_a_reexport_is_detected() {
    let files = [
        ("s/lib.rs", "mod a;\nmod b;\nmod c;\npub use a::A;"),
        ("s/a.rs", "use crate::{c::{X, Y}, b::B};"),
        ("s/b/mod.rs", "mod inner;"),
        ("s/b/inner.rs", "fn f(_: super::super::A) {}"),
        ("s/c.rs", "/// [crate::a]\n#[cfg(test)]\nuse crate::a::A;"),
    ];
    let files = Files::from(files.map(|(path, text)| (path.to_owned(), text.to_owned())));
    let found = Vec::from_iter(cycles(&import_graph(&files, "s/lib.rs", "crate::")));
    assert_eq!(found, ["a -> b (s/a.rs), b -> a (s/b/inner.rs)"]);
}
