//! Rules about single files: dead code, broken links and leftovers.

use cargo_metadata::camino::Utf8Path;
use regex::Regex;

use crate::{FILES, WORKSPACE, assert_none, files_ending_with, relative};

#[test]
fn every_rust_file_is_compiled() {
    let packages = WORKSPACE.packages.iter();
    let targets = packages.flat_map(|package| &package.targets);
    let roots: Vec<&str> = targets.map(|target| relative(&target.src_path)).collect();
    let mut violations = Vec::new();
    for (path, _) in files_ending_with(".rs") {
        // The fuzz targets are a workspace of their own.
        if roots.contains(&path) || path.starts_with("testing/fuzz/") {
            continue;
        }
        let module = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let (folder, name) = module.rsplit_once('/').unwrap_or(("", module));
        let declaration = format!("mod {name};");
        let attribute = format!("{name}.rs\"]");
        let is_declared = files_ending_with(".rs").any(|(other, text)| {
            let parent = other.rsplit_once('/').map_or("", |(parent, _)| parent);
            let is_parent = parent == folder || other.strip_suffix(".rs") == Some(folder);
            (is_parent && text.contains(&declaration))
                || (folder.starts_with(parent) && text.contains(&attribute))
        });
        if !is_declared {
            violations.push(path.to_owned());
        }
    }
    assert_none(
        "declare these files with `mod`, or delete them",
        &violations,
    );
}

#[test]
fn markdown_links_resolve() {
    let code = Regex::new(r"(?s)```.*?```|`[^`]*`").unwrap();
    let relative_link = Regex::new(r"\]\(([^:#) ]+)[#) ]").unwrap();
    let mut violations = Vec::new();
    for (path, text) in files_ending_with(".md") {
        let folder = Utf8Path::new(path).parent().unwrap();
        let folder = WORKSPACE.workspace_root.join(folder);
        for link in relative_link.captures_iter(&code.replace_all(text, "")) {
            if !folder.join(&link[1]).exists() {
                violations.push(format!("{path}: {}", &link[1]));
            }
        }
    }
    assert_none("relative links must point to a file", &violations);
}

#[test]
fn no_markers_or_machine_specific_paths() {
    // The brackets keep the pattern from matching itself.
    let pattern = r"(?m)\b(TO[D]O|FIX[M]E|X[X]X)([^(\w]|$)|(^|[^\w.})*-])/(home|root|work|Users)/";
    let leftover = Regex::new(pattern).unwrap();
    let mut violations = Vec::new();
    for (path, text) in FILES.iter() {
        let found = leftover.find_iter(text);
        violations.extend(found.map(|found| format!("{path}: {}", found.as_str().trim())));
    }
    let rule = "markers need an issue number, as in `(#12)`, and paths must be portable";
    assert_none(rule, &violations);
}
