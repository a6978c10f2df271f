//! `quorate config import`: prints the converted configuration, and writes the files that it needs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs, UdpSocket};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use quorate_admin::api::MAX_ACCESS_TEXT_BYTES;
use tempfile::NamedTempFile;

use crate::config_import::{Host, convert};
use crate::terminal::{Failure, Output};
use crate::watched_file::read_bounded;

#[derive(Debug, Args)]
pub(super) struct ConfigImportArgs {
    /// Broker that the file comes from
    #[arg(long)]
    format: Format,
    /// File to convert, such as /etc/mosquitto/mosquitto.conf
    file: PathBuf,
    /// Directory for the files with the users, ACL rules and bridges
    #[arg(long, value_name = "DIR", default_value = ".")]
    out_dir: PathBuf,
    /// Replace those files if they exist with other content
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Mosquitto,
}

struct LocalHost;

impl Host for LocalHost {
    fn absolute(&self, path: &Path) -> PathBuf {
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let bytes = read_bounded(File::open(file)?)?;
        if bytes.len() > MAX_ACCESS_TEXT_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(bytes)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(dir)?;
        entries
            .map(|entry| entry.map(|entry| entry.path()))
            .collect()
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        let addresses = (name, 0_u16).to_socket_addrs().unwrap_or_default();
        addresses.map(|address| address.ip()).collect()
    }

    fn has_ipv6(&self) -> bool {
        UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }
}

pub(super) fn run(args: &ConfigImportArgs, output: &Output) -> Result<(), Failure> {
    let result = import(args, output);
    // The shell has emptied the file, and an empty configuration starts a broker that admits all.
    if result.is_err() && stdout_is_file().unwrap_or(false) {
        output.line("The import failed. This line keeps a node from starting with this file.")?;
    }
    result
}

fn import(args: &ConfigImportArgs, output: &Output) -> Result<(), Failure> {
    let conversion = match args.format {
        Format::Mosquitto => convert(&args.file, &args.out_dir, &LocalHost)?,
    };
    let mut files = conversion.files;
    files.retain(|(path, text)| !fs::read(path).is_ok_and(|old| old == text.as_bytes()));
    for (path, _) in &files {
        if !args.force && path.symlink_metadata().is_ok() {
            return Err(Failure::usage(
                format!("{} exists with other content", path.display()),
                "replace it with --force, or choose another directory with --out-dir",
            ));
        }
    }
    for (path, text) in &files {
        write_private(&args.out_dir, path, text).map_err(|error| {
            Failure::usage(
                format!("cannot write {}: {error}", path.display()),
                "choose another directory with --out-dir",
            )
        })?;
        output.note(&format!("wrote {}", path.display()));
    }
    output.text(&conversion.config)?;
    for warning in &conversion.warnings {
        output.warning(warning);
    }
    output.note(
        "unset options have Quorate's defaults, such as 1 MB packets and 7-day sessions; see \
         docs/guides/migration.md",
    );
    Ok(())
}

/// The file gets mode 0600. It is replaced atomically, because a running node may be watching it.
fn write_private(dir: &Path, path: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut file = NamedTempFile::new_in(dir)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

fn stdout_is_file() -> io::Result<bool> {
    let descriptor = io::stdout().as_fd().try_clone_to_owned()?;
    Ok(File::from(descriptor).metadata()?.is_file())
}
