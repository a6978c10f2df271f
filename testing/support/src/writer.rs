//! A background write load for fault tests, and a ledger of the writes that the cluster
//! acknowledged.
//!
//! A write creates or revokes a join token, the credential that admits a new node. Tokens suit this
//! purpose because they are committed through Raft and can be listed afterwards. A failed write may
//! or may not have been applied, so it is not checked.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_admin::AdminClient;
use quorate_admin::api::{CreateTokenRequest, TokenRole};

use crate::node::Node;
use crate::wait::{block_on_timeout, wait_until};

/// Writes need a timeout because a paused node accepts a request but never responds.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const WRITE_INTERVAL: Duration = Duration::from_millis(150);
/// At this many live tokens, the writer revokes a token instead of creating one, to stay below the
/// cluster's limit of 1000.
const MAX_LIVE_TOKENS: usize = 700;
const DAY_S: u64 = 24 * 3_600;

/// The nodes to write to, in round-robin order. Clones share the same list.
#[derive(Clone, Default)]
pub struct Targets(Arc<Mutex<Vec<AdminClient>>>);

impl Targets {
    pub fn set(&self, clients: Vec<AdminClient>) {
        *self.0.lock().unwrap() = clients;
    }

    fn pick(&self, attempt: usize) -> AdminClient {
        let clients = self.0.lock().unwrap();
        clients[attempt % clients.len()].clone()
    }
}

/// Performs writes and records those that were acknowledged. Clones share the same record.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<AckedWrites>>);

#[derive(Default)]
struct AckedWrites {
    /// IDs of tokens that must exist: their creation was acknowledged and no revocation was
    /// attempted.
    created: BTreeSet<String>,
    /// IDs of tokens that must not exist: their revocation was acknowledged.
    revoked: BTreeSet<String>,
    write_count: usize,
}

impl Ledger {
    fn create_token(&self, client: &AdminClient) {
        let request = CreateTokenRequest {
            // The role does not matter: the token is never used.
            role: TokenRole::Replicant,
            ttl_s: DAY_S,
        };
        let Ok(Ok(token)) = block_on_timeout(WRITE_TIMEOUT, client.create_token(request)) else {
            return;
        };
        let mut acked = self.0.lock().unwrap();
        acked.write_count += 1;
        assert!(acked.created.insert(token.id), "duplicate token ID");
    }

    fn revoke_token(&self, client: &AdminClient) {
        // Stop tracking the token first: if the request fails, it may or may not be revoked.
        let id = self.0.lock().unwrap().created.pop_first();
        let id = id.expect("no token to revoke");
        if let Ok(Ok(())) = block_on_timeout(WRITE_TIMEOUT, client.revoke_token(&id)) {
            let mut acked = self.0.lock().unwrap();
            acked.write_count += 1;
            acked.revoked.insert(id);
        }
    }

    fn live_token_count(&self) -> usize {
        self.0.lock().unwrap().created.len()
    }

    pub fn write_count(&self) -> usize {
        self.0.lock().unwrap().write_count
    }

    /// Asserts that `node` eventually reflects every write that was acknowledged before this call.
    #[track_caller]
    pub fn verify(&self, node: &Node) {
        let (created, revoked) = {
            let acked = self.0.lock().unwrap();
            (acked.created.clone(), acked.revoked.clone())
        };
        wait_until(
            &format!("{} has all acknowledged writes", node.name),
            || {
                let listed: BTreeSet<String> = node.token_ids()?.into_iter().collect();
                // The writer may have started revoking some tokens since the copy above.
                let is_being_revoked = |id: &&String| !self.0.lock().unwrap().created.contains(*id);
                let lost: Vec<_> = created
                    .difference(&listed)
                    .filter(|id| !is_being_revoked(id))
                    .collect();
                let resurrected: Vec<_> = revoked.intersection(&listed).collect();
                if lost.is_empty() && resurrected.is_empty() {
                    return Ok(());
                }
                Err(format!(
                    "lost tokens: {lost:?}, resurrected tokens: {resurrected:?}"
                ))
            },
        );
    }
}

/// Writes from a background thread until it is stopped or dropped.
pub struct Writer {
    pub ledger: Ledger,
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub fn start(targets: Targets) -> Self {
        let ledger = Ledger::default();
        let should_stop = Arc::new(AtomicBool::new(false));
        let thread = std::thread::spawn({
            let ledger = ledger.clone();
            let should_stop = Arc::clone(&should_stop);
            move || {
                let mut attempt = 0;
                while !should_stop.load(Ordering::Relaxed) {
                    let client = targets.pick(attempt);
                    attempt += 1;
                    if ledger.live_token_count() < MAX_LIVE_TOKENS {
                        ledger.create_token(&client);
                    } else {
                        ledger.revoke_token(&client);
                    }
                    std::thread::sleep(WRITE_INTERVAL);
                }
            }
        });
        Self {
            ledger,
            should_stop,
            thread: Some(thread),
        }
    }

    pub fn stop(mut self) -> Ledger {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
        self.ledger.clone()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, its message has already been printed.
            let _ = thread.join();
        }
    }
}
