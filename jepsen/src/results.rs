//! The results directory of one run, and helpers to read and write its JSON files.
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
    /// Creates a new directory under `parent`, named after the current time and the settings.
    pub(crate) fn new(parent: &Path, settings: &Settings) -> anyhow::Result<Self> {
        let now = OffsetDateTime::now_utc();
        let date = now.date();
        let (hour, minute, second) = now.to_hms();
        let workload = &settings.workload;
        let nemesis = &settings.nemesis;
        let tier = settings.tier.name();
        let seed = settings.seed;
        let time = format!("{date}T{hour:02}-{minute:02}-{second:02}");
        let name = format!("{time}-{workload}-{nemesis}-{tier}-{seed}");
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

    pub(crate) fn plan(&self) -> PathBuf {
        self.0.join("plan.json")
    }

    pub(crate) fn binary(&self) -> PathBuf {
        self.0.join("binary.json")
    }

    pub(crate) fn history(&self) -> PathBuf {
        self.0.join("history.jsonl")
    }

    pub(crate) fn verdict(&self) -> PathBuf {
        self.0.join("verdict.json")
    }

    pub(crate) fn report(&self) -> PathBuf {
        self.0.join("report.html")
    }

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
