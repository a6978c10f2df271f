//! Runs the slow steps of logins: hashes and signatures on a pool with one thread per CPU, and
//! HTTP requests on a thread of their own.

use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_model::access::{Method, Principal};
use quorate_model::stable_hash::stable_hash;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::backend::{Answer, Backend};
use crate::chain::{Check, Plan};
use crate::error::Refusal;
use crate::jwt::{Jwt, TokenError};
use crate::login::{Login, Verdict, wall_clock};
use crate::password;
use crate::queue::Queue;
use crate::scheduler::{ActiveJob, Entry, Outcome};

/// The pause after each fetch of the key set, however many tokens name unknown keys.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
const FETCH_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Makes the pool yield to the threads that serve connected clients, without starving it.
const POOL_NICENESS: i32 = 2;
/// While more logins wait, a thread collects verdicts for this long before it reports them. Their
/// claims then share one Raft entry, which costs more than a cheap hash.
const BATCH_TIME: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub struct Stats {
    /// Logins that await their verdict.
    pub pending: AtomicUsize,
    /// Failed requests to the HTTP backend.
    pub http_errors: AtomicU64,
    /// Failed fetches of the key set.
    pub jwks_errors: AtomicU64,
}

/// Represents a pending login. Dropping it cancels the checks that have not yet started.
#[derive(Debug)]
pub struct Ticket {
    stats: Arc<Stats>,
    _is_wanted: Arc<()>,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.stats.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) type Reply = Box<dyn FnOnce(Verdict) + Send>;

struct Job {
    login: Login,
    check: Check,
    /// Set once the job has waited for a fetch of the key set: the result if its key is still
    /// unknown.
    if_key_unknown: Option<Refusal>,
    is_wanted: Weak<()>,
    reply: Reply,
}

pub(crate) struct Workers {
    /// A job uses the verifier and the backend that are in force when its turn comes.
    jwt: Mutex<Option<Arc<Jwt>>>,
    backend: Mutex<Option<Arc<Backend>>>,
    jwt_changed: Notify,
    pub(crate) stats: Arc<Stats>,
    for_pool: Queue<Box<Job>>,
    for_backend: Queue<Box<Job>>,
    for_keys: Queue<Box<Job>>,
    /// Set by the first job for the pool. False if no thread could be started.
    has_pool: OnceLock<bool>,
    has_network_thread: Mutex<bool>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    stop: Notify,
    last_warning: Mutex<Option<Instant>>,
}

impl Workers {
    /// Starts no thread.
    pub(crate) fn new() -> Self {
        Self {
            jwt: Mutex::default(),
            backend: Mutex::default(),
            jwt_changed: Notify::new(),
            stats: Arc::default(),
            for_pool: Queue::new(),
            for_backend: Queue::new(),
            for_keys: Queue::new(),
            has_pool: OnceLock::new(),
            has_network_thread: Mutex::new(false),
            threads: Mutex::default(),
            stop: Notify::new(),
            last_warning: Mutex::default(),
        }
    }

    pub(crate) fn jwt(&self) -> Option<Arc<Jwt>> {
        self.jwt.lock().clone()
    }

    fn backend(&self) -> Option<Arc<Backend>> {
        self.backend.lock().clone()
    }

    pub(crate) fn set_jwt(self: &Arc<Self>, mut jwt: Option<Jwt>) -> io::Result<()> {
        if let Some(jwt) = &mut jwt
            && jwt.refresh_interval().is_some()
        {
            self.start_network()?;
            if let Some(previous) = self.jwt() {
                jwt.inherit_key_set(&previous);
            }
        }
        *self.jwt.lock() = jwt.map(Arc::new);
        self.jwt_changed.notify_waiters();
        Ok(())
    }

    pub(crate) fn set_backend(self: &Arc<Self>, backend: Option<Backend>) -> io::Result<()> {
        if backend.is_some() {
            self.start_network()?;
        }
        *self.backend.lock() = backend.map(Arc::new);
        Ok(())
    }

    pub(crate) fn submit(self: &Arc<Self>, login: Login, plan: Plan, reply: Reply) -> Ticket {
        let is_wanted = Arc::new(());
        let job = Box::new(Job {
            login,
            check: plan.check,
            if_key_unknown: None,
            is_wanted: Arc::downgrade(&is_wanted),
            reply,
        });
        self.stats.pending.fetch_add(1, Ordering::Relaxed);
        if !plan.asks_backend {
            self.start_check(job);
        } else if self.backend().is_some() {
            enqueue(&self.for_backend, job);
        } else {
            (job.reply)(Err(Refusal::Unavailable));
        }
        Ticket {
            stats: Arc::clone(&self.stats),
            _is_wanted: is_wanted,
        }
    }

    /// False if a thread has exited, which before `close` means that it panicked.
    pub(crate) fn is_running(&self) -> bool {
        !self.threads.lock().iter().any(JoinHandle::is_finished)
    }

    /// Drops the waiting jobs, and waits for the hashes in progress.
    pub(crate) fn close(&self) {
        for queue in [&self.for_pool, &self.for_backend, &self.for_keys] {
            queue.close();
        }
        self.stop.notify_one();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // A panic has already been reported, by its hook and by `is_running`.
            let _ = thread.join();
        }
    }

    fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let thread = thread::Builder::new().name(name.to_owned()).spawn(run)?;
        self.threads.lock().push(thread);
        Ok(())
    }

    // Password and token checks, which run on the thread pool.

    fn start_check(self: &Arc<Self>, job: Box<Job>) {
        if let Check::Done(verdict) = job.check {
            return (job.reply)(verdict);
        }
        if *self.has_pool.get_or_init(|| self.start_pool()) {
            enqueue(&self.for_pool, job);
        } else {
            (job.reply)(Err(Refusal::Busy));
        }
    }

    fn start_pool(self: &Arc<Self>) -> bool {
        let cpus = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        for started in 0..cpus {
            let workers = Arc::clone(self);
            if let Err(error) = self.spawn("auth-pool", move || workers.run_checks()) {
                tracing::error!(%error, started, "cannot start a thread to check passwords");
                return started > 0;
            }
        }
        true
    }

    fn run_checks(&self) {
        // On other systems, this would affect the whole process.
        if cfg!(target_os = "linux") {
            let _ = rustix::process::nice(POOL_NICENESS);
        }
        let mut verdicts = Vec::<(Reply, Verdict)>::new();
        let mut batch_time = Duration::ZERO;
        loop {
            let next = (batch_time < BATCH_TIME).then(|| self.for_pool.try_pop());
            let next = next.flatten().or_else(|| {
                batch_time = Duration::ZERO;
                verdicts
                    .drain(..)
                    .for_each(|(reply, verdict)| reply(verdict));
                self.for_pool.pop_blocking()
            });
            let Some((active, job)) = next else {
                return;
            };
            if job.is_cancelled() {
                continue;
            }
            let started = Instant::now();
            let verdict = self.check(&job);
            let outcome = match &verdict {
                Some(Ok(_)) => Outcome::Success,
                Some(Err(refusal)) if refusal.is_clients_fault() => Outcome::Failure,
                Some(Err(_)) | None => Outcome::Undecided,
            };
            self.for_pool.finish(active, outcome, started);
            batch_time += started.elapsed();
            match verdict {
                Some(verdict) => verdicts.push((job.reply, verdict)),
                None => enqueue(&self.for_keys, job),
            }
        }
    }

    /// Returns `None` if the job must wait for a newer key set.
    fn check(&self, job: &Job) -> Option<Verdict> {
        let password = job.login.password.as_deref().unwrap_or_default();
        let principal = match (&job.check, self.jwt()) {
            (Check::Password(name, hashes), _) => match password::find_match(hashes, password) {
                Some(hash) => Ok(Principal {
                    name: name.clone(),
                    method: Method::Password(hash.clone()),
                }),
                None => Err(Refusal::WrongCredentials),
            },
            (Check::Decoy(hashes), _) => {
                for hash in hashes {
                    std::hint::black_box(password::verify(hash, password));
                }
                Err(Refusal::WrongCredentials)
            }
            (Check::Token, Some(jwt)) => match jwt.verify(&job.login, wall_clock()) {
                Ok(principal) => Ok(principal),
                Err(TokenError::Invalid(reason)) => Err(Refusal::InvalidToken(reason)),
                Err(TokenError::UnknownKey) => Err(job.if_key_unknown?),
            },
            _ => Err(Refusal::WrongCredentials),
        };
        Some(principal.map(|principal| Some(Box::new(principal))))
    }

    // Requests to the HTTP backend and for the key set, which run on the network thread.

    /// Does nothing if the thread is running.
    fn start_network(self: &Arc<Self>) -> io::Result<()> {
        let mut has_thread = self.has_network_thread.lock();
        if *has_thread {
            return Ok(());
        }
        let workers = Arc::clone(self);
        // The runtime is created on its thread, because an async caller must not drop one.
        self.spawn("auth-http", move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = match builder.enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return tracing::error!(%error, "cannot start the HTTP client"),
            };
            runtime.block_on(async {
                let mut tasks = JoinSet::new();
                tasks.spawn(Arc::clone(&workers).serve_backend_queue());
                tasks.spawn(Arc::clone(&workers).refresh_keys());
                tokio::select! {
                    () = workers.stop.notified() => {}
                    // A task ends only after a panic.
                    _ = tasks.join_next() => {}
                }
            });
            // Do not wait for a name lookup, which cannot be cancelled.
            runtime.shutdown_background();
        })?;
        *has_thread = true;
        Ok(())
    }

    /// Keeps up to `auth.http.max_requests` requests in progress.
    async fn serve_backend_queue(self: Arc<Self>) {
        let mut requests = JoinSet::<()>::new();
        loop {
            let limit = self.backend().map_or(1, |backend| backend.max_requests);
            let has_room = requests.len() < limit;
            tokio::select! {
                Some(result) = requests.join_next() => {
                    if result.is_err() {
                        return;
                    }
                }
                (active, job) = self.for_backend.pop(), if has_room => {
                    requests.spawn(Arc::clone(&self).ask_backend(active, job));
                }
            }
        }
    }

    async fn ask_backend(self: Arc<Self>, active: ActiveJob, job: Box<Job>) {
        if job.is_cancelled() {
            return;
        }
        let Some(backend) = self.backend() else {
            return (job.reply)(Err(Refusal::Unavailable));
        };
        let started = Instant::now();
        let answer = backend.ask(&job.login).await;
        let is_next_to_deny = matches!(job.check, Check::Done(Err(_)) | Check::Decoy(_));
        let outcome = match &answer {
            Ok(Answer::Allow(_)) => Outcome::Success,
            Ok(Answer::Deny) => Outcome::Failure,
            Ok(Answer::Pass) if is_next_to_deny => Outcome::Failure,
            Ok(Answer::Pass) | Err(_) => Outcome::Undecided,
        };
        self.for_backend.finish(active, outcome, started);
        match answer {
            Ok(Answer::Allow(principal)) => (job.reply)(Ok(Some(Box::new(principal)))),
            Ok(Answer::Deny) => (job.reply)(Err(job.login.denial())),
            Ok(Answer::Pass) => self.start_check(job),
            Err(error) => {
                self.report_backend_error(&error);
                (job.reply)(Err(Refusal::Unavailable));
            }
        }
    }

    fn report_backend_error(&self, error: &str) {
        let total = self.stats.http_errors.fetch_add(1, Ordering::Relaxed) + 1;
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            tracing::warn!(
                error,
                total,
                "auth.http backend failed; refusing the client"
            );
        }
    }

    /// The only task that fetches keys, so logins that need them share one request.
    async fn refresh_keys(self: Arc<Self>) {
        let mut waiting = Vec::new();
        loop {
            waiting.extend(self.for_keys.take_all());
            // Created first, so that it sees every change after the next line.
            let changed = self.jwt_changed.notified();
            let jwt = self.jwt();
            let interval = jwt.as_deref().and_then(Jwt::refresh_interval);
            let (Some(jwt), Some(interval)) = (jwt, interval) else {
                // The key set was removed while these waited for it.
                for job in waiting.drain(..) {
                    self.start_check(job);
                }
                tokio::select! {
                    () = changed => {}
                    (_, job) = self.for_keys.pop() => waiting.push(job),
                }
                continue;
            };
            let (refusal, pause) = match jwt.fetch_keys().await {
                Ok(()) => (Refusal::InvalidToken("unknown key"), interval),
                Err(error) => {
                    self.stats.jwks_errors.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(%error, "cannot fetch auth.jwt.jwks_url; keeping the old keys");
                    (Refusal::Unavailable, interval.min(FETCH_RETRY_INTERVAL))
                }
            };
            for mut job in waiting.drain(..) {
                job.if_key_unknown = Some(refusal);
                self.start_check(job);
            }
            // These arrived during the fetch, so their key may be newer than its result.
            for job in self.for_keys.take_all() {
                self.start_check(job);
            }
            sleep(MIN_FETCH_INTERVAL).await;
            let pause = pause.saturating_sub(MIN_FETCH_INTERVAL);
            tokio::select! {
                () = sleep(pause) => {}
                () = changed => {}
                (_, job) = self.for_keys.pop() => waiting.push(job),
            }
        }
    }
}

impl Job {
    fn is_cancelled(&self) -> bool {
        self.is_wanted.strong_count() == 0
    }
}

fn enqueue(queue: &Queue<Box<Job>>, job: Box<Job>) {
    let name = job.login.user_name.as_deref().unwrap_or_default();
    let name = stable_hash(0, name.as_bytes());
    let bytes = job.login.bytes();
    let source = job.login.address.ip().into();
    for shed in queue.push(source, Entry { name, bytes, job }) {
        (shed.reply)(Err(Refusal::Busy));
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::mpsc::{SyncSender, sync_channel};

    use quorate_model::access::{PasswordHash, UserName};
    use quorate_test_support::wait::WAIT_TIMEOUT;

    use super::*;

    /// A thread pool on which every user has the password `pencil`.
    struct Pool {
        workers: Arc<Workers>,
        hash: PasswordHash,
    }

    impl Pool {
        fn new() -> Self {
            Self {
                workers: Arc::new(Workers::new()),
                hash: password::hash(b"pencil").unwrap(),
            }
        }

        fn submit(&self, host: u8, user: &str, password: &str, reply: Reply) -> Ticket {
            let login = Login {
                address: SocketAddr::from(([192, 0, 2, host], 4000)),
                ..Login::sample(Some(user), Some(password))
            };
            let plan = Plan {
                asks_backend: false,
                check: Check::Password(UserName::new(user).unwrap(), vec![self.hash.clone()]),
            };
            self.workers.submit(login, plan, reply)
        }

        /// Blocks one thread in a reply, until the result is dropped.
        fn block_thread(&self) -> SyncSender<()> {
            let (notify, blocked) = sync_channel(1);
            let (release, released) = sync_channel::<()>(0);
            let reply = move |_: Verdict| {
                notify.send(()).unwrap();
                let _ = released.recv();
            };
            let _ticket = self.submit(0, "blocker", "pencil", Box::new(reply));
            blocked.recv_timeout(WAIT_TIMEOUT).unwrap();
            release
        }
    }

    #[test]
    fn pool_serves_other_addresses_before_a_flood_and_skips_cancelled_logins() {
        let pool = Pool::new();
        let cpus = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let mut blocked: Vec<_> = (0..cpus).map(|_| pool.block_thread()).collect();
        let (sender, verdicts) = sync_channel(32);
        let submit = |host: u8, user: &str, password: &'static str| {
            let sender = sender.clone();
            let reply = move |verdict: Verdict| sender.send((password, verdict.is_ok())).unwrap();
            pool.submit(host, user, password, Box::new(reply))
        };
        let _flood = [(); 10].map(|()| submit(1, "alice", "wrong"));
        drop([(); 10].map(|()| submit(1, "alice", "cancelled")));
        let _last = submit(1, "alice", "last");
        let _valid = ["alice", "bob"].map(|user| submit(2, user, "pencil"));

        // With a single thread, the verdicts arrive in the order of the checks.
        drop(blocked.pop());
        let order = [(); 13].map(|()| verdicts.recv_timeout(WAIT_TIMEOUT).unwrap());
        // After its first failure, the flood gets at most one turn before each valid login.
        let accepted = order[..5]
            .iter()
            .filter(|entry| **entry == ("pencil", true));
        assert_eq!(accepted.count(), 2, "{order:?}");
        assert_eq!(order[12], ("last", false), "{order:?}");
        drop(blocked);
        pool.workers.close();
    }
}
