//! Reloads the MQTT listeners' certificates and revocation lists when they change on disk, or when
//! an operator asks.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use quorate_broker::{Broker, ListenerError};
use quorate_conf::Config;
use tokio::sync::{mpsc, oneshot};

type ReloadRequest = oneshot::Sender<Result<(), ListenerError>>;

#[derive(Default)]
pub(crate) struct Reloader {
    /// Set when the broker starts. Senders wait while the queue is full.
    requests: OnceLock<mpsc::Sender<ReloadRequest>>,
}

impl Reloader {
    /// Reloads the files now. Does nothing if the broker is not running.
    pub(crate) async fn reload(&self) -> Result<(), ListenerError> {
        let Some(requests) = self.requests.get() else {
            return Ok(());
        };
        let (request, result) = oneshot::channel();
        if requests.send(request).await.is_err() {
            return Ok(());
        }
        result.await.unwrap_or(Ok(()))
    }

    /// Must be called before the broker first reads the files, so that no change is missed.
    pub(super) fn watch(&self, config: &Config) -> Watcher {
        let (sender, requests) = mpsc::channel(1);
        // A process starts at most one broker, so the cell is still empty.
        let _ = self.requests.set(sender);
        let files: Vec<PathBuf> = certificate_files(config).map(Path::to_owned).collect();
        Watcher {
            mtimes: modification_times(&files),
            files,
            interval: config.cluster.timing.values().file_reload,
            requests,
        }
    }
}

pub(super) struct Watcher {
    files: Vec<PathBuf>,
    mtimes: Vec<Option<SystemTime>>,
    interval: Duration,
    requests: mpsc::Receiver<ReloadRequest>,
}

impl Watcher {
    /// Polls the files' modification times and reloads on any change. Never returns.
    pub(super) async fn run(mut self, broker: &Broker) -> Infallible {
        if self.files.is_empty() {
            // Without a receiver, requests return at once.
            drop(self);
            return std::future::pending().await;
        }
        let mut has_failed = false;
        loop {
            let request = tokio::time::timeout(self.interval, self.requests.recv()).await;
            let request = request.ok().flatten();
            let mtimes = modification_times(&self.files);
            let is_retry = request.is_none() && mtimes == self.mtimes;
            if is_retry && !has_failed {
                continue;
            }
            self.mtimes = mtimes;
            // Parsing a long revocation list must not hold up the other tasks of this thread.
            let result = tokio::task::block_in_place(|| broker.reload_certificates());
            // A reload can fail while the files are being replaced one by one, for example if the
            // key does not yet match the certificate.
            has_failed = result.is_err();
            match &result {
                Ok(()) => tracing::info!("reloaded listener certificates"),
                Err(_) if is_retry => {}
                Err(error) => {
                    tracing::warn!(%error, "certificate reload failed; keeping the old ones");
                }
            }
            if let Some(request) = request {
                // The caller may have gone.
                let _ = request.send(result);
            }
        }
    }
}

fn certificate_files(config: &Config) -> impl Iterator<Item = &Path> {
    let listeners = config.listeners.enabled.iter();
    listeners
        .filter_map(|listener| listener.tls.as_ref())
        .flat_map(|tls| {
            let cert_and_key = [tls.cert.as_path(), tls.key.as_path()];
            let for_clients = tls.verifying_ca().into_iter().chain(tls.crl.as_deref());
            cert_and_key.into_iter().chain(for_clients)
        })
}

/// Returns each file's modification time, or `None` for a file that is currently missing.
fn modification_times(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    let modified = |file: &PathBuf| std::fs::metadata(file).ok()?.modified().ok();
    files.iter().map(modified).collect()
}
