//! The results directory of one run of the `jepsen` fault-injection harness, and helpers to read
//! and write its JSON files.
//!
//! ```text
//! results/2030-01-01T12-00-00-mixed-all-process-17/
//!     report.html  verdict.json  plan.json  binary.json
//!     history.jsonl  nodes/core1.log  rate.svg  ...
//! ```

use std::fs::{self, File};
use std::io::{BufWriter, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;
use time::OffsetDateTime;

use crate::plan::Settings;

pub(crate) struct ResultsDir(pub(crate) PathBuf);

impl ResultsDir {
    /// Creates a new directory under `parent`, named after the current time, the workload, the kind
    /// of faults (`nemesis`), how the nodes are isolated from each other (`tier`) and the seed.
    pub(crate) fn new(parent: &Path, settings: &Settings) -> anyhow::Result<Self> {
        let now = OffsetDateTime::now_utc();
        let (date, (hour, minute, second)) = (now.date(), now.to_hms());
        let Settings {
            workload,
            nemesis,
            seed,
            tier,
            ..
        } = settings;
        let time = format!("{date}T{hour:02}-{minute:02}-{second:02}");
        let name = format!("{time}-{workload}-{nemesis}-{}-{seed}", tier.name());
        fs::create_dir_all(parent)
            .with_context(|| format!("cannot create {}", parent.display()))?;
        let mut path = parent.join(&name);
        // Add a suffix if another run with the same settings started in the same second.
        for suffix in 2.. {
            match fs::create_dir(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    path = parent.join(format!("{name}-{suffix}"));
                }
                result => {
                    result.with_context(|| format!("cannot create {}", path.display()))?;
                    break;
                }
            }
        }
        Ok(Self(path))
    }

    /// The load and faults that were generated from the seed.
    pub(crate) fn plan(&self) -> PathBuf {
        self.0.join("plan.json")
    }

    /// Identifies the executable under test.
    pub(crate) fn binary(&self) -> PathBuf {
        self.0.join("binary.json")
    }

    /// The recorded client operations and faults.
    pub(crate) fn history(&self) -> PathBuf {
        self.0.join("history.jsonl")
    }

    /// The results of checking the history.
    pub(crate) fn verdict(&self) -> PathBuf {
        self.0.join("verdict.json")
    }

    pub(crate) fn report(&self) -> PathBuf {
        self.0.join("report.html")
    }

    /// The directory for the node logs.
    pub(crate) fn node_logs(&self) -> PathBuf {
        self.0.join("nodes")
    }
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let result = serde_json::to_writer_pretty(BufWriter::new(file), value);
    result.with_context(|| format!("cannot write {}", path.display()))
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("cannot parse {}", path.display()))
}
