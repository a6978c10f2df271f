//! Checks that every Rust file is compiled: it must be the root of a Cargo target, or be reachable
//! from one through `mod` declarations.

use std::collections::{BTreeMap, BTreeSet};

use crate::finding::Finding;
use crate::tree::Tree;
use crate::{manifest, rust_text};

/// Folders in which Cargo discovers targets automatically.
const TARGET_FOLDERS: &[&str] = &["tests", "benches", "examples", "src/bin"];

pub fn check(tree: &Tree) -> Vec<Finding> {
    let sources: BTreeMap<&str, &str> = tree
        .rust_files()
        .map(|file| (file.path.as_str(), file.text.as_str()))
        .collect();
    let mut reachable = BTreeSet::new();
    let mut pending: Vec<String> = target_roots(tree);
    while let Some(path) = pending.pop() {
        let Some(source) = sources.get(path.as_str()) else {
            continue;
        };
        if !reachable.insert(path.clone()) {
            continue;
        }
        pending.extend(child_candidates(&path, source));
    }
    sources
        .keys()
        .filter(|path| !reachable.contains(**path))
        .map(|path| {
            Finding::new(
                *path,
                // No line number: the finding applies to the whole file.
                0,
                "this file is not reachable from any target, so it is never compiled",
                "declare it with `mod` in its parent module, or remove the file",
            )
        })
        .collect()
}

fn target_roots(tree: &Tree) -> Vec<String> {
    let mut roots = Vec::new();
    for file in &tree.files {
        let Some(folder) = file.path.strip_suffix("/Cargo.toml") else {
            continue;
        };
        for name in ["src/lib.rs", "src/main.rs", "build.rs"] {
            roots.push(format!("{folder}/{name}"));
        }
        for path in manifest::parse(&file.text).target_paths {
            roots.push(format!("{folder}/{path}"));
        }
        for target_folder in TARGET_FOLDERS {
            let prefix = format!("{folder}/{target_folder}/");
            let discovered = tree.paths.iter().filter_map(|path| {
                let rest = path.strip_prefix(&prefix)?;
                let is_root = !rest.contains('/') || rest.split_once('/')?.1 == "main.rs";
                is_root.then(|| path.clone())
            });
            roots.extend(discovered);
        }
    }
    roots
}

/// Candidate files for the `mod name;` declarations in `path`. The caller skips those that do not
/// exist, since rustc already reports missing modules.
fn child_candidates(path: &str, source: &str) -> Vec<String> {
    let (folder, file) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = file.trim_end_matches(".rs");
    let mut candidates = Vec::new();
    for module in module_declarations(source) {
        if let Some(explicit_path) = module.path {
            candidates.push(normalize_path(&format!("{folder}/{explicit_path}")));
            continue;
        }
        let name = module.name;
        // Children of a target root or `mod.rs` are in the same folder; children of any other
        // file are in a folder named after it. Accept both instead of working out which applies.
        for directory in [folder.to_owned(), format!("{folder}/{stem}")] {
            candidates.push(format!("{directory}/{name}.rs"));
            candidates.push(format!("{directory}/{name}/mod.rs"));
        }
    }
    candidates
}

/// A `mod name;` declaration or an `include!`.
struct Module {
    /// Includes the enclosing inline modules: `a/b` for `mod a { mod b; }`.
    name: String,
    /// The file named by `#[path]` or `include!`.
    path: Option<String>,
}

fn module_declarations(source: &str) -> Vec<Module> {
    let mut declarations = Vec::new();
    // The enclosing inline modules, each with the brace depth at which it was opened.
    let mut inline_modules: Vec<(String, usize)> = Vec::new();
    let mut depth = 0_usize;
    let mut explicit_path = None;
    for (line, original) in rust_text::lines(source).iter().zip(source.lines()) {
        // `line.code` has no comments and its strings are blanked out, so a quoted path must be
        // read from `original`.
        let code = line.code.trim();
        if code.contains("#[path") || code.starts_with("include!") {
            explicit_path = original.split('"').nth(1).map(str::to_owned);
        }
        if code.starts_with("include!") {
            let path = explicit_path.take();
            declarations.extend(path.map(|path| Module {
                name: String::new(),
                path: Some(path),
            }));
        }
        if let Some((name, is_inline)) = parse_mod_line(code) {
            let mut parts: Vec<&str> = inline_modules
                .iter()
                .map(|(name, _)| name.as_str())
                .collect();
            parts.push(name);
            if is_inline {
                inline_modules.push((name.to_owned(), depth));
            } else {
                declarations.push(Module {
                    name: parts.join("/"),
                    path: explicit_path.take(),
                });
            }
        }
        for character in code.chars() {
            match character {
                '{' => depth += 1,
                '}' => {
                    depth = depth.saturating_sub(1);
                    inline_modules.retain(|(_, open_depth)| *open_depth < depth);
                }
                _ => {}
            }
        }
    }
    declarations
}

/// Parses `mod name;` or `mod name {`, after any visibility and attributes on the same line.
/// Returns the name and whether the module is inline.
fn parse_mod_line(code: &str) -> Option<(&str, bool)> {
    let offset = rust_text::word_positions(code, "mod").next()?;
    let before = code[..offset].trim_end();
    // `)` ends a visibility such as `pub(crate)`, and `]` ends an attribute.
    if !(before.is_empty() || before.ends_with("pub") || before.ends_with([')', ']'])) {
        return None;
    }
    let rest = code[offset + 3..].trim_start();
    let end = rest.find(|character| !rust_text::is_word_char(character))?;
    match rest[end..].trim_start().chars().next()? {
        ';' => Some((&rest[..end], false)),
        '{' => Some((&rest[..end], true)),
        _ => None,
    }
}

fn normalize_path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "." | "" => {}
            ".." => {
                parts.pop();
            }
            name => parts.push(name),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dead_files(files: &[(&str, &str)]) -> Vec<String> {
        let mut all_files = vec![("a/Cargo.toml", "[[bin]]\npath = \"tools/x.rs\"\n")];
        all_files.extend_from_slice(files);
        check(&Tree::from_files(&all_files))
            .into_iter()
            .map(|finding| finding.path)
            .collect()
    }

    #[test]
    fn reachable_files_are_accepted() {
        let files = [
            (
                "a/src/lib.rs",
                "pub mod one;\n#[cfg(test)]\nmod two;\npub(crate) mod in_line {\n    mod deep;\n}",
            ),
            ("a/src/one.rs", "mod part;"),
            ("a/src/one/part.rs", ""),
            ("a/src/two/mod.rs", "mod three;"),
            (
                "a/src/two/three.rs",
                "#[cfg(test)]\n#[path = \"../three_tests.rs\"]\nmod tests;",
            ),
            ("a/src/three_tests.rs", ""),
            ("a/src/in_line/deep.rs", ""),
            ("a/src/bin/tool.rs", ""),
            ("a/tests/rule.rs", "mod common;"),
            ("a/tests/common/mod.rs", ""),
            ("a/tests/big/main.rs", ""),
            ("a/tools/x.rs", ""),
        ];
        assert_eq!(dead_files(&files), Vec::<String>::new());
    }

    #[test]
    fn undeclared_files_are_reported() {
        let files = [
            (
                "a/src/lib.rs",
                "// mod one;\nconst TEXT: &str = \"mod two;\";",
            ),
            ("a/src/one.rs", ""),
            ("a/src/two.rs", ""),
            ("a/tests/common/mod.rs", ""),
        ];
        let expected = ["a/src/one.rs", "a/src/two.rs", "a/tests/common/mod.rs"];
        assert_eq!(dead_files(&files), expected);
    }

    #[test]
    fn nested_crate_has_its_own_roots() {
        let files = [
            ("a/b/Cargo.toml", ""),
            ("a/b/src/lib.rs", ""),
            ("a/b/tests/it/main.rs", "mod listed;"),
            ("a/b/tests/it/listed.rs", ""),
            ("a/b/tests/it/unlisted.rs", ""),
        ];
        assert_eq!(dead_files(&files), ["a/b/tests/it/unlisted.rs"]);
    }

    #[test]
    fn inline_module_ends_at_closing_brace() {
        let files = [
            ("a/src/lib.rs", "mod outer {\n    fn f() {}\n}\nmod after;"),
            ("a/src/after.rs", ""),
            ("a/src/outer/after.rs", ""),
        ];
        assert_eq!(dead_files(&files), ["a/src/outer/after.rs"]);
    }
}
