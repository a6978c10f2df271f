//! Checks that each workspace crate depends only on the workspace crates that `LAYERS` allows, and
//! that *pure* crates (those without clocks, randomness, I/O or tasks) use only approved external
//! crates. The main layers, from the bottom up, are:
//!
//! 1. `model`: the replicated state, as plain data types and deterministic functions.
//! 2. `mqtt`, `raft-store` and `transport`: the MQTT protocol, storage and node-to-node networking.
//! 3. `broker` (MQTT server), `core` (Raft member) and `replicant` (replica outside Raft), which
//!    never depend on each other.
//! 4. `wiring`, which connects those three.
//! 5. `node` (the `quorate` binary) and `sim` (a deterministic simulator of a cluster).
//!
//! `node` also uses three crates that depend only on `model`: `discovery` (finds the addresses of
//! Raft members), `conf` (configuration) and `admin` (the HTTP admin API).
//!
//! Two more crates support testing: `faults` injects faults such as disk errors and clock skew, and
//! `checkers` verifies the recorded history of a test run.

use crate::finding::Finding;
use crate::manifest::{self, Dependency};
use crate::tree::Tree;

/// One crate's place in the layering: the workspace crates that it may depend on.
#[derive(Debug)]
pub struct Layer {
    /// The crate's folder, relative to the repository root.
    pub folder: &'static str,
    /// Allowed dependencies, by [`Layer::name`].
    pub may_use: &'static [&'static str],
    /// Additional crates that are allowed only as dev-dependencies.
    pub tests_may_use: &'static [&'static str],
    /// For a pure crate, the external crates that it may use. Any other could introduce a clock,
    /// randomness, a runtime or network access. `None` means no restriction.
    pub pure_allowlist: Option<&'static [&'static str]>,
}

impl Layer {
    /// The last component of `folder`. The package is named `quorate-<name>`.
    pub fn name(&self) -> &'static str {
        self.folder
            .rsplit_once('/')
            .map_or(self.folder, |(_, name)| name)
    }

    const fn tested_with(mut self, crates: &'static [&'static str]) -> Self {
        self.tests_may_use = crates;
        self
    }
}

const fn layer(folder: &'static str, may_use: &'static [&'static str]) -> Layer {
    Layer {
        folder,
        may_use,
        tests_may_use: &[],
        pure_allowlist: None,
    }
}

/// The library crates from which `node` builds the `quorate` binary.
const SERVER_CRATES: &[&str] = &[
    "model",
    "mqtt",
    "broker",
    "core",
    "replicant",
    "wiring",
    "raft-store",
    "transport",
    "discovery",
    "conf",
    "admin",
];

/// The crates that benchmarks and fuzz targets may use: all except the stand-alone tools
/// (`benches`, `fuzz`, `jepsen` and `tidy`).
const ALL_CRATES: &[&str] = &[
    "model",
    "mqtt",
    "broker",
    "core",
    "replicant",
    "wiring",
    "raft-store",
    "transport",
    "discovery",
    "conf",
    "admin",
    "node",
    "checkers",
    "faults",
    "sim",
];

pub const LAYERS: &[Layer] = &[
    Layer {
        folder: "model",
        may_use: &[],
        tests_may_use: &[],
        pure_allowlist: Some(&[
            "bytes",
            "foldhash",
            "hashbrown",
            "imbl",
            "lz4_flex",
            "rkyv",
            "thiserror",
            "xxhash-rust",
        ]),
    },
    Layer {
        folder: "mqtt",
        may_use: &["model"],
        tests_may_use: &[],
        pure_allowlist: Some(&["bytes", "mqttbytes", "thiserror"]),
    },
    Layer {
        folder: "testing/checkers",
        may_use: &[],
        tests_may_use: &[],
        pure_allowlist: Some(&["foldhash", "hashbrown", "serde", "serde_json", "thiserror"]),
    },
    layer("testing/faults", &[]),
    layer("raft-store", &["model"]).tested_with(&["faults"]),
    layer("transport", &["model"]).tested_with(&["faults"]),
    layer("discovery", &["model"]).tested_with(&["faults"]),
    layer("conf", &["model"]),
    layer("node/admin", &["model"]).tested_with(&["faults"]),
    layer("core", &["model", "raft-store", "transport"]).tested_with(&["faults"]),
    layer("replicant", &["model", "transport"]),
    layer("broker", &["mqtt", "model", "transport"]).tested_with(&["faults"]),
    layer(
        "node/wiring",
        &["broker", "core", "replicant", "model", "transport"],
    ),
    layer(
        "testing/sim",
        &[
            "checkers",
            "wiring",
            "broker",
            "mqtt",
            "core",
            "replicant",
            "raft-store",
            "model",
            "transport",
        ],
    )
    .tested_with(&["faults"]),
    layer("node", SERVER_CRATES).tested_with(&["faults"]),
    layer("benches", ALL_CRATES),
    // The fault-injection harness spawns a `quorate` binary and must not link the server.
    layer("jepsen", &["admin", "checkers", "faults", "model"]),
    layer("testing/fuzz", ALL_CRATES),
    layer("testing/tidy", &[]),
];

const PACKAGE_PREFIX: &str = "quorate-";

/// Checks every crate's dependencies, package name and lint inheritance. A finding at line 0
/// applies to the whole manifest.
pub fn check(tree: &Tree, layers: &[Layer]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in &tree.files {
        let Some(folder) = file.path.strip_suffix("/Cargo.toml") else {
            continue;
        };
        let manifest = manifest::parse(&file.text);
        let Some(layer) = layers.iter().find(|layer| layer.folder == folder) else {
            findings.push(Finding::new(
                &file.path,
                0,
                format!("the folder `{folder}` has no layer"),
                "add it to LAYERS in testing/tidy/src/layers.rs, with the crates that it may use",
            ));
            continue;
        };
        let name = layer.name();
        if manifest.name.as_deref() != Some(&format!("{PACKAGE_PREFIX}{name}")) {
            findings.push(Finding::new(
                &file.path,
                0,
                "the package name does not match its folder",
                format!("name = \"{PACKAGE_PREFIX}{name}\""),
            ));
        }
        // A crate that is its own workspace has no lints to inherit.
        if !manifest.inherits_lints && !manifest.is_workspace {
            findings.push(Finding::new(
                &file.path,
                0,
                "the crate does not inherit the workspace's lints",
                "add `[lints]` with `workspace = true`",
            ));
        }
        for dependency in &manifest.dev_dependencies {
            let target = dependency.name.strip_prefix(PACKAGE_PREFIX);
            if !target.is_some_and(|target| layer.tests_may_use.contains(&target)) {
                findings.extend(check_workspace_dependency(&file.path, layer, dependency));
            }
        }
        // Purity does not apply to dev-dependencies, so tests may use random input.
        for dependency in manifest
            .dependencies
            .iter()
            .chain(&manifest.build_dependencies)
        {
            findings.extend(check_workspace_dependency(&file.path, layer, dependency));
            findings.extend(check_purity(&file.path, layer, dependency));
        }
    }
    findings
}

fn check_workspace_dependency(
    path: &str,
    layer: &Layer,
    dependency: &Dependency,
) -> Option<Finding> {
    let target = dependency.name.strip_prefix(PACKAGE_PREFIX)?;
    if layer.may_use.contains(&target) {
        return None;
    }
    Some(Finding::new(
        path,
        dependency.line,
        format!("`{}` may not use `{target}`", layer.folder),
        match layer.may_use {
            [] => "it may use no workspace crates: pass the functionality in as an argument"
                .to_owned(),
            allowed => format!(
                "it may use {}: move the shared code to a lower layer, or depend on a trait",
                allowed.join(", ")
            ),
        },
    ))
}

fn check_purity(path: &str, layer: &Layer, dependency: &Dependency) -> Option<Finding> {
    let allowed = layer.pure_allowlist?;
    if dependency.name.starts_with(PACKAGE_PREFIX) || allowed.contains(&dependency.name.as_str()) {
        return None;
    }
    Some(Finding::new(
        path,
        dependency.line,
        format!(
            "the pure crate `{}` uses `{}`",
            layer.folder, dependency.name
        ),
        "move the code to a crate that may do I/O; or, if the dependency has no clock, \
         randomness, I/O or tasks, add it to `pure_allowlist` in testing/tidy/src/layers.rs",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST_HEADER: &str = "[lints]\nworkspace = true\n[package]\n";

    fn problems(path: &str, text: &str) -> Vec<String> {
        let tree = Tree::from_files(&[(path, &format!("{MANIFEST_HEADER}{text}"))]);
        check(&tree, LAYERS)
            .into_iter()
            .map(|finding| finding.problem)
            .collect()
    }

    #[test]
    fn dependency_on_lower_layer_is_accepted() {
        let text = "name = \"quorate-core\"\n[dependencies]\nquorate-model.workspace = true\n\
                    quorate-raft-store.workspace = true\ntokio.workspace = true\n";
        assert!(problems("core/Cargo.toml", text).is_empty());
    }

    #[test]
    fn upward_or_sideways_dependency_is_reported_in_every_table() {
        for table in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let text = format!(
                "name = \"quorate-raft-store\"\n[{table}]\nquorate-core.workspace = true\n"
            );
            let reported = problems("raft-store/Cargo.toml", &text);
            assert_eq!(reported, ["`raft-store` may not use `core`"], "{table}");
        }
        let text = "name = \"quorate-broker\"\n[dependencies.quorate-core]\nworkspace = true\n";
        let reported = problems("broker/Cargo.toml", text);
        assert_eq!(reported, ["`broker` may not use `core`"]);
    }

    #[test]
    fn purity_applies_to_dependencies_but_not_dev_dependencies() {
        let text = "name = \"quorate-model\"\n[dependencies]\ntokio = \"1\"\nrkyv = \"0.8\"\n\
                    [dev-dependencies]\nproptest = \"1\"\n";
        let reported = problems("model/Cargo.toml", text);
        assert_eq!(reported, ["the pure crate `model` uses `tokio`"]);
    }

    /// `node/admin` lies inside the folder of the `node` crate, but has its own entry in `LAYERS`.
    #[test]
    fn nested_crate_may_use_faults_only_in_tests() {
        let text =
            "name = \"quorate-admin\"\n[dev-dependencies]\nquorate-faults.workspace = true\n";
        assert!(problems("node/admin/Cargo.toml", text).is_empty());
        let reported = problems("node/admin/Cargo.toml", &text.replace("dev-", ""));
        assert_eq!(reported, ["`node/admin` may not use `faults`"]);
    }

    #[test]
    fn harness_may_not_link_the_server() {
        let text = "name = \"quorate-jepsen\"\n[dependencies]\nquorate-node.workspace = true\n";
        assert_eq!(
            problems("jepsen/Cargo.toml", text),
            ["`jepsen` may not use `node`"]
        );
    }

    #[test]
    fn unknown_folder_and_wrong_package_name_are_reported() {
        let reported = problems("extra/Cargo.toml", "name = \"quorate-extra\"\n");
        assert_eq!(reported, ["the folder `extra` has no layer"]);
        let reported = problems("core/Cargo.toml", "name = \"core\"\n");
        assert_eq!(reported, ["the package name does not match its folder"]);
    }

    #[test]
    fn lints_must_be_inherited_unless_crate_is_its_own_workspace() {
        let without_lints =
            Tree::from_files(&[("core/Cargo.toml", "[package]\nname = \"quorate-core\"\n")]);
        let reported = check(&without_lints, LAYERS);
        assert_eq!(reported.len(), 1);
        assert!(reported[0].problem.contains("lints"));
        let own_workspace = "[package]\nname = \"quorate-fuzz\"\n[workspace]\n";
        assert!(
            check(
                &Tree::from_files(&[("testing/fuzz/Cargo.toml", own_workspace)]),
                LAYERS
            )
            .is_empty()
        );
    }

    #[test]
    fn layer_table_has_no_mutual_or_unknown_dependencies() {
        for layer in LAYERS {
            for target in layer.may_use.iter().chain(layer.tests_may_use) {
                let dependency = LAYERS.iter().find(|other| other.name() == *target);
                let dependency =
                    dependency.unwrap_or_else(|| panic!("{target} is not in the table"));
                assert!(
                    !dependency.may_use.contains(&layer.name()),
                    "{} and {target} use each other",
                    layer.folder
                );
            }
        }
    }
}
