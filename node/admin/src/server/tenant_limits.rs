//! Limits what the administrators of one tenant can make a node do, so that they delay no other.
//!
//! A tenant has a rate of changes, a number of running requests, and one import at a time. A request
//! beyond them waits, so a script that sends one after another is only slowed down. It is refused if
//! it would wait for too long. See `docs/design/overload.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::body::read_import;
use super::http_error::HttpError;

const CHANGE_INTERVAL: Duration = Duration::from_millis(20);
/// So many changes in a row do not wait.
const CHANGE_BURST: u32 = 500;
/// Lets a hundred changes wait.
const MAX_CHANGE_WAIT: Duration = Duration::from_secs(2);

/// Running changes, of each tenant and of all. Publishes have as many permits of their own, because
/// they hold one while they wait for their tenant's rate.
const REQUESTS_PER_TENANT: usize = 64;
const REQUESTS: usize = 256;
const MAX_REQUEST_WAIT: Duration = Duration::from_secs(10);

pub(super) const MAX_IMPORT_BYTES: usize = 32 << 20;
/// Imports in memory. A tenant controls the pace of its upload, so there are more of these.
const UPLOADS: usize = 8;
/// Imports whose handler runs, which takes a multiple of the file's memory.
const RUNNING_IMPORTS: usize = 2;
const MAX_IMPORT_WAIT: Duration = Duration::from_secs(60);
/// The cluster stages one import at a time. A tenant pauses for this many times as long as its own
/// has run, which leaves the others their turn.
const IMPORT_PAUSE_FACTOR: u32 = 3;
const MAX_IMPORT_PAUSE: Duration = Duration::from_secs(30);
/// Pauses apply only beyond this, so that a few small imports do not wait.
const IMPORT_CREDIT: Duration = Duration::from_secs(2);

/// Tenants take none of the permits of the cluster's operators.
pub(super) struct TenantLimits {
    /// By name. An idle tenant is forgotten when another is added.
    shares: Mutex<BTreeMap<String, Arc<Share>>>,
    running_changes: Arc<Semaphore>,
    running_publishes: Arc<Semaphore>,
    uploads: Arc<Semaphore>,
    running_imports: Arc<Semaphore>,
}

struct Share {
    running_changes: Arc<Semaphore>,
    running_publishes: Arc<Semaphore>,
    import: Arc<Semaphore>,
    changes: Mutex<Debt>,
    import_pauses: Mutex<Debt>,
}

/// A duration, which the passing time pays off.
struct Debt {
    paid_at: Instant,
}

/// The right to run a change or a publish.
pub(super) struct RequestPermit {
    _share: Arc<Share>,
    _permits: [OwnedSemaphorePermit; 2],
}

/// The right to run an import. Dropping it starts the tenant's pause, also if the caller has gone.
pub(super) struct ImportPermit {
    share: Arc<Share>,
    started: Instant,
    _permits: [OwnedSemaphorePermit; 3],
}

impl TenantLimits {
    pub(super) fn new() -> Self {
        Self {
            shares: Mutex::default(),
            running_changes: Arc::new(Semaphore::new(REQUESTS)),
            running_publishes: Arc::new(Semaphore::new(REQUESTS)),
            uploads: Arc::new(Semaphore::new(UPLOADS)),
            running_imports: Arc::new(Semaphore::new(RUNNING_IMPORTS)),
        }
    }

    /// Waits until the tenant's rate allows another change.
    pub(super) async fn pace_change(&self, tenant: &str) -> Result<(), HttpError> {
        let reserved = self.share(tenant).reserve_change(Instant::now());
        let reason = "the tenant makes changes too quickly";
        let wait = reserved.map_err(|wait| HttpError::too_many_requests(reason, wait))?;
        pause(wait).await;
        Ok(())
    }

    pub(super) async fn start_change(&self, tenant: &str) -> Result<RequestPermit, HttpError> {
        let share = self.share(tenant);
        let reason = "too many changes are in progress";
        let own = acquire(&share.running_changes, MAX_REQUEST_WAIT, reason).await?;
        let common = acquire(&self.running_changes, MAX_REQUEST_WAIT, reason).await?;
        Ok(RequestPermit {
            _share: share,
            _permits: [own, common],
        })
    }

    pub(super) async fn start_publish(&self, tenant: &str) -> Result<RequestPermit, HttpError> {
        let share = self.share(tenant);
        let reason = "too many publishes are in progress";
        let own = acquire(&share.running_publishes, MAX_REQUEST_WAIT, reason).await?;
        let common = acquire(&self.running_publishes, MAX_REQUEST_WAIT, reason).await?;
        Ok(RequestPermit {
            _share: share,
            _permits: [own, common],
        })
    }

    /// Waits for the tenant's turn, and reads its file.
    pub(super) async fn start_import(
        &self,
        tenant: &str,
        body: Body,
    ) -> Result<(String, ImportPermit), HttpError> {
        let share = self.share(tenant);
        let reason = "other imports are in progress";
        let turn = async {
            let own = acquire(&share.import, MAX_IMPORT_WAIT, reason).await?;
            let wait = lock(&share.import_pauses).beyond(IMPORT_CREDIT, Instant::now());
            pause(wait).await;
            let upload = acquire(&self.uploads, MAX_IMPORT_WAIT, reason).await?;
            Ok::<_, HttpError>([own, upload])
        };
        let [own, upload] = turn.await?;
        let text = read_import(body, MAX_IMPORT_BYTES).await?;
        let running = acquire(&self.running_imports, MAX_IMPORT_WAIT, reason).await?;
        let permit = ImportPermit {
            share,
            started: Instant::now(),
            _permits: [own, upload, running],
        };
        Ok((text, permit))
    }

    fn share(&self, tenant: &str) -> Arc<Share> {
        let mut shares = lock(&self.shares);
        if let Some(share) = shares.get(tenant) {
            return Arc::clone(share);
        }
        let now = Instant::now();
        shares.retain(|_, share| Arc::strong_count(share) > 1 || share.has_debt(now));
        let share = Arc::new(Share {
            running_changes: Arc::new(Semaphore::new(REQUESTS_PER_TENANT)),
            running_publishes: Arc::new(Semaphore::new(REQUESTS_PER_TENANT)),
            import: Arc::new(Semaphore::new(1)),
            changes: Mutex::new(Debt { paid_at: now }),
            import_pauses: Mutex::new(Debt { paid_at: now }),
        });
        shares.insert(tenant.to_owned(), Arc::clone(&share));
        share
    }
}

impl Share {
    /// Returns how long the change must wait, as an error if that is too long. A refusal is free.
    fn reserve_change(&self, now: Instant) -> Result<Duration, Duration> {
        let mut debt = lock(&self.changes);
        let wait = debt.beyond(CHANGE_INTERVAL * (CHANGE_BURST - 1), now);
        if wait > MAX_CHANGE_WAIT {
            return Err(wait);
        }
        debt.add(CHANGE_INTERVAL, now);
        Ok(wait)
    }

    fn has_debt(&self, now: Instant) -> bool {
        lock(&self.changes).paid_at > now || lock(&self.import_pauses).paid_at > now
    }
}

impl Debt {
    fn add(&mut self, amount: Duration, now: Instant) {
        self.paid_at = self.paid_at.max(now) + amount;
    }

    fn beyond(&self, credit: Duration, now: Instant) -> Duration {
        self.paid_at.saturating_duration_since(now + credit)
    }
}

impl Drop for ImportPermit {
    fn drop(&mut self) {
        let owed = self.started.elapsed() * IMPORT_PAUSE_FACTOR;
        lock(&self.share.import_pauses).add(owed.min(MAX_IMPORT_PAUSE), Instant::now());
    }
}

async fn acquire(
    permits: &Arc<Semaphore>,
    max_wait: Duration,
    reason: &str,
) -> Result<OwnedSemaphorePermit, HttpError> {
    let acquired = timeout(max_wait, Arc::clone(permits).acquire_owned()).await;
    let Ok(Ok(permit)) = acquired else {
        return Err(HttpError::too_many_requests(reason, Duration::from_secs(5)));
    };
    Ok(permit)
}

/// Even a sleep of zero lasts until the timer's next tick.
async fn pause(wait: Duration) {
    if !wait.is_zero() {
        sleep(wait).await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::{FutureExt, stream};

    use super::*;

    #[test]
    fn changes_are_paced_and_then_refused_only_in_their_tenant() {
        let limits = TenantLimits::new();
        let flood = limits.share("flood");
        let now = Instant::now();
        let waits = Vec::from_iter(std::iter::from_fn(|| flood.reserve_change(now).ok()));
        let immediate = waits.iter().filter(|wait| wait.is_zero()).count();
        assert_eq!([immediate, waits.len()], [500, 600]);
        let other = limits.share("other").reserve_change(Instant::now());
        assert_eq!(other, Ok(Duration::ZERO));

        let retry_after = limits.share("flood").reserve_change(now).unwrap_err();
        assert_eq!(flood.reserve_change(now + retry_after), Ok(Duration::ZERO));
    }

    #[tokio::test]
    async fn waiting_publishes_hold_back_no_change() {
        let limits = TenantLimits::new();
        let mut permits = Vec::new();
        for number in 0..REQUESTS {
            let tenant = format!("tenant-{}", number / REQUESTS_PER_TENANT);
            permits.push(limits.start_publish(&tenant).await.unwrap());
        }
        for tenant in ["tenant-0", "other"] {
            limits.start_change(tenant).await.unwrap();
        }
    }

    #[tokio::test]
    async fn stalled_uploads_hold_back_only_their_tenant() {
        let limits = TenantLimits::new();
        let stalled = || Body::from_stream(stream::pending::<io::Result<String>>());
        let mut uploads =
            [(); 2 * UPLOADS].map(|()| limits.start_import("slow", stalled()).boxed());
        for upload in &mut uploads {
            assert!(upload.now_or_never().is_none());
        }
        let file = Body::from("file");
        let (text, _permit) = limits.start_import("other", file).await.unwrap();
        assert_eq!(text, "file");
    }

    #[tokio::test]
    async fn long_import_delays_only_the_next_one_of_its_tenant() {
        let limits = TenantLimits::new();
        let import = |tenant| limits.start_import(tenant, Body::empty());
        let (_, mut permit) = import("busy").await.unwrap();
        permit.started -= Duration::from_secs(10);
        drop(permit);
        import("other").await.unwrap();
        assert!(import("busy").now_or_never().is_none());
    }
}
