//! What `quorate user` and `quorate acl` share: the file to import, and the notes on a change.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use quorate_admin::api::{DelayedCount, ImportFormat, decode_access_text};

use crate::terminal::{Failure, Output};
use crate::watched_file::read_bounded;

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// Broker that the file comes from
    #[arg(long)]
    format: Format,
    /// File to import, or - for stdin
    file: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Mosquitto,
    Emqx,
}

impl ImportArgs {
    pub(super) const fn format(&self) -> ImportFormat {
        match self.format {
            Format::Mosquitto => ImportFormat::Mosquitto,
            Format::Emqx => ImportFormat::Emqx,
        }
    }

    pub(super) fn read(&self) -> Result<String, Failure> {
        read_text(&self.file)
    }
}

/// Reads stdin if `file` is `-`.
pub(super) fn read_text(file: &Path) -> Result<String, Failure> {
    Ok(decode_access_text(read_bytes(file)?)?)
}

/// `-` stands for stdin.
pub(super) fn read_bytes(file: &Path) -> Result<Vec<u8>, Failure> {
    let bytes = match file.to_str() {
        Some("-") => read_bounded(std::io::stdin()),
        _ => File::open(file).and_then(read_bounded),
    };
    bytes.map_err(|error| {
        Failure::usage(
            format!("cannot read {}: {error}", file.display()),
            "give the path of a readable file, or - for stdin",
        )
    })
}

pub(super) fn note_unconfirmed(nodes: &[String], output: &Output) {
    if !nodes.is_empty() {
        let nodes = nodes.join(", ");
        output.note(&format!(
            "these nodes are suspended or down, and get the change when they return: {nodes}"
        ));
    }
}

pub(super) fn note_held_back(held_back: Option<DelayedCount>, output: &Output) {
    let Some(held_back) = held_back else {
        return;
    };
    if held_back.messages == 0 {
        output
            .note("delayed messages may be held back; the message log did not count them in time");
    } else {
        output.note(&format!("holding back {}", delayed_count(held_back)));
    }
    output.hint("run `quorate delayed list --user NAME` to see which, and why");
}

pub(super) fn delayed_count(delayed: DelayedCount) -> String {
    let prefix = if delayed.complete { "" } else { "at least " };
    format!("{prefix}{}", count(delayed.messages, "delayed message"))
}

/// Formats a count, such as `1 rule` or `2 rules`.
pub(super) fn count(number: u64, noun: &str) -> String {
    match number {
        1 => format!("1 {noun}"),
        _ => format!("{number} {noun}s"),
    }
}
