//! `quorate backup verify` and `quorate backup restore`, which need no running node.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;

use quorate_admin::api::{Code, Problem};
use quorate_conf::NodeConfig;
use quorate_core::{BackupError, SystemClock, TimeSource};
use quorate_model::state::RestoredConnectors;

use super::encryption::{Identities, NOT_AUTHENTIC};
use super::info::{BackupInfo, warn_of};
use crate::admin::{problems, summary};
use crate::cli::progress::{Meter, size};
use crate::cli::prompt::ask;
use crate::data_dir::{
    DataDir, foreign_owner_in_shared_dir, inherited_owner, missing_parents, set_private_umask,
};
use crate::platform::OsPlatform;
use crate::terminal::{Failure, Output};

const READ_BUFFER_BYTES: usize = 1 << 20;

pub(super) fn open(path: &Path) -> Result<File, Problem> {
    let file = if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    file.map_err(|error| Problem::usage(format!("cannot read {}: {error}", path.display())))
}

pub(super) fn verify(
    path: &Path,
    file: &File,
    keys: &Identities,
    output: &Output,
) -> Result<BackupInfo, Problem> {
    let mut metered = MeteredFile::new(file, "verifying", output);
    let reader = BufReader::with_capacity(READ_BUFFER_BYTES, &mut metered);
    let verified = quorate_core::verify_backup(&mut keys.decrypt(path, reader)?);
    let verified = verified.map_err(|error| to_problem(path, &error))?;
    let mut info = BackupInfo::new(path, metered.done, verified.header, &verified.omissions);
    info.data = Some(summary(verified.contents));
    info.has_running_connectors = verified.contents.running_connectors > 0;
    drop(metered);
    warn_of(&verified.omissions, output);
    Ok(info)
}

/// Reads the file twice, so that nothing is written unless all of it is intact.
pub(super) fn restore(
    path: &Path,
    keys: &Identities,
    dir: &Path,
    yes: bool,
    connectors: RestoredConnectors,
    output: &Output,
) -> Result<BackupInfo, Failure> {
    let file = open(path)?;
    let rewind = || {
        (&file).rewind().map_err(|error| {
            Problem::usage(format!("cannot read {} twice: {error}", path.display()))
                .with_hint("save the backup to a file, and restore from that")
        })
    };
    rewind()?;
    let info = verify(path, &file, keys, output)?;
    if info.has_running_connectors && connectors == RestoredConnectors::Unchanged {
        output.warning(
            "once a core starts, the sinks and sources use the original cluster's servers; \
             for a trial, restore with --pause-connectors",
        );
    }
    if info.is_partial && !yes {
        ask("Restore a partial backup?")?;
    }
    let is_root = rustix::process::geteuid().is_root();
    if is_root
        && !yes
        && let Some(user) = foreign_owner_in_shared_dir(dir)
    {
        ask(&format!(
            "{} is controlled by user {user}, in a place that all users can write to. Let that user \
             read the restored data?",
            dir.display()
        ))?;
    }
    rewind()?;
    set_private_umask();
    // Root restores on behalf of the user that runs the node.
    let owner = inherited_owner(dir).filter(|_| is_root);
    let new_parents = missing_parents(dir);
    let data_dir = DataDir::open(dir).map_err(|error| problems::from_data_dir_error(&error))?;
    // A restore opens no socket.
    let platform = OsPlatform::new(data_dir, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let reader = BufReader::with_capacity(
        READ_BUFFER_BYTES,
        MeteredFile::new(&file, "restoring", output),
    );
    let restored = quorate_core::restore_backup(
        &platform,
        &mut keys.decrypt(path, reader)?,
        &NodeConfig::default().name,
        SystemClock.now(),
        connectors,
    );
    restored.map_err(|error| match error {
        BackupError::NotEmpty | BackupError::Store(_) | BackupError::Disk(_) => Problem::new(
            Code::Configuration,
            format!("cannot restore into {}: {error}", dir.display()),
        )
        .with_hint("pass a new directory with --dir, on a disk with enough space"),
        error => to_problem(path, &error),
    })?;
    let changed = owner.map_or(Ok(()), |owner| {
        platform.dir().set_owner(owner, &new_parents)
    });
    changed.map_err(|error| {
        Problem::new(
            Code::Configuration,
            format!("cannot set the owner of {}: {error}", dir.display()),
        )
    })?;
    Ok(info)
}

fn to_problem(path: &Path, error: &BackupError) -> Problem {
    let problem = Problem::usage(format!("cannot use {}: {error}", path.display()));
    match error {
        BackupError::Read(cause) if cause.kind() == io::ErrorKind::InvalidData => {
            Problem::usage(format!("cannot use {}: {NOT_AUTHENTIC}", path.display()))
        }
        BackupError::TooNew => problem.with_hint("use the release that wrote it, or a later one"),
        BackupError::TooOld => problem.with_hint("use the build that wrote it"),
        _ => problem,
    }
}

/// Shows how much of a file has been read.
struct MeteredFile<'a> {
    file: &'a File,
    action: &'static str,
    meter: Meter<'a>,
    done: u64,
    total: u64,
}

impl<'a> MeteredFile<'a> {
    fn new(file: &'a File, action: &'static str, output: &'a Output) -> Self {
        let total = file.metadata().map_or(0, |metadata| metadata.len());
        Self {
            file,
            action,
            meter: Meter::new(output),
            done: 0,
            total,
        }
    }
}

impl Read for MeteredFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.done += count as u64;
        let label = format!("{}: {}", self.action, size(self.done));
        // The length of a pipe is 0.
        let share = (self.total > 0).then_some((self.done, self.total));
        self.meter.show(label, share);
        Ok(count)
    }
}
