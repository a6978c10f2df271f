//! Applies the access file (`auth.file`), which declares users and ACL rules.
//!
//! A core applies its file whenever it has changed, also while the core was down, but never because
//! the cluster's state has. Cores with different files therefore do not fight: the last change wins.
//! A restart alone applies nothing, because an outdated file would remove users and their sessions.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::api::{Code, MAX_ACCESS_TEXT_BYTES, Problem, decode_access_text};
use quorate_auth::import::{AccessFile, access_file};
use quorate_conf::Config;
use quorate_model::ids::ClusterId;
use ring::digest::{SHA256, digest};
use tokio::time::sleep;

use crate::admin::{LocalNode, apply_access_file, blocking};
use crate::data_dir::APPLIED_ACCESS_FILE;

/// How long new content must stay the same to count as completely written. A file that ends early
/// can be valid, and would remove the users and rules that it lacks.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Validates the access file, if this node is to read one.
pub(crate) fn check(config: &Config) -> Result<(), Problem> {
    match configured_path(config) {
        Some(path) => parse(path, &read(path)?).map(drop),
        None => Ok(()),
    }
}

/// Polls the access file and applies its changes. Returns only if this node reads no such file.
pub(crate) async fn watch(node: Arc<LocalNode>) {
    let Some(path) = configured_path(&node.config) else {
        return;
    };
    let interval = node.config.cluster.timeouts().file_reload;
    // The content is compared, because a modification time can survive a swap of symbolic links.
    // The cluster is too, because a core that joins another one starts with that cluster's policy.
    let mut handled = None;
    let record = node.config.node.data_dir.join(APPLIED_ACCESS_FILE);
    let mut applied_before_start = fs::read(&record).ok();
    let mut retry_delay = MIN_RETRY_DELAY;
    loop {
        let cluster = wait_for_cluster(&node).await;
        let seen = (cluster, read_in_background(path).await);
        if handled.as_ref() == Some(&seen) {
            sleep(interval).await;
            continue;
        }
        sleep(SETTLE_TIME.min(interval)).await;
        if read_in_background(path).await != seen.1 {
            continue;
        }
        let fingerprint = fingerprint(cluster, seen.1.as_deref().unwrap_or_default());
        if applied_before_start.take().as_ref() == Some(&fingerprint) {
            tracing::info!("access file has not changed since this core applied it");
            handled = Some(seen);
            continue;
        }
        match parse_in_background(path, seen.1.clone()).await {
            Ok(file) => {
                if let Err(error) = apply(&node, cluster, file).await {
                    tracing::warn!(%error, "cannot apply the access file; will retry");
                    sleep(retry_delay).await;
                    retry_delay = MAX_RETRY_DELAY.min(retry_delay * 2);
                    continue;
                }
                if let Err(error) = fs::write(&record, fingerprint) {
                    tracing::warn!(%error, "the access file will be applied again after a restart");
                }
            }
            Err(error) => {
                tracing::warn!(%error, "access file is invalid; keeping the old users and rules");
            }
        }
        handled = Some(seen);
        retry_delay = MIN_RETRY_DELAY;
    }
}

async fn apply(node: &LocalNode, cluster: ClusterId, file: AccessFile) -> Result<(), Problem> {
    let users = file.users.len();
    let rules = file.rules.len();
    if apply_access_file(node, cluster, file).await? {
        tracing::info!(users, rules, "applied the access file");
    } else {
        tracing::info!(users, rules, "access file is already in effect");
    }
    Ok(())
}

fn fingerprint(cluster: ClusterId, content: &str) -> Vec<u8> {
    let text = format!("{cluster} {content}");
    digest(&SHA256, text.as_bytes()).as_ref().to_vec()
}

fn configured_path(config: &Config) -> Option<&Path> {
    let path = config.auth.file.as_deref();
    path.filter(|_| config.node.roles.is_core())
}

async fn wait_for_cluster(node: &LocalNode) -> ClusterId {
    loop {
        let mut id = None;
        node.cluster
            .view(|view| id = view.cluster().map(|cluster| cluster.id));
        if let Some(id) = id {
            return id;
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
}

async fn read_in_background(path: &Path) -> Result<String, Problem> {
    let path = path.to_owned();
    blocking(move || read(&path)).await
}

async fn parse_in_background(
    path: &Path,
    content: Result<String, Problem>,
) -> Result<AccessFile, Problem> {
    let path = path.to_owned();
    let text = content?;
    // A shell redirection leaves an empty file until its command writes, or for good if that fails.
    if text.is_empty() {
        let error = "the file is empty; to declare no users and no rules, leave a comment in it";
        return Err(invalid(&path, error));
    }
    blocking(move || parse(&path, &text)).await
}

fn read(path: &Path) -> Result<String, Problem> {
    let bytes = File::open(path).and_then(read_bounded).map_err(|error| {
        invalid(path, error).with_hint("set auth.file to a file that this user can read")
    })?;
    decode_access_text(bytes).map_err(|problem| invalid(path, problem))
}

/// Stops one byte past the size limit, which `decode_access_text` then reports.
pub(crate) fn read_bounded(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = MAX_ACCESS_TEXT_BYTES as u64 + 1;
    input.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse(path: &Path, text: &str) -> Result<AccessFile, Problem> {
    access_file(text).map_err(|error| invalid(path, error))
}

fn invalid(path: &Path, error: impl Display) -> Problem {
    let error = format!("auth.file {}: {error}", path.display());
    Problem::new(Code::Configuration, error)
        .with_hint("correct the file; see docs/guides/authorization.md")
}
