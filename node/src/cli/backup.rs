//! `quorate backup`: downloads, verifies and restores backups. Only `create` needs a running node.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_admin::AdminClient;
use quorate_admin::api::{Code, DataSummary, Problem};
use quorate_conf::NodeConfig;
use quorate_core::{BackupError, BackupHeader, SystemClock, TimeSource};
use serde::Serialize;

use super::global::GlobalArgs;
use super::progress::{Meter, size};
use crate::admin::{problems, summary};
use crate::data_dir::{DataDir, change_owner, inherited_owner, set_private_umask};
use crate::platform::OsPlatform;
use crate::process::{block_on, interrupted};
use crate::terminal::{Failure, Output, one_line};

const READ_BUFFER_BYTES: usize = 1 << 20;

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Save everything that the running cluster has acknowledged so far
    Create {
        /// File to create; `-` writes to stdout
        file: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check that a backup can be restored, and show what it holds
    Verify {
        /// Backup file; `-` reads from stdin
        file: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Fill an empty data directory (--dir), from which a core then starts a new cluster
    Restore {
        /// Backup file
        file: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Serialize)]
struct BackupInfo {
    /// The file's path.
    id: String,
    bytes: u64,
    cluster: String,
    cluster_version: u16,
    release: String,
    started: String,
    #[serde(flatten)]
    data: Option<DataSummary>,
}

impl BackupInfo {
    fn new(path: &Path, bytes: u64, header: BackupHeader) -> Self {
        Self {
            id: path.display().to_string(),
            bytes,
            cluster: header.cluster_name.to_string(),
            cluster_version: header.cluster_version,
            release: header.release,
            started: header.started.rfc3339(),
            data: None,
        }
    }

    fn print(&self, outcome: &str, json: bool, output: &Output) -> Result<(), Failure> {
        if json {
            return output.json(self);
        }
        let Self {
            cluster, started, ..
        } = self;
        let size = size(self.bytes);
        output.line(&one_line(&format!(
            "{outcome}: cluster {cluster} as of {started}, {size}"
        )))?;
        self.data
            .iter()
            .try_for_each(|data| output.line(&describe_data(data)))
    }
}

pub(super) fn run(
    global: &GlobalArgs,
    command: BackupCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        BackupCommand::Create { file, .. } if file == Path::new("-") => {
            if output.stdout_is_terminal {
                return Err(Failure::usage(
                    "stdout is a terminal",
                    "redirect it to a file",
                ));
            }
            block_on(async {
                download(&global.client()?, &file, &mut io::stdout(), output)
                    .await
                    .map(drop)
            })
        }
        BackupCommand::Create { file, json } => block_on(async {
            let info = create(&global.client()?, &file, output).await?;
            info.print(&format!("wrote {}", file.display()), json, output)
        }),
        BackupCommand::Verify { file, json } => {
            let info = verify(&file, &open(&file)?, output)?;
            info.print(&format!("{} is intact", file.display()), json, output)
        }
        BackupCommand::Restore { file, json } => {
            let dir = global.data_dir();
            restore(&file, &dir, output)?.print(
                &format!("restored to {}", dir.display()),
                json,
                output,
            )?;
            output.hint(
                "start one core on this directory, then join the other nodes with empty ones",
            );
            Ok(())
        }
    }
}

pub(super) fn describe_data(data: &DataSummary) -> String {
    let DataSummary {
        users,
        rules,
        retained,
        sessions,
        objects,
        messages,
    } = data;
    format!(
        "{users} users, {rules} rules, {retained} retained messages, {sessions} sessions, \
         {objects} streams, queues and connectors, {messages} stored messages"
    )
}

/// The file gets its name only once it is complete and durable.
async fn create(client: &AdminClient, path: &Path, output: &Output) -> Result<BackupInfo, Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(Failure::usage(
            format!("{} already exists", path.display()),
            "choose another name",
        ));
    }
    let failed =
        |error: io::Error| Problem::usage(format!("cannot write {}: {error}", path.display()));
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    let partial = tempfile::Builder::new()
        .prefix(".quorate-backup-")
        .tempfile_in(dir);
    let partial = partial.map_err(failed)?;
    let mut file = SyncedFile {
        file: partial.as_file(),
        unsynced_bytes: 0,
    };
    let info = tokio::select! {
        info = download(client, path, &mut file, output) => info?,
        () = interrupted() => {
            return Err(Problem::new(Code::TryAgain, "interrupted; no file was written").into());
        }
    };
    partial.as_file().sync_all().map_err(failed)?;
    partial
        .persist_noclobber(path)
        .map_err(|error| failed(error.error))?;
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(failed)?;
    Ok(info)
}

/// Syncs as it writes. One large sync at the end would stall a core that uses the same disk.
struct SyncedFile<'a> {
    file: &'a File,
    unsynced_bytes: usize,
}

impl Write for SyncedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        const SYNC_BYTES: usize = 4 << 20;
        if self.unsynced_bytes >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Writes a backup to `file`, while a thread checks a copy of the same bytes.
async fn download(
    client: &AdminClient,
    path: &Path,
    file: &mut (impl Write + Send),
    output: &Output,
) -> Result<BackupInfo, Failure> {
    let failed = |error: io::Error| {
        Problem::new(
            Code::Unavailable,
            format!("cannot write {}: {error}", path.display()),
        )
    };
    let (reader, mut writer) = io::pipe().map_err(failed)?;
    let check = tokio::task::spawn_blocking(|| {
        quorate_core::check_backup_integrity(&mut BufReader::new(reader))
    });
    let mut meter = Meter::new(output);
    let mut bytes = 0;
    let mut sink = |part: &[u8]| {
        // This fails only if the check has, which is reported below.
        let _ = writer.write_all(part);
        bytes += part.len() as u64;
        meter.show(format!("backing up: {}", size(bytes)), None);
        file.write_all(part).map_err(failed)
    };
    client.backup(&mut sink).await?;
    file.flush().map_err(failed)?;
    drop(writer);
    let header = check
        .await
        .map_err(|error| Failure::internal(error.to_string()))?;
    let header = header.map_err(|error| {
        Problem::new(Code::TryAgain, format!("the backup failed: {error}"))
            .with_hint("run the command again")
    })?;
    Ok(BackupInfo::new(path, bytes, header))
}

fn open(path: &Path) -> Result<File, Problem> {
    let file = if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    file.map_err(|error| Problem::usage(format!("cannot read {}: {error}", path.display())))
}

fn verify(path: &Path, file: &File, output: &Output) -> Result<BackupInfo, Problem> {
    let mut reader = MeteredFile::new(file, "verifying", output);
    let verified = quorate_core::verify_backup(&mut BufReader::with_capacity(
        READ_BUFFER_BYTES,
        &mut reader,
    ));
    let (header, contents) = verified.map_err(|error| to_problem(path, &error))?;
    Ok(BackupInfo {
        data: Some(summary(contents)),
        ..BackupInfo::new(path, reader.done, header)
    })
}

/// Reads the file twice, so that nothing is written unless all of it is intact.
fn restore(path: &Path, dir: &Path, output: &Output) -> Result<BackupInfo, Problem> {
    let file = open(path)?;
    let rewind = || {
        (&file).rewind().map_err(|error| {
            Problem::usage(format!("cannot read {} twice: {error}", path.display()))
                .with_hint("save the backup to a file, and restore from that")
        })
    };
    rewind()?;
    let info = verify(path, &file, output)?;
    rewind()?;
    set_private_umask();
    // Root restores on behalf of the user that runs the node.
    let owner = inherited_owner(dir).filter(|_| rustix::process::geteuid().is_root());
    let data_dir = DataDir::open(dir).map_err(|error| problems::from_data_dir_error(&error))?;
    // A restore opens no socket.
    let platform = OsPlatform::new(data_dir, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let mut reader = BufReader::with_capacity(
        READ_BUFFER_BYTES,
        MeteredFile::new(&file, "restoring", output),
    );
    let restored = quorate_core::restore_backup(
        &platform,
        &mut reader,
        &NodeConfig::default().name,
        SystemClock.now(),
    );
    restored.map_err(|error| match error {
        BackupError::NotEmpty | BackupError::Store(_) | BackupError::Disk(_) => Problem::new(
            Code::Configuration,
            format!("cannot restore into {}: {error}", dir.display()),
        )
        .with_hint("pass a new directory with --dir, on a disk with enough space"),
        error => to_problem(path, &error),
    })?;
    let changed = owner.map_or(Ok(()), |owner| change_owner(platform.dir().path(), owner));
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
