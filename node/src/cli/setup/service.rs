//! The packaged systemd service.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem};
use tokio::time::{Instant, sleep};

use crate::cli::global::SERVICE_DATA_DIR;
use crate::cli::progress::with_spinner;
use crate::data_dir::{ADMIN_SOCKET_FILE, LOCK_FILE};
use crate::process::interrupted;
use crate::terminal::{Failure, Output};

const UNIT: &str = "quorate.service";
const STATE_DIRECTORY: &str = "/var/lib/quorate";
/// The exit statuses with which systemd reports that it could not run the command.
const SPAWN_FAILURES: RangeInclusive<u8> = 200..=245;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_HINT: &str = "read `journalctl -u quorate`, remove the cause, and run this command again";

pub(super) fn client() -> AdminClient {
    AdminClient::unix(Path::new(SERVICE_DATA_DIR).join(ADMIN_SOCKET_FILE))
}

/// Fails unless this process can control the service, and the service can use its directory.
pub(super) fn require() -> Result<(), Problem> {
    check_control()?;
    if is_mount_point(STATE_DIRECTORY) && property("DynamicUser")? == "yes" {
        let error = format!("{STATE_DIRECTORY} is a mount point, but systemd needs a link there");
        let hint = "mount the disk at /var/lib/private/quorate instead, and run \
                    `rmdir /var/lib/quorate && ln -s private/quorate /var/lib/quorate`";
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    }
    let has_lock = Path::new(SERVICE_DATA_DIR).join(LOCK_FILE).exists();
    if !has_lock && property("ActiveState")? == "active" {
        let error = format!("the node is still running, but {SERVICE_DATA_DIR} has been emptied");
        let hint = "run `systemctl stop quorate`, move away what the node has written there since, \
                    and repeat this command";
        return Err(Problem::new(Code::Conflict, error).with_hint(hint));
    }
    Ok(())
}

/// Fails unless the service is installed and this process can control it.
pub(in crate::cli) fn check_control() -> Result<(), Problem> {
    if !rustix::process::geteuid().is_root() {
        let problem = Problem::new(Code::NotAllowed, "`quorate setup` must run as root");
        return Err(problem.with_hint("use sudo; to try Quorate without it, run `quorate dev`"));
    }
    if !property("LoadState").is_ok_and(|state| state == "loaded") {
        let error = format!("systemd is not running, or {UNIT} is not installed");
        let hint = "install the Debian package or the tarball's unit; without systemd, start \
                    from `quorate config example`";
        return Err(Problem::new(Code::Configuration, error).with_hint(hint));
    }
    Ok(())
}

/// The free space of the disk that has or will have the data directory, if it reports its size.
pub(super) fn free_bytes() -> Option<u64> {
    // Before the first start, the link to a dynamic user's directory may be missing.
    let private = Path::new("/var/lib/private/quorate").ancestors();
    let public = [SERVICE_DATA_DIR, STATE_DIRECTORY].map(Path::new);
    let mut paths = public.into_iter().chain(private);
    let disk = paths.find_map(|path| rustix::fs::statvfs(path).ok())?;
    (disk.f_blocks > 0).then_some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Leaves a running node as it is.
pub(super) fn start() -> Result<(), Problem> {
    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", "--now", UNIT]).map(drop)
}

pub(super) fn restart() -> Result<(), Problem> {
    systemctl(&["restart", UNIT]).map(drop)
}

pub(super) async fn wait_until_ready(output: &Output) -> Result<(), Failure> {
    let client = client();
    let check = async || match client.readiness().await {
        Ok((true, _)) => Ok(()),
        Ok((false, report)) => {
            let failed = report.lines().filter(|line| line.starts_with("[-]"));
            Err(failed.collect::<Vec<_>>().join("; "))
        }
        Err(error) => Err(error.to_string()),
    };
    wait_for(check, output).await
}

/// Repeats `check`, whose error says what the node still lacks.
pub(super) async fn wait_for<T>(
    check: impl AsyncFn() -> Result<T, String>,
    output: &Output,
) -> Result<T, Failure> {
    let failed = |error: String| Problem::new(Code::Unavailable, error).with_hint(LOG_HINT);
    let deadline = Instant::now() + START_TIMEOUT;
    let poll = async {
        loop {
            let reason = match check().await {
                Ok(value) => return Ok(value),
                Err(reason) => reason,
            };
            if has_failed() {
                return Err(failed(String::from("the node has failed to start")));
            }
            if Instant::now() >= deadline {
                return Err(failed(format!("the node is not ready: {reason}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = with_spinner("waiting for the node", poll, output) => result.map_err(Failure::from),
        () = interrupted() => {
            output.note("the node keeps running; run this command again to finish");
            Err(Failure::AlreadyReported(Code::TryAgain))
        }
    }
}

/// After a failure to spawn the node, systemd retries without end and never marks the unit failed.
fn has_failed() -> bool {
    let status = property("ExecMainStatus").unwrap_or_default();
    let status: u8 = status.parse().unwrap_or_default();
    SPAWN_FAILURES.contains(&status) || systemctl(&["is-failed", UNIT]).is_ok()
}

fn is_mount_point(path: &str) -> bool {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut lines = mounts.lines();
    lines.any(|line| line.split(' ').nth(1) == Some(path))
}

fn property(name: &str) -> Result<String, Problem> {
    let value = systemctl(&["show", "--property", name, "--value", UNIT])?;
    Ok(value.trim().to_owned())
}

/// Returns what the command has printed on stdout.
fn systemctl(arguments: &[&str]) -> Result<String, Problem> {
    let failed = |reason: &str| {
        let error = format!("`systemctl {}` failed: {reason}", arguments.join(" "));
        Problem::new(Code::Unavailable, error).with_hint(LOG_HINT)
    };
    let mut command = Command::new("systemctl");
    let result = command.args(arguments).stdin(Stdio::null()).output();
    let result = result.map_err(|error| failed(&error.to_string()))?;
    if !result.status.success() {
        return Err(failed(String::from_utf8_lossy(&result.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&result.stdout).into_owned())
}
