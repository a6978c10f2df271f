//! Reloads the MQTT listeners' certificates when they change on disk.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_broker::Broker;
use quorate_conf::Config;

/// Polls the files' modification times and reloads on any change. Only new connections are
/// affected. Never returns.
pub(super) async fn watch(config: &Config, broker: &Broker) -> Infallible {
    let certificates: Vec<PathBuf> = certificate_files(config).map(Path::to_owned).collect();
    if certificates.is_empty() {
        return std::future::pending().await;
    }
    let mut previous_mtimes = modification_times(&certificates);
    loop {
        tokio::time::sleep(config.cluster.timing.values().file_reload).await;
        let mtimes = modification_times(&certificates);
        if mtimes != previous_mtimes {
            reload_certificates(broker);
        }
        previous_mtimes = mtimes;
    }
}

fn reload_certificates(broker: &Broker) {
    match broker.reload_certificates() {
        Ok(()) => tracing::info!("reloaded listener certificates"),
        // A reload can fail while the files are being replaced one by one, for example if the key
        // does not yet match the certificate. The next file to change triggers another attempt.
        Err(error) => tracing::warn!(%error, "certificate reload failed; keeping the old ones"),
    }
}

fn certificate_files(config: &Config) -> impl Iterator<Item = &Path> {
    let listeners = config.listeners.enabled.iter();
    listeners
        .filter_map(|listener| listener.tls.as_ref())
        .flat_map(|tls| {
            let cert_and_key = [tls.cert.as_path(), tls.key.as_path()];
            cert_and_key.into_iter().chain(tls.verifying_ca())
        })
}

/// Returns each file's modification time, or `None` for a file that is currently missing.
fn modification_times(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    let modified = |file: &PathBuf| std::fs::metadata(file).ok()?.modified().ok();
    files.iter().map(modified).collect()
}
