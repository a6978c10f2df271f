//! Reloads the certificates, revocation lists and keys of listeners and authenticators when they
//! change on disk, or when an operator asks. Also retries those that have failed to start.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_broker::{Configurator, StartError};
use tokio::sync::{mpsc, oneshot};

use crate::live_config::LiveConfig;

type ReloadRequest = oneshot::Sender<Result<(), StartError>>;

#[derive(Default)]
pub(crate) struct Reloader {
    /// Set when the broker starts. Senders wait while the queue is full.
    requests: Mutex<Option<mpsc::Sender<ReloadRequest>>>,
    /// The error of the latest reload, if it failed.
    failure: Mutex<Option<String>>,
}

impl Reloader {
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Reloads the files now. Does nothing if the broker is not running.
    pub(crate) async fn reload(&self) -> Result<(), StartError> {
        let requests = self.requests.lock().clone();
        let Some(requests) = requests else {
            return Ok(());
        };
        let (request, result) = oneshot::channel();
        if requests.send(request).await.is_err() {
            return Ok(());
        }
        result.await.unwrap_or(Ok(()))
    }

    /// Must be called before the broker first reads the files, so that no change is missed.
    pub(super) fn watch(self: &Arc<Self>, live_config: &Arc<LiveConfig>) -> Watcher {
        let (sender, requests) = mpsc::channel(1);
        *self.requests.lock() = Some(sender);
        *self.failure.lock() = None;
        let loaded = live_config.get();
        let config = &loaded.config;
        Watcher {
            reloader: Arc::clone(self),
            versions: versions(&config.credential_files()),
            live_config: Arc::clone(live_config),
            interval: config.cluster.timeouts().file_reload,
            requests,
        }
    }
}

pub(super) struct Watcher {
    reloader: Arc<Reloader>,
    live_config: Arc<LiveConfig>,
    versions: Vec<Option<FileVersion>>,
    interval: Duration,
    requests: mpsc::Receiver<ReloadRequest>,
}

impl Watcher {
    /// Polls the files and reloads on any change. Never returns.
    pub(super) async fn run(mut self, broker: &Configurator) -> ! {
        loop {
            let request = tokio::time::timeout(self.interval, self.requests.recv()).await;
            let request = request.ok().flatten();
            if self.live_config.has_failures() {
                tokio::task::block_in_place(|| self.live_config.retry());
            }
            let versions = versions(&self.live_config.get().config.credential_files());
            let is_retry = request.is_none() && versions == self.versions;
            if is_retry && self.reloader.failure().is_none() {
                continue;
            }
            self.versions = versions;
            // Parsing a long revocation list must not hold up the other tasks of this thread.
            let result = tokio::task::block_in_place(|| {
                if is_retry {
                    broker.reload_stale_files()
                } else {
                    broker.reload_files()
                }
            });
            // A reload can fail while the files are being replaced one by one, for example if the
            // key does not yet match the certificate.
            *self.reloader.failure.lock() = result.as_ref().err().map(ToString::to_string);
            match &result {
                Ok(()) => tracing::info!("reloaded listener certificates and keys"),
                Err(_) if is_retry => {}
                Err(error) => {
                    tracing::warn!(%error, "reload failed; keeping the old certificates or keys");
                }
            }
            if let Some(request) = request {
                // The caller may have gone.
                let _ = request.send(result);
            }
        }
    }
}

/// The modification time alone would not do, because some deployment tools give it a fixed value.
#[derive(Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    len: u64,
    modified: SystemTime,
    /// The time of the inode's last change, in seconds. A tool cannot set it.
    changed_s: i64,
}

/// Returns each file's version, or `None` for a file that is currently missing.
fn versions(files: &[&Path]) -> Vec<Option<FileVersion>> {
    let version = |file: &&Path| {
        let metadata = std::fs::metadata(file).ok()?;
        Some(FileVersion {
            inode: metadata.ino(),
            len: metadata.len(),
            modified: metadata.modified().ok()?,
            changed_s: metadata.ctime(),
        })
    };
    files.iter().map(version).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn replacement_with_the_same_size_and_modification_time_is_a_new_version() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("clients.crl");
        let files = [path.as_path()];
        let deploy = || {
            let staged = dir.path().join("staged");
            let file = File::create(&staged).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            fs::rename(staged, &path).unwrap();
            versions(&files)
        };
        let first = deploy();
        assert_eq!(versions(&files), first);
        assert_ne!(deploy(), first);
    }
}
