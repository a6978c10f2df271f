//! Runs the broker's requests to the message log as tasks, and paces those that fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::{LogCall, LogCallback, LogDriver};
use quorate_transport::{Backoff, LogFuture, MessageLog};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Precedes the report of a failed read of a stream, which the broker repeats at once.
const OBJECT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct ClusterLogDriver {
    log: MessageLog,
    runtime: Handle,
    /// Never changes. Closed once the broker has stopped.
    running: watch::Receiver<()>,
    tail_backoff: ShardBackoff,
    catch_up_backoff: ShardBackoff,
    fetch_backoff: ShardBackoff,
}

impl ClusterLogDriver {
    pub(crate) fn new(log: MessageLog, runtime: Handle, running: watch::Receiver<()>) -> Self {
        Self {
            log,
            runtime,
            running,
            tail_backoff: ShardBackoff::default(),
            catch_up_backoff: ShardBackoff::default(),
            fetch_backoff: ShardBackoff::default(),
        }
    }

    /// The task is detached. A read is bounded by its timeout, and a write is retried until it
    /// commits or the broker stops. It must not reach the log of the node's next cluster.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // The broker calls from its own threads, outside the runtime.
        let _entered = self.runtime.enter();
        let mut running = self.running.clone();
        drop(quorate_core::spawn(async move {
            tokio::select! {
                biased;
                _ = running.changed() => {}
                () = task => {}
            }
        }));
    }

    fn spawn_read<T: Send + 'static>(
        &self,
        backoff: &ShardBackoff,
        shard: u8,
        read: LogFuture<T>,
        done: LogCallback<T>,
    ) {
        let backoff = backoff.clone();
        self.spawn(async move {
            let result = read.await;
            backoff.pace(shard, result.is_ok()).await;
            done(result);
        });
    }
}

impl LogDriver for ClusterLogDriver {
    fn submit(&self, call: LogCall) {
        match call {
            LogCall::Write {
                shard,
                commands,
                urgency,
                done,
            } => {
                let log = self.log.clone();
                self.spawn(async move {
                    let result = log.write(shard, commands, urgency).await;
                    done(result);
                });
            }
            LogCall::ReadTail(read, done) => {
                let shard = read.shard;
                let response = self.log.read_tail(read);
                self.spawn_read(&self.tail_backoff, shard, response, done);
            }
            LogCall::CatchUp(read, done) => {
                let shard = read.shard;
                let response = self.log.catch_up(read);
                self.spawn_read(&self.catch_up_backoff, shard, response, done);
            }
            LogCall::FetchGroup(fetch, done) => {
                let shard = fetch.shard;
                let response = self.log.fetch_group(fetch);
                self.spawn_read(&self.fetch_backoff, shard, response, done);
            }
            LogCall::Objects(request, done) => {
                let response = self.log.request_objects(request);
                self.spawn(async move {
                    let result = response.await;
                    if result.is_err() {
                        tokio::time::sleep(OBJECT_RETRY_DELAY).await;
                    }
                    done(result);
                });
            }
        }
    }
}

/// Retry backoff per shard. The broker repeats a request as soon as it learns of the failure, so
/// the delay is applied before the failure is reported.
#[derive(Clone, Default)]
struct ShardBackoff(Arc<Mutex<BTreeMap<u8, Backoff>>>);

impl ShardBackoff {
    /// Resets the shard's backoff after a success, and sleeps for its next delay after a failure.
    async fn pace(&self, shard: u8, succeeded: bool) {
        let delay = {
            let mut shards = self.0.lock();
            if succeeded {
                shards.remove(&shard);
                return;
            }
            shards.entry(shard).or_default().next_delay()
        };
        tokio::time::sleep(delay).await;
    }
}
