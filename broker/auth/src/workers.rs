//! Runs the slow steps of logins: hashes and signatures on a pool with one thread per CPU, and
//! requests to other servers on a thread of their own.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_model::access::{Method, Principal, Rule};
use quorate_model::stable_hash::stable_hash;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use crate::backend::{Answer, Backend, BackendKind, Failure, RowsDigest};
use crate::chain::{Check, Plan};
use crate::error::Refusal;
use crate::jwt::{Jwt, Signers, TokenError, Verified, WRONG_SIGNATURE_REASON};
use crate::login::{Login, Rights, Verdict, Voucher};
use crate::password;
use crate::queue::Queue;
use crate::recheck::{Admitted, Rechecks, Watch, Watched};
use crate::scheduler::{ActiveJob, Eligible, Entry, Outcome, SourceNetwork};

/// The pause after each fetch of the key set, however many tokens no key verifies.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
const FETCH_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a recheck that has failed, and while none is due.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const REFUSING: &str = "refusing the client";
/// Makes the pool yield to the threads that serve connected clients, without starving it.
const POOL_NICENESS: i32 = 2;
/// While more logins wait, a thread collects verdicts for this long before it reports them. Their
/// claims then share one Raft entry, which costs more than a cheap hash.
const BATCH_TIME: Duration = Duration::from_millis(2);
/// Suspect sources leave one in this many of a backend's requests to the others, which therefore do
/// not wait for a flood's slow requests to end.
const RESERVED_SHARE: usize = 4;
/// Any single source leaves one in this many, because slow requests need not fail. This is less, as
/// all clients behind a load balancer can be one source.
const SOURCE_RESERVED_SHARE: usize = 8;

#[derive(Debug, Default)]
pub struct Stats {
    /// Logins that await their verdict.
    pub pending: AtomicUsize,
    /// Failed requests to the HTTP backend.
    pub http_errors: AtomicU64,
    /// Failed lookups in PostgreSQL, and those that found an unusable row.
    pub postgres_errors: AtomicU64,
    /// Failed fetches of the key set.
    pub jwks_errors: AtomicU64,
}

/// Represents a pending login. Dropping it cancels the checks that have not yet started.
#[derive(Debug)]
pub struct Ticket {
    stats: Arc<Stats>,
    admission: Arc<Admission>,
}

/// What a job leaves in its ticket, before it reports the verdict.
#[derive(Debug, Default)]
struct Admission {
    voucher: OnceLock<Voucher>,
    by_database: Mutex<Option<Box<Admitted>>>,
}

impl Ticket {
    /// The key or backend that has admitted the client, if any. Known once the verdict has arrived.
    pub fn voucher(&self) -> Option<Voucher> {
        self.admission.voucher.get().cloned()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.stats.pending.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) type Reply = Box<dyn FnOnce(Verdict) + Send>;

struct Job {
    login: Login,
    /// The backends that have yet to be asked. The job waits in the queue of the first.
    backends: VecDeque<BackendKind>,
    check: Check,
    /// The request that has fetched the hash in `check`. Its queue must learn whether the password
    /// was right, or it would not recognise a flood of wrong ones.
    lookup: Option<(BackendKind, ActiveJob)>,
    /// What that request has found.
    rows: Option<RowsDigest>,
    /// Set once the job has waited for a fetch of the key set: the result if its key is still
    /// unknown.
    if_key_unknown: Option<Refusal>,
    /// That of the ticket, and gone with it.
    admission: Weak<Admission>,
    reply: Reply,
}

#[derive(Debug, PartialEq, Eq)]
enum CheckResult {
    Done(Verdict),
    /// The job must wait for a newer key set. Its source is charged with the outcome meanwhile.
    AwaitsKeys(Outcome),
}

/// Each backend has its own queue, so that an outage of one does not delay logins with the other.
struct BackendSlot {
    backend: Mutex<Option<Arc<Backend>>>,
    queue: Queue<Box<Job>>,
    last_warning: Mutex<Option<Instant>>,
}

/// A request to a backend that has ended.
enum Finished {
    Login(ActiveJob),
    Recheck { next_at: Instant },
}

/// Counts a backend's requests in progress.
#[derive(Default)]
struct Occupancy {
    of_suspects: usize,
    /// No count is 0.
    by_source: BTreeMap<SourceNetwork, usize>,
}

pub(crate) struct Workers {
    /// A job uses the verifier and the backend that are in force when its turn comes.
    jwt: Mutex<Option<Arc<Jwt>>>,
    /// Whether every token that any verifier has accepted had the claim `sub`.
    all_tokens_had_subject: AtomicBool,
    /// Locked before `jwt`.
    pub(crate) signers: Mutex<Signers>,
    http: BackendSlot,
    postgres: BackendSlot,
    rechecks: Arc<Rechecks>,
    jwt_changed: Notify,
    on_new_key_set: Box<dyn Fn() + Send + Sync>,
    pub(crate) stats: Arc<Stats>,
    for_pool: Queue<Box<Job>>,
    for_keys: Queue<Box<Job>>,
    /// Set by the first job for the pool. False if no thread could be started.
    has_pool: OnceLock<bool>,
    has_network_thread: Mutex<bool>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    stop: Notify,
}

impl Workers {
    /// Starts no thread.
    pub(crate) fn new(on_new_key_set: Box<dyn Fn() + Send + Sync>) -> Self {
        Self {
            jwt: Mutex::default(),
            all_tokens_had_subject: AtomicBool::new(true),
            signers: Mutex::default(),
            http: BackendSlot::new(),
            postgres: BackendSlot::new(),
            rechecks: Arc::default(),
            jwt_changed: Notify::new(),
            on_new_key_set,
            stats: Arc::default(),
            for_pool: Queue::new(),
            for_keys: Queue::new(),
            has_pool: OnceLock::new(),
            has_network_thread: Mutex::new(false),
            threads: Mutex::default(),
            stop: Notify::new(),
        }
    }

    pub(crate) fn jwt(&self) -> Option<Arc<Jwt>> {
        self.jwt.lock().clone()
    }

    pub(crate) fn all_tokens_had_subject(&self) -> bool {
        self.all_tokens_had_subject.load(Ordering::Relaxed)
    }

    fn record_signer(&self, verified: &Verified) {
        let mut signers = self.signers.lock();
        // The job's verifier may have been replaced by one with further keys.
        if let Some(current) = self.jwt() {
            signers.record(verified, &current);
        }
    }

    const fn slot(&self, kind: BackendKind) -> &BackendSlot {
        match kind {
            BackendKind::Http => &self.http,
            BackendKind::Postgres => &self.postgres,
        }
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

    pub(crate) fn set_backend(
        self: &Arc<Self>,
        kind: BackendKind,
        backend: Option<Backend>,
    ) -> io::Result<()> {
        if backend.is_some() {
            self.start_network()?;
        }
        *self.slot(kind).backend.lock() = backend.map(Arc::new);
        Ok(())
    }

    pub(crate) fn submit(self: &Arc<Self>, login: Login, plan: Plan, reply: Reply) -> Ticket {
        let admission = Arc::new(Admission::default());
        let job = Box::new(Job {
            login,
            backends: plan.backends.into(),
            check: plan.check,
            lookup: None,
            rows: None,
            if_key_unknown: None,
            admission: Arc::downgrade(&admission),
            reply,
        });
        self.stats.pending.fetch_add(1, Ordering::Relaxed);
        self.start_next_step(job);
        Ticket {
            stats: Arc::clone(&self.stats),
            admission,
        }
    }

    pub(crate) fn watch(
        &self,
        ticket: &Ticket,
        on_change: Box<dyn Fn(Rights) + Send + Sync>,
    ) -> Option<Watch> {
        let mut admitted = *ticket.admission.by_database.lock().take()?;
        let backend = self.postgres.backend();
        if let Some(Backend::Postgres(database)) = backend.as_deref() {
            database.strip(&mut admitted.login);
        }
        Some(self.rechecks.add(Watched {
            admitted,
            on_change,
        }))
    }

    fn start_next_step(self: &Arc<Self>, job: Box<Job>) {
        let Some(&kind) = job.backends.front() else {
            return self.start_check(job);
        };
        let slot = self.slot(kind);
        if slot.backend().is_some() {
            enqueue(&slot.queue, job);
        } else {
            (job.reply)(Err(kind.unavailable()));
        }
    }

    /// False if a thread has exited, which before `close` means that it panicked.
    pub(crate) fn is_running(&self) -> bool {
        !self.threads.lock().iter().any(JoinHandle::is_finished)
    }

    /// Drops the waiting jobs, and waits for the hashes in progress.
    pub(crate) fn close(&self) {
        for queue in [
            &self.for_pool,
            &self.http.queue,
            &self.postgres.queue,
            &self.for_keys,
        ] {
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
            let next = (batch_time < BATCH_TIME).then(|| self.for_pool.try_pop(Eligible::All));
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
            let result = self.check(&job);
            let outcome = match &result {
                CheckResult::Done(Ok(_)) => Outcome::Success,
                CheckResult::Done(Err(refusal)) if refusal.is_clients_fault() => Outcome::Failure,
                CheckResult::Done(Err(_)) => Outcome::Undecided,
                CheckResult::AwaitsKeys(outcome) => *outcome,
            };
            self.for_pool.finish(active, outcome, started.elapsed());
            if let Some((kind, lookup)) = job.lookup {
                self.slot(kind)
                    .queue
                    .finish(lookup, outcome, Duration::ZERO);
            }
            batch_time += started.elapsed();
            let CheckResult::Done(verdict) = result else {
                enqueue(&self.for_keys, job);
                continue;
            };
            if verdict.is_ok()
                && let Some(rows) = job.rows
                && let Some(admission) = job.admission.upgrade()
            {
                let login = job.login;
                *admission.by_database.lock() = Some(Box::new(Admitted { login, rows }));
            }
            verdicts.push((job.reply, verdict));
        }
    }

    fn check(&self, job: &Job) -> CheckResult {
        let password = job.login.password.as_deref().unwrap_or_default();
        let principal = match (&job.check, self.jwt()) {
            (Check::Password(name, hashes), _) => match password::find_match(hashes, password) {
                Some(hash) => Ok(Principal {
                    name: name.clone(),
                    method: Method::Password(hash.clone()),
                }),
                None => Err(Refusal::WrongCredentials),
            },
            (Check::Fetched(hash, verdict), _) if password::verify(hash, password) => {
                return CheckResult::Done(verdict.clone());
            }
            (Check::Decoy(hashes), _) => {
                for hash in hashes {
                    std::hint::black_box(password::verify(hash, password));
                }
                Err(Refusal::WrongCredentials)
            }
            (Check::Token, Some(jwt)) => match jwt.verify(&job.login, job.login.time) {
                Ok(verified) => {
                    if !verified.has_subject {
                        self.all_tokens_had_subject.store(false, Ordering::Relaxed);
                    }
                    self.record_signer(&verified);
                    job.set_voucher(verified.voucher);
                    Ok(verified.principal)
                }
                Err(TokenError::Invalid(reason)) => Err(Refusal::InvalidToken(reason)),
                Err(TokenError::UnknownKey) => match job.if_key_unknown {
                    Some(refusal) => Err(refusal),
                    None => return CheckResult::AwaitsKeys(Outcome::Undecided),
                },
                // Forgery is likelier than a replaced key. The source therefore becomes suspect
                // before the fetch, and a failed fetch does not excuse the token.
                Err(TokenError::KeyMismatch) => match job.if_key_unknown {
                    Some(_) => Err(Refusal::InvalidToken(WRONG_SIGNATURE_REASON)),
                    None => return CheckResult::AwaitsKeys(Outcome::Failure),
                },
            },
            _ => Err(Refusal::WrongCredentials),
        };
        CheckResult::Done(principal.map(|principal| Some(Box::new(principal))))
    }

    // Requests to the backends and for the key set, which run on the network thread.

    /// Does nothing if the thread is running.
    fn start_network(self: &Arc<Self>) -> io::Result<()> {
        let mut has_thread = self.has_network_thread.lock();
        if *has_thread {
            return Ok(());
        }
        let workers = Arc::clone(self);
        // The runtime is created on its thread, because an async caller must not drop one.
        self.spawn("auth-network", move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = match builder.enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return tracing::error!(%error, "cannot start the auth runtime"),
            };
            runtime.block_on(async {
                let mut tasks = JoinSet::new();
                for kind in BackendKind::ALL {
                    tasks.spawn(Arc::clone(&workers).serve_backend_queue(kind));
                }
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

    /// Keeps as many requests in progress as the backend allows. One of them may be a recheck. It
    /// does not wait in the queue, so that no flood of logins keeps a client's former rights alive.
    async fn serve_backend_queue(self: Arc<Self>, kind: BackendKind) {
        let slot = self.slot(kind);
        let mut requests = JoinSet::<Finished>::new();
        let mut occupancy = Occupancy::default();
        let mut may_recheck = kind == BackendKind::Postgres;
        let mut recheck_at = Instant::now();
        loop {
            let limit = slot.backend().map_or(1, |backend| backend.max_requests());
            let has_room = requests.len() < limit;
            let eligible = occupancy.eligible(limit);
            tokio::select! {
                Some(result) = requests.join_next() => {
                    match result {
                        Ok(Finished::Login(active)) => occupancy.remove(active),
                        Ok(Finished::Recheck { next_at }) => {
                            may_recheck = true;
                            recheck_at = next_at;
                        }
                        Err(_) => return,
                    }
                }
                () = sleep_until(recheck_at.into()), if has_room && may_recheck => {
                    may_recheck = false;
                    let workers = Arc::clone(&self);
                    requests.spawn(async move {
                        let next_at = workers.recheck_next().await;
                        Finished::Recheck { next_at }
                    });
                }
                (active, job) = slot.queue.pop(eligible), if has_room => {
                    occupancy.add(active);
                    let workers = Arc::clone(&self);
                    requests.spawn(async move {
                        workers.ask_backend(kind, active, job).await;
                        Finished::Login(active)
                    });
                }
            }
        }
    }

    /// Looks up a connected client again, if one is due. Returns when to call this again.
    async fn recheck_next(&self) -> Instant {
        let started = Instant::now();
        let backend = self.postgres.backend();
        if let Some(Backend::Postgres(database)) = backend.as_deref()
            && let Some(spacing) = database.recheck_spacing
            && let Some(watched) = self.rechecks.next_due(database.recheck_interval, started)
        {
            let Admitted { login, rows } = &watched.admitted;
            match Box::pin(database.recheck(login)).await {
                Ok((current, rights)) => {
                    if current != *rows {
                        (watched.on_change)(rights);
                    }
                    return started + spacing;
                }
                Err(error) => {
                    let consequence = "the client stays connected";
                    self.report_backend_error(BackendKind::Postgres, login, &error, consequence);
                }
            }
        }
        Instant::now() + RECHECK_PAUSE
    }

    async fn ask_backend(self: Arc<Self>, kind: BackendKind, active: ActiveJob, mut job: Box<Job>) {
        if job.is_cancelled() {
            return;
        }
        let slot = self.slot(kind);
        let Some(backend) = slot.backend() else {
            return (job.reply)(Err(kind.unavailable()));
        };
        let started = Instant::now();
        let answer = backend.ask(&job.login).await;
        let outcome = match &answer {
            Ok(Answer::Allow(_)) => Outcome::Success,
            Ok(Answer::Deny | Answer::Refuse(_)) | Err(Failure::SlowQuery(_)) => Outcome::Failure,
            Ok(Answer::Pass | Answer::PassWithStatus(_)) if job.is_denied_if_passed_on() => {
                Outcome::Failure
            }
            Ok(Answer::Pass | Answer::PassWithStatus(_) | Answer::Verify(..)) | Err(_) => {
                Outcome::Undecided
            }
        };
        slot.queue.finish(active, outcome, started.elapsed());
        match answer {
            Ok(Answer::Allow(principal)) => {
                job.set_voucher(kind.voucher());
                (job.reply)(Ok(Some(Box::new(principal))));
            }
            Ok(Answer::Verify(hash, verdict, rows)) => {
                job.set_voucher(kind.voucher());
                if let Err(refusal @ Refusal::InvalidRow(_)) = &verdict {
                    self.report_backend_error(kind, &job.login, &refusal.to_string(), REFUSING);
                }
                job.check = Check::Fetched(hash, verdict);
                job.lookup = Some((kind, active));
                job.rows = Some(rows);
                self.start_check(job);
            }
            Ok(Answer::Deny) => (job.reply)(Err(job.login.denial())),
            Ok(Answer::Refuse(refusal)) => (job.reply)(Err(refusal)),
            Ok(Answer::Pass) => self.pass_on(&backend, job),
            Ok(Answer::PassWithStatus(status)) => {
                let reply = job.reply;
                job.reply = Box::new(move |verdict: Verdict| {
                    reply(verdict.map_err(|refusal| refusal.after_status(status)));
                });
                self.pass_on(&backend, job);
            }
            Err(failure) => self.on_backend_failure(kind, job, failure),
        }
    }

    fn pass_on(self: &Arc<Self>, backend: &Backend, mut job: Box<Job>) {
        if job.is_denied_if_passed_on()
            && let Some(hash) = backend.decoy()
        {
            job.check = Check::Decoy(vec![hash]);
        }
        job.backends.pop_front();
        self.start_next_step(job);
    }

    fn on_backend_failure(&self, kind: BackendKind, job: Box<Job>, failure: Failure) {
        let queue = &self.slot(kind).queue;
        let (refusal, error) = match failure {
            Failure::NoConnection => return enqueue(queue, job),
            Failure::InvalidRow(reason) => (Refusal::InvalidRow(reason), reason.to_owned()),
            Failure::SlowQuery(error) | Failure::Other(error) => (kind.unavailable(), error),
            Failure::Stalled(error) => {
                for waiting in queue.take_all() {
                    (waiting.reply)(Err(kind.unavailable()));
                }
                (kind.unavailable(), error)
            }
        };
        self.report_backend_error(kind, &job.login, &error, REFUSING);
        (job.reply)(Err(refusal));
    }

    fn report_backend_error(
        &self,
        kind: BackendKind,
        login: &Login,
        error: &str,
        consequence: &str,
    ) {
        let errors = match kind {
            BackendKind::Http => &self.stats.http_errors,
            BackendKind::Postgres => &self.stats.postgres_errors,
        };
        let total = errors.fetch_add(1, Ordering::Relaxed) + 1;
        let mut last_warning = self.slot(kind).last_warning.lock();
        if last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            tracing::warn!(
                client = login.client_id.as_str(),
                error,
                total,
                "{} backend failed; {consequence}",
                kind.section()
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
                    (_, job) = self.for_keys.pop(Eligible::All) => waiting.push(job),
                }
                continue;
            };
            let old_keys = jwt.keys();
            let (refusal, pause) = match jwt.fetch_keys().await {
                // A key that is now missing brings the next fetch forward.
                Ok(()) => (
                    Refusal::InvalidToken("unknown key"),
                    jwt.refresh_interval().unwrap_or(interval),
                ),
                Err(error) => {
                    self.stats.jwks_errors.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(%error, "cannot get keys from auth.jwt.jwks_url");
                    (Refusal::Unavailable, interval.min(FETCH_RETRY_INTERVAL))
                }
            };
            if jwt.keys() != old_keys {
                (self.on_new_key_set)();
            }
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
                (_, job) = self.for_keys.pop(Eligible::All) => waiting.push(job),
            }
        }
    }
}

impl Occupancy {
    fn add(&mut self, job: ActiveJob) {
        self.of_suspects += usize::from(job.is_suspect);
        *self.by_source.entry(job.source).or_default() += 1;
    }

    fn remove(&mut self, job: ActiveJob) {
        self.of_suspects -= usize::from(job.is_suspect);
        match self.by_source.get_mut(&job.source) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.by_source.remove(&job.source),
        }
    }

    fn eligible(&self, limit: usize) -> Eligible {
        let reserved = (limit / SOURCE_RESERVED_SHARE).max(1);
        // This is over half, so at most one source has reached it while there is room. If it were
        // one, any request in flight would lock out the suspects.
        let max_per_source = limit.saturating_sub(reserved).max(2);
        let mut counts = self.by_source.iter();
        if let Some((source, _)) = counts.find(|(_, count)| **count >= max_per_source) {
            Eligible::TrustedExcept(*source)
        } else if self.of_suspects >= limit - limit / RESERVED_SHARE {
            Eligible::Trusted
        } else {
            Eligible::All
        }
    }
}

impl BackendSlot {
    fn new() -> Self {
        Self {
            backend: Mutex::default(),
            queue: Queue::new(),
            last_warning: Mutex::default(),
        }
    }

    fn backend(&self) -> Option<Arc<Backend>> {
        self.backend.lock().clone()
    }
}

impl Job {
    fn is_cancelled(&self) -> bool {
        self.admission.strong_count() == 0
    }

    fn set_voucher(&self, voucher: Voucher) {
        if let Some(admission) = self.admission.upgrade() {
            let is_first = admission.voucher.set(voucher).is_ok();
            assert!(is_first, "a login is admitted only once");
        }
    }

    /// Whether nothing that follows the current backend could admit the client.
    fn is_denied_if_passed_on(&self) -> bool {
        self.backends.len() == 1 && matches!(self.check, Check::Done(Err(_)) | Check::Decoy(_))
    }

    /// Approximate memory use while the job waits.
    fn bytes(&self) -> usize {
        let Check::Fetched(hash, Ok(Some(principal))) = &self.check else {
            return self.login.bytes();
        };
        let rules = principal.grant().and_then(|grant| grant.rules.as_deref());
        let rules = rules.unwrap_or_default().iter();
        let rule_bytes = |rule: &Rule| size_of::<Rule>() + rule.topic.as_str().map_or(0, str::len);
        self.login.bytes() + hash.reveal().len() + rules.map(rule_bytes).sum::<usize>()
    }
}

fn enqueue(queue: &Queue<Box<Job>>, job: Box<Job>) {
    let name = job.login.user_name.as_deref().unwrap_or_default();
    let name = stable_hash(0, name.as_bytes());
    let bytes = job.bytes();
    let source = job.login.address.ip().into();
    for shed in queue.push(source, Entry { name, bytes, job }) {
        (shed.reply)(Err(Refusal::Busy));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::SocketAddr;
    use std::sync::mpsc::{SyncSender, sync_channel};

    use data_encoding::BASE64URL_NOPAD;
    use quorate_conf::JwtConfig;
    use quorate_model::access::{PasswordHash, UserName};
    use quorate_test_support::wait::WAIT_TIMEOUT;
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    /// A thread pool on which every user has the password `pencil`.
    struct Pool {
        workers: Arc<Workers>,
        hash: PasswordHash,
    }

    impl Pool {
        fn new() -> Self {
            Self {
                workers: Arc::new(Workers::new(Box::new(|| {}))),
                hash: password::hash(b"pencil").unwrap(),
            }
        }

        fn submit(&self, host: u8, user: &str, password: &str, reply: Reply) -> Ticket {
            let login = Login {
                address: SocketAddr::from(([192, 0, 2, host], 4000)),
                ..Login::sample(Some(user), Some(password))
            };
            let plan = Plan {
                backends: Vec::new(),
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
    fn wrong_signature_counts_as_a_failure_and_waits_for_one_fetch() {
        let encode = |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes);
        let old_key = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let new_key = Ed25519KeyPair::from_seed_unchecked(&[2; 32]).unwrap();
        let config = JwtConfig {
            jwks_url: Some("http://issuer/jwks".to_owned()),
            ..JwtConfig::default()
        };
        let jwt = Arc::new(Jwt::new(&config).unwrap().unwrap());
        let store = |key: &Ed25519KeyPair| {
            let x = encode(key.public_key().as_ref());
            let set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": x}]});
            jwt.store_key_set(set.to_string().as_bytes()).unwrap();
        };
        let workers = Workers::new(Box::new(|| {}));
        // `set_jwt` would start the thread that fetches.
        *workers.jwt.lock() = Some(Arc::clone(&jwt));

        let header = encode(br#"{"alg":"EdDSA","kid":"1"}"#);
        let claims = encode(br#"{"sub":"alice","exp":4000000000}"#);
        let signed = format!("{header}.{claims}");
        let signature = encode(new_key.sign(signed.as_bytes()).as_ref());
        let token = format!("{signed}.{signature}");
        let mut job = Job {
            login: Login::sample(None, Some(token.as_str())),
            backends: VecDeque::new(),
            check: Check::Token,
            lookup: None,
            rows: None,
            if_key_unknown: None,
            admission: Weak::new(),
            reply: Box::new(|_: Verdict| {}),
        };
        store(&old_key);
        assert_eq!(
            workers.check(&job),
            CheckResult::AwaitsKeys(Outcome::Failure)
        );

        let refused = CheckResult::Done(Err(Refusal::InvalidToken(WRONG_SIGNATURE_REASON)));
        for after_fetch in [Refusal::Unavailable, Refusal::InvalidToken("unknown key")] {
            job.if_key_unknown = Some(after_fetch);
            assert_eq!(workers.check(&job), refused);
        }
        store(&new_key);
        assert_matches!(workers.check(&job), CheckResult::Done(Ok(Some(_))));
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
