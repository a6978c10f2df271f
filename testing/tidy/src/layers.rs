//! The dependencies that each crate may have. Crates are named without the `quorate-` prefix.

use cargo_metadata::DependencyKind;

use crate::{FILES, WORKSPACE, assert_none, relative};

/// The crates of the `quorate` binary, from the lowest layer up, and the workspace crates that
/// each may use.
pub(crate) const PRODUCTION: &[(&str, &str)] = &[
    ("model", ""),
    ("sync", ""),
    ("outbound", ""),
    ("postgres", ""),
    ("mqtt", "model"),
    ("client", "model mqtt"),
    ("rules", "model"),
    ("connectors", "model postgres mqtt conf client rules"),
    ("raft-store", "model"),
    ("transport", "model"),
    ("conf", "model"),
    ("auth", "model postgres conf"),
    ("listener", "model mqtt conf"),
    ("admin", ""),
    ("discovery", "model conf"),
    ("core", "model sync transport raft-store conf"),
    ("replicant", "model sync transport"),
    ("broker", "model sync transport mqtt conf auth listener"),
    (
        "wiring",
        "model mqtt transport broker core replicant connectors",
    ),
    (
        "node",
        "model mqtt raft-store transport conf auth admin discovery core replicant broker wiring \
         client connectors",
    ),
];

const TOOLS: &[(&str, &str)] = &[
    ("tidy", ""),
    ("checkers", ""),
    ("faults", ""),
    ("abuse", "model mqtt"),
    ("test-support", "model mqtt transport admin faults"),
    // The harness spawns a `quorate` binary and must not link the server.
    ("jepsen", "model admin checkers faults abuse"),
    (
        "sim",
        "model mqtt raft-store transport conf core replicant broker wiring connectors checkers",
    ),
    (
        "benches",
        "model mqtt raft-store transport auth core broker checkers abuse",
    ),
    (
        "scale",
        "model sync mqtt raft-store transport conf core replicant broker wiring benches",
    ),
];

/// Any crate that is not pure may use these.
const FOR_ALL: &str = "outbound";

/// Any crate may have these as dev-dependencies.
const FOR_TESTS: &str = "checkers faults test-support";

/// External crates, and the only workspace crates that may use them outside tests.
const CONFINED: &[(&str, &str)] = &[
    ("openraft", "raft-store core"),
    ("sled", "raft-store"),
    // Only `outbound` has an HTTP client; the others have servers.
    ("hyper", "outbound admin test-support"),
    ("rustls-native-certs", "outbound"),
    // Only `postgres` opens connections to PostgreSQL.
    ("tokio-postgres-rustls", "postgres"),
];

/// Crates without clocks, randomness, I/O or tasks, and the external crates that provide those.
const PURE: &str = "model mqtt rules checkers";
const IMPURE: &str =
    "tokio futures mio socket2 quinn hyper rustls ring rand getrandom libc rustix tracing";

pub(crate) fn short_name(package: &str) -> &str {
    package.strip_prefix("quorate-").unwrap_or(package)
}

fn contains(list: &str, name: &str) -> bool {
    list.split(' ').any(|item| item == name)
}

fn may_use(name: &str, dependency: &str, is_dev: bool) -> bool {
    if let Some(target) = dependency.strip_prefix("quorate-") {
        let mut layers = PRODUCTION.iter().chain(TOOLS);
        return layers.any(|&(layer, allowed)| layer == name && contains(allowed, target))
            || (contains(FOR_ALL, target) && !contains(PURE, name))
            || (is_dev && contains(FOR_TESTS, target));
    }
    let is_confined = CONFINED
        .iter()
        .any(|&(external, users)| external == dependency && !contains(users, name));
    let is_impure = contains(PURE, name) && contains(IMPURE, dependency);
    is_dev || !(is_confined || is_impure)
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let mut violations = Vec::new();
    for package in &WORKSPACE.packages {
        let name = short_name(&package.name);
        if !PRODUCTION.iter().chain(TOOLS).any(|layer| layer.0 == name) {
            violations.push(format!("{name} has no layer"));
        }
        for dependency in &package.dependencies {
            let is_dev = dependency.kind == DependencyKind::Development;
            if !may_use(name, &dependency.name, is_dev) {
                violations.push(format!("{name} may not use {}", dependency.name));
            }
        }
    }
    assert_none("crates must follow testing/tidy/src/layers.rs", &violations);
}

/// A crate's `clippy.toml` replaces the root one. Pure crates need one to ban impure parts of std.
#[test]
fn crates_inherit_the_workspace_lints() {
    let mut violations = Vec::new();
    for package in &WORKSPACE.packages {
        let manifest = relative(&package.manifest_path);
        if !FILES[manifest].contains("[lints]\nworkspace = true") {
            violations.push(format!("{manifest} lacks `lints.workspace = true`"));
        }
        let path = manifest.replace("Cargo.toml", "clippy.toml");
        if let Some(config) = FILES.get(&path) {
            let lines = FILES["clippy.toml"].lines();
            let missing = lines.filter(|line| !line.starts_with('#') && !config.contains(*line));
            violations.extend(missing.map(|line| format!("{path} lacks {line}")));
        } else if contains(PURE, short_name(&package.name)) {
            violations.push(format!("{path} is missing: copy model/clippy.toml"));
        }
    }
    assert_none("every crate must have the workspace's lints", &violations);
}

#[test]
fn forbidden_dependencies_are_detected() {
    assert!(!may_use("broker", "quorate-core", true));
    assert!(!may_use("core", "quorate-faults", false));
    assert!(!may_use("broker", "openraft", false));
    assert!(!may_use("model", "tokio", false));
}
