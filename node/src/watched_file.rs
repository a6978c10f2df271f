//! Applies the files in a core's configuration that declare a part of the cluster's state.
//!
//! A core applies its file whenever it has changed, also while the core was down, but never because
//! the cluster's state has. Cores with different files therefore do not fight: the last change wins.
//! A restart alone applies nothing, because an outdated file would undo later changes. A core
//! whose access file has been superseded raises an alarm instead.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::api::{Code, MAX_ACCESS_TEXT_BYTES, Problem, decode_access_text};
use quorate_conf::Config;
use quorate_model::ids::{ClusterId, Revision};
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::{LocalNode, Occasion, blocking};

/// How long new content must stay the same to count as completely written. A file that ends early
/// can be valid, and would remove the users, rules or settings that it lacks.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// For how many polls another core's file may be in force without an alarm. A change reaches the
/// cores at different times: Kubernetes takes over a minute to update a mounted Secret.
const ROLLOUT_POLLS: u32 = 18;
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Identifies a file in the cluster's state. Computing it hashes all its passwords.
pub(crate) type Digest = [u8; 32];

/// The validated content of such a file.
pub(crate) trait WatchedFile: Sized + Send + 'static {
    /// What the log calls the file.
    const NAME: &str;
    /// The configuration key of its path.
    const KEY: &str;
    /// What it declares.
    const CONTENT: &str;
    /// What to do if it is invalid.
    const HINT: &str;
    /// The file in the data directory that identifies the content applied last.
    const RECORD: &str;

    /// The content in the form in which it is applied to one cluster.
    type Prepared: Send + Sync;

    fn path(config: &Config) -> Option<&Path>;

    fn parse(text: &str) -> Result<Self, Problem>;

    /// Identifies the file that the cluster applied last, if its state records that. Only such
    /// files are applied with [`Occasion::Comparison`].
    fn digest_in_force(_: &LocalNode) -> Option<Digest> {
        None
    }

    /// Does the costly work that does not depend on the cluster's state. A retry reuses the result.
    fn prepare(
        self,
        cluster: ClusterId,
    ) -> impl Future<Output = Result<Self::Prepared, Problem>> + Send;

    /// Must be idempotent, because it is repeated after a failure. Returns the file's digest, if the
    /// cluster's state records that.
    fn apply(
        file: &Self::Prepared,
        node: &LocalNode,
        occasion: Occasion,
    ) -> impl Future<Output = Result<Option<Digest>, Problem>> + Send;
}

/// Refuses to start a core whose first file is invalid. One that has applied a file before starts
/// with any, and [`watch`] raises the alarm: all cores get the same mistake, and would otherwise
/// exit one after the other as they restart.
pub(crate) fn check<F: WatchedFile>(config: &Config) -> Result<(), Problem> {
    let Some(path) = configured_path::<F>(config) else {
        return Ok(());
    };
    if Record::of::<F>(config).fingerprint().is_some() {
        return Ok(());
    }
    parse::<F>(path, &read::<F>(path)?).map(drop)
}

/// Refuses an invalid or empty file, and returns its content if this node is to read one.
pub(crate) fn check_strictly<F: WatchedFile>(config: &Config) -> Result<Option<F>, Problem> {
    match configured_path::<F>(config) {
        Some(path) => parse_nonempty::<F>(path, &read::<F>(path)?).map(Some),
        None => Ok(None),
    }
}

/// Makes starting nodes wait for this core's file, if it has one. Must precede its admin API.
pub(crate) fn register<F: WatchedFile>(node: &LocalNode) {
    if configured_path::<F>(&node.config).is_some() {
        node.files.set_unexamined(F::NAME);
    }
}

fn set_examined<F: WatchedFile>(node: &LocalNode, cluster: ClusterId) {
    let mut revision = Revision::default();
    node.cluster.view(|view| revision = view.revision());
    node.files.set_examined(F::NAME, cluster, revision);
}

/// Polls the file and applies its changes. Returns only if this node reads no such file.
pub(crate) async fn watch<F: WatchedFile>(node: Arc<LocalNode>) {
    let Some(path) = configured_path::<F>(&node.config) else {
        return;
    };
    let interval = node.config.cluster.timeouts().file_reload;
    // The content is compared, because a modification time can survive a swap of symbolic links.
    // The cluster is too, because a core that joins another one starts with that cluster's state.
    let mut handled = None;
    let record = Record::of::<F>(&node.config);
    let mut applied_before_start = record.fingerprint();
    let mut retry_delay = MIN_RETRY_DELAY;
    // The file that has just failed to apply, with its fingerprint. It may be refused for days.
    let mut failed: Option<(Vec<u8>, F::Prepared)> = None;
    let mut last_cluster = None;
    // What this core saw when it joined, until it has applied a file in that cluster.
    let mut seen_at_join = None;
    // The digest that was in force when the file was last applied or compared.
    let mut compared = None;
    let mut last_in_force = None;
    let mut in_force_since = Instant::now();
    loop {
        let cluster = wait_for_cluster(&node).await;
        let seen = (cluster, read_in_background::<F>(path).await);
        let has_entered = last_cluster.replace(cluster) != Some(cluster);
        if has_entered && !record.is_from(cluster) && has_other_cores(&node) {
            seen_at_join = Some(seen.clone());
        }
        if handled.as_ref() == Some(&seen) {
            let in_force = F::digest_in_force(&node);
            if in_force != last_in_force {
                last_in_force = in_force;
                in_force_since = Instant::now();
            }
            let is_rolled_out = in_force_since.elapsed() >= interval * ROLLOUT_POLLS;
            // An alarm ends without that delay.
            let may_compare = is_rolled_out || node.files.is_refused(F::NAME);
            let is_due = may_compare && in_force.is_some() && in_force != compared;
            if is_due && compare::<F>(&node, cluster, path, seen.1, &record).await {
                compared = in_force;
            }
            sleep(interval).await;
            continue;
        }
        let fingerprint = fingerprint(cluster, seen.1.as_deref().unwrap_or_default());
        if seen.1.is_ok() && applied_before_start.as_ref() == Some(&fingerprint) {
            tracing::info!("{} has not changed since this core applied it", F::NAME);
            set_examined::<F>(&node, cluster);
            applied_before_start = None;
            compared = record.digest_of(&fingerprint);
            handled = Some(seen);
            continue;
        }
        sleep(SETTLE_TIME.min(interval)).await;
        if read_in_background::<F>(path).await != seen.1 {
            continue;
        }
        applied_before_start = None;
        let occasion = if seen_at_join.as_ref() == Some(&seen) {
            Occasion::Join
        } else {
            Occasion::Change
        };
        let unchanged = failed.take().filter(|(of, _)| *of == fingerprint);
        let prepared = match unchanged {
            Some((_, file)) => Ok(file),
            None => prepare::<F>(path, seen.1.clone(), cluster).await,
        };
        match prepared {
            Ok(file) => {
                let had_quorum = node.has_quorum().await;
                compared = match F::apply(&file, &node, occasion).await {
                    Ok(digest) => digest,
                    Err(error) => {
                        tracing::warn!(%error, "cannot apply the {}; will retry", F::NAME);
                        // An outage has its own alarms.
                        if !is_outage(&error) {
                            node.files.set_refused(F::NAME, &error);
                            set_examined::<F>(&node, cluster);
                        }
                        // A part may have been applied, so a return to the old content is a change.
                        handled = None;
                        failed = Some((fingerprint, file));
                        if had_quorum {
                            sleep(retry_delay).await;
                        } else {
                            // The listeners of a starting node wait only briefly for the next attempt.
                            let _ = timeout(retry_delay, wait_for_quorum(&node)).await;
                        }
                        retry_delay = MAX_RETRY_DELAY.min(retry_delay * 2);
                        continue;
                    }
                };
                node.files.set_applied(F::NAME);
                record.note_digest(&fingerprint, compared);
                seen_at_join = None;
                if let Err(error) = record.write(cluster, &fingerprint) {
                    tracing::warn!(%error, "the {} will be applied again after a restart", F::NAME);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "{} is invalid; keeping the old {}", F::NAME, F::CONTENT);
                node.files.set_refused(F::NAME, &error);
            }
        }
        set_examined::<F>(&node, cluster);
        handled = Some(seen);
        retry_delay = MIN_RETRY_DELAY;
    }
}

/// Raises an alarm if `content` is not in force, and ends it otherwise. Returns false if an outage
/// leaves that open.
async fn compare<F: WatchedFile>(
    node: &LocalNode,
    cluster: ClusterId,
    path: &Path,
    content: Result<String, Problem>,
    record: &Record,
) -> bool {
    // Saves hashing the passwords at every poll of an outage.
    if !node.has_quorum().await {
        return false;
    }
    tracing::info!("comparing this core's {} with the one in force", F::NAME);
    let fingerprint = fingerprint(cluster, content.as_deref().unwrap_or_default());
    let result = match prepare::<F>(path, content, cluster).await {
        Ok(file) => F::apply(&file, node, Occasion::Comparison).await,
        Err(error) => Err(error),
    };
    match result {
        Ok(digest) => {
            node.files.set_applied(F::NAME);
            record.note_digest(&fingerprint, digest);
        }
        Err(error) if is_outage(&error) => return false,
        Err(error) => {
            tracing::warn!(%error, "this core's {} is not in force", F::NAME);
            node.files.set_refused(F::NAME, &error);
        }
    }
    true
}

const fn is_outage(error: &Problem) -> bool {
    matches!(
        error.code,
        Code::TryAgain | Code::Unavailable | Code::NoQuorum
    )
}

async fn wait_for_quorum(node: &LocalNode) {
    while !node.has_quorum().await {
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
}

/// Notes each cluster that this core is in without such a file. One that it gets later is then an
/// operator's change, which it has not brought along.
pub(crate) async fn record_absence<F: WatchedFile>(node: Arc<LocalNode>) {
    if !node.config.node.roles.is_core() || F::path(&node.config).is_some() {
        return;
    }
    let record = Record::of::<F>(&node.config);
    let mut recorded = None;
    loop {
        let cluster = wait_for_cluster(&node).await;
        if recorded != Some(cluster) && record.write_cluster(cluster).is_ok() {
            recorded = Some(cluster);
        }
        sleep(node.config.cluster.timeouts().file_reload).await;
    }
}

/// The files that say what this core applied last, and in which cluster.
struct Record(PathBuf);

impl Record {
    fn of<F: WatchedFile>(config: &Config) -> Self {
        Self(config.node.data_dir.join(F::RECORD))
    }

    fn fingerprint(&self) -> Option<Vec<u8>> {
        fs::read(&self.0).ok()
    }

    fn is_from(&self, cluster: ClusterId) -> bool {
        match fs::read_to_string(self.cluster_path()) {
            Ok(recorded) => recorded == cluster.to_string(),
            // Release 0.3 wrote only the fingerprint.
            Err(_) => self.0.exists(),
        }
    }

    fn write(&self, cluster: ClusterId, fingerprint: &[u8]) -> io::Result<()> {
        self.write_cluster(cluster)?;
        fs::write(&self.0, fingerprint)
    }

    fn write_cluster(&self, cluster: ClusterId) -> io::Result<()> {
        fs::write(self.cluster_path(), cluster.to_string())
    }

    /// The digest of the file with this fingerprint, if that was the last one to be noted.
    fn digest_of(&self, fingerprint: &[u8]) -> Option<Digest> {
        let noted = fs::read(self.digest_path()).ok()?;
        noted.strip_prefix(fingerprint)?.try_into().ok()
    }

    /// Saves computing the digest after a restart, while clients reconnect and need the CPU.
    fn note_digest(&self, fingerprint: &[u8], digest: Option<Digest>) {
        if let Some(digest) = digest
            && let Err(error) = fs::write(self.digest_path(), [fingerprint, &digest].concat())
        {
            tracing::warn!(%error, "cannot note a file's digest; a restart will compute it again");
        }
    }

    fn digest_path(&self) -> PathBuf {
        self.0.with_extension("digest")
    }

    fn cluster_path(&self) -> PathBuf {
        self.0.with_extension("cluster")
    }
}

fn fingerprint(cluster: ClusterId, content: &str) -> Vec<u8> {
    let text = format!("{cluster} {content}");
    digest(&SHA256, text.as_bytes()).as_ref().to_vec()
}

fn configured_path<F: WatchedFile>(config: &Config) -> Option<&Path> {
    let path = F::path(config);
    path.filter(|_| config.node.roles.is_core())
}

/// A core that is still catching up is not yet among the members.
fn has_other_cores(node: &LocalNode) -> bool {
    let mut is_found = false;
    node.cluster.view(|view| {
        let mut cores = view.members().filter(|member| member.roles.is_core());
        is_found = cores.any(|core| Some(core.id) != view.local_node());
    });
    is_found
}

fn cluster_id(node: &LocalNode) -> Option<ClusterId> {
    let mut id = None;
    node.cluster
        .view(|view| id = view.cluster().map(|cluster| cluster.id));
    id
}

async fn wait_for_cluster(node: &LocalNode) -> ClusterId {
    loop {
        if let Some(id) = cluster_id(node) {
            return id;
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
}

pub(crate) async fn load<F: WatchedFile>(path: &Path) -> Result<F, Problem> {
    let content = read_in_background::<F>(path).await;
    parse_in_background::<F>(path, content).await
}

async fn prepare<F: WatchedFile>(
    path: &Path,
    content: Result<String, Problem>,
    cluster: ClusterId,
) -> Result<F::Prepared, Problem> {
    let file = parse_in_background::<F>(path, content).await?;
    file.prepare(cluster).await
}

async fn read_in_background<F: WatchedFile>(path: &Path) -> Result<String, Problem> {
    let path = path.to_owned();
    blocking(move || read::<F>(&path)).await
}

async fn parse_in_background<F: WatchedFile>(
    path: &Path,
    content: Result<String, Problem>,
) -> Result<F, Problem> {
    let path = path.to_owned();
    let text = content?;
    blocking(move || parse_nonempty::<F>(&path, &text)).await
}

fn parse_nonempty<F: WatchedFile>(path: &Path, text: &str) -> Result<F, Problem> {
    // A shell redirection leaves an empty file until its command writes, or for good if that fails.
    if text.is_empty() {
        let error = "the file is empty; to declare nothing, leave a comment in it";
        return Err(invalid::<F>(path, error));
    }
    parse::<F>(path, text)
}

fn read<F: WatchedFile>(path: &Path) -> Result<String, Problem> {
    let bytes = File::open(path).and_then(read_bounded).map_err(|error| {
        let hint = format!("set {} to a file that this user can read", F::KEY);
        invalid::<F>(path, error).with_hint(hint)
    })?;
    decode_access_text(bytes).map_err(|problem| invalid::<F>(path, problem))
}

/// Stops one byte past the size limit, which `decode_access_text` then reports.
pub(crate) fn read_bounded(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = MAX_ACCESS_TEXT_BYTES as u64 + 1;
    input.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse<F: WatchedFile>(path: &Path, text: &str) -> Result<F, Problem> {
    F::parse(text).map_err(|error| invalid::<F>(path, error))
}

pub(crate) fn invalid<F: WatchedFile>(path: &Path, error: impl Display) -> Problem {
    let error = format!("{} {}: {error}", F::KEY, path.display());
    Problem::new(Code::Configuration, error).with_hint(F::HINT)
}
