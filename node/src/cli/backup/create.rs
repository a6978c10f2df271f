//! `quorate backup create`: saves a running cluster, or the directories of stopped cores.

use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use age::Encryptor;
use clap::Args;
use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem};
use quorate_core::{OfflineBackup, Omission};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::encryption::{self, Writer};
use super::info::{BackupInfo, warn_of};
use super::stopped;
use crate::cli::global::GlobalArgs;
use crate::cli::progress::{Meter, size, with_spinner};
use crate::cli::prompt::ask;
use crate::data_dir::set_private_umask;
use crate::process::interrupted;
use crate::terminal::{Failure, Output, one_line};

#[derive(Debug, Args)]
pub(in crate::cli) struct CreateArgs {
    /// File to create; `-` writes to stdout
    file: PathBuf,
    /// Encrypt to this age public key; separate several with commas
    #[arg(long, short, value_name = "KEY", value_delimiter = ',')]
    recipient: Vec<String>,
    /// Read the data directories of stopped cores, without changing them; needs no quorum
    #[arg(long, value_name = "DIR", num_args = 1..)]
    from: Vec<PathBuf>,
    /// With --from, where to keep a temporary, unencrypted copy of the directories
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    scratch: PathBuf,
    /// With --from, do not ask for confirmation if the backup is partial
    #[arg(long, short)]
    yes: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

enum Source {
    Cluster(AdminClient),
    /// The directory holds the backup's stores, and is deleted when it is dropped.
    Stopped(OfflineBackup, TempDir),
}

pub(super) async fn run(
    global: &GlobalArgs,
    args: &CreateArgs,
    output: &Output,
) -> Result<(), Failure> {
    let terminated = signal(SignalKind::terminate());
    let mut terminated = terminated.map_err(|error| Failure::internal(error.to_string()))?;
    // Dropping the work deletes its temporary files.
    tokio::select! {
        result = Box::pin(create(global, args, output)) => return result,
        () = interrupted() => {}
        _ = terminated.recv() => {}
    }
    Err(Problem::new(Code::TryAgain, "interrupted; no file was written").into())
}

async fn create(global: &GlobalArgs, args: &CreateArgs, output: &Output) -> Result<(), Failure> {
    let path = &args.file;
    let is_stdout = path == Path::new("-");
    if is_stdout && output.stdout_is_terminal {
        return Err(Failure::usage(
            "stdout is a terminal",
            "redirect it to a file",
        ));
    }
    if !is_stdout && path.symlink_metadata().is_ok() {
        let error = format!("{} already exists", path.display());
        return Err(Failure::usage(error, "choose another name"));
    }
    let encryptor = encryption::encryptor(&args.recipient)?;
    let source = if args.from.is_empty() {
        Source::Cluster(global.client()?)
    } else {
        open_stopped(args, output).await?
    };
    if is_stdout {
        return write(source, encryptor, path, &mut io::stdout(), output)
            .await
            .map(drop);
    }
    let info = write_file(source, encryptor, path, output).await?;
    info.print(&format!("wrote {}", path.display()), args.json, output)
}

async fn open_stopped(args: &CreateArgs, output: &Output) -> Result<Source, Failure> {
    set_private_umask();
    let scratch = TempDir::with_prefix_in("quorate-backup-", &args.scratch);
    let scratch = scratch.map_err(|error| stopped::scratch_problem(&args.scratch, error))?;
    let scratch_path = scratch.path().to_owned();
    let dirs = args.from.clone();
    let plan = on_own_thread(move || {
        let mut warnings = Vec::new();
        let backup = stopped::plan(&dirs, &scratch_path, &mut warnings);
        (backup, warnings)
    });
    let (backup, warnings) = with_spinner("reading the directories", plan, output).await?;
    for warning in warnings {
        output.warning(&one_line(&warning));
    }
    let backup = backup?;
    warn_of(&backup.omissions, output);
    if backup.omissions.iter().any(Omission::is_certain) && !args.yes {
        on_own_thread(|| ask("Write a partial backup?")).await??;
    }
    Ok(Source::Stopped(backup, scratch))
}

/// Unlike `spawn_blocking`, this lets an interrupted command exit without waiting for `work`.
async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    receiver
        .await
        .map_err(|_| Failure::internal("the backup's thread has panicked"))
}

/// The file gets its name only once it is complete and durable.
async fn write_file(
    source: Source,
    encryptor: Option<Encryptor>,
    path: &Path,
    output: &Output,
) -> Result<BackupInfo, Failure> {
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
    let mut info = write(source, encryptor, path, &mut file, output).await?;
    info.bytes = partial.as_file().metadata().map_err(failed)?.len();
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

/// Writes a backup to `file`, while a thread checks a copy of its plaintext.
async fn write(
    source: Source,
    encryptor: Option<Encryptor>,
    path: &Path,
    file: &mut (dyn Write + Send),
    output: &Output,
) -> Result<BackupInfo, Failure> {
    let failed = |error: io::Error| {
        Problem::new(
            Code::Unavailable,
            format!("cannot write {}: {error}", path.display()),
        )
    };
    let mut file = Writer::new(file, encryptor).map_err(failed)?;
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
    let mut omissions = Vec::new();
    match source {
        Source::Cluster(client) => client.backup(&mut sink).await?,
        Source::Stopped(backup, _scratch) => {
            omissions.clone_from(&backup.omissions);
            backup.write(sink).await?;
        }
    }
    drop(writer);
    let header = check
        .await
        .map_err(|error| Failure::internal(error.to_string()))?;
    let header = header.map_err(|error| {
        Problem::new(Code::TryAgain, format!("the backup failed: {error}")).with_hint(
            "run the command again; lost messages need `quorate cluster discard-lost` first, and \
             without a quorum only --from works",
        )
    })?;
    file.finish().map_err(failed)?;
    Ok(BackupInfo::new(path, bytes, header, &omissions))
}
