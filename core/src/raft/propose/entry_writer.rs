//! The leader's task that writes queued requests to the Raft log and returns their outcomes.
//!
//! By default one entry is in flight, and the requests that arrive from all nodes in the meantime
//! are batched into the next.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::protocol::wire::{self, RaftCommand};
use quorate_model::state::command::{Batch, Request};
use quorate_raft_store::Payload;
use quorate_transport::FutureSet;
use tokio::time::Instant;

use crate::clock::TimeSource;
use crate::metrics::ProposalCounters;
use crate::raft::group::Group;
use crate::raft::propose::batch_cache::BatchCache;
use crate::raft::propose::leader_queue::{LeaderQueue, RequestKey};
use crate::raft::role_watch::RoleWatch;
use crate::raft::types::{Outcomes, current_leader, leader_term};
use crate::raft::wire::message::Refusal;

pub(crate) struct EntryWriter<C: RaftCommand> {
    group: Arc<Group>,
    leader_queue: Arc<LeaderQueue<C>>,
    batch_cache: Arc<BatchCache<C>>,
    clock: Arc<dyn TimeSource>,
    counters: Arc<ProposalCounters>,
    role: RoleWatch,
    /// Entries that were submitted to openraft and whose results have not arrived yet.
    in_flight: FutureSet<'static, FinishedEntry>,
}

/// An entry that was applied, or that this leader failed to commit.
struct FinishedEntry {
    /// Identifies the entry's requests, in order.
    keys: Vec<RequestKey>,
    result: Result<Outcomes, Refusal>,
}

impl<C: RaftCommand> EntryWriter<C> {
    pub(crate) fn new(
        group: Arc<Group>,
        leader_queue: Arc<LeaderQueue<C>>,
        batch_cache: Arc<BatchCache<C>>,
        clock: Arc<dyn TimeSource>,
        counters: Arc<ProposalCounters>,
    ) -> Self {
        Self {
            role: group.watch_role(),
            group,
            leader_queue,
            batch_cache,
            clock,
            counters,
            in_flight: FutureSet::default(),
        }
    }

    pub(crate) async fn run(mut self) {
        let stop = self.group.stop.clone();
        let mut last_term = self.role.read(leader_term);
        let max_in_flight = self.group.config.limits.entries_in_flight.max(1);
        // An entry with a wrong time would make expiries fire too early or too late.
        let mut clock_ready = pin!(self.clock.ready().fuse());
        let mut is_clock_ready = false;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(finished) = self.in_flight.next() => self.respond(finished),
                Ok(()) = self.role.changed() => {
                    let term = self.role.read(leader_term);
                    // This node led in `last_term`, and has since lost that leadership.
                    if last_term.is_some() && term != last_term {
                        self.abandon_in_flight();
                    }
                    last_term = term;
                }
                () = &mut clock_ready => is_clock_ready = true,
                requests = self.leader_queue.next_batch(), if is_clock_ready && self.in_flight.len() < max_in_flight => {
                    self.write(requests).await;
                }
            }
        }
        self.leader_queue.close();
    }

    /// Fails all queued and in-flight requests after losing leadership. openraft reports on an
    /// entry only once the next leader has committed or overwritten it, so the callers retry with
    /// that leader instead. A request that was committed after all is recognised by its sequence
    /// number and not applied twice.
    fn abandon_in_flight(&mut self) {
        self.in_flight = FutureSet::default();
        self.batch_cache.clear();
        let leader = self.role.read(current_leader);
        self.leader_queue.refuse_all(&Refusal::NotLeader { leader });
    }

    /// Submits `requests` to openraft as one entry, without waiting for the commit.
    async fn write(&mut self, requests: Vec<Request<C>>) {
        let keys: Vec<_> = requests.iter().map(RequestKey::from_request).collect();
        let batch = Batch {
            time: self.clock.now(),
            requests,
        };
        let encoded = wire::encode_batch(&batch);
        if let Err(refusal) = Refusal::check_size(encoded.len(), MAX_ENTRY_BYTES) {
            let result = Err(refusal);
            return self.respond(FinishedEntry { keys, result });
        }
        let encoded = Bytes::from(wire::finish_entry(&batch, encoded));
        self.counters.entries.fetch_add(1, Relaxed);
        self.batch_cache.put(encoded.clone(), batch);
        // `ff` is openraft's "fire and forget": the result arrives later, on `receiver`.
        let (responder, receiver) = ProgressResponder::complete_only();
        let raft = &self.group.raft;
        let counters = Arc::clone(&self.counters);
        let started = Instant::now();
        let submitted = raft.client_write_ff(Payload(encoded), Some(responder));
        if submitted.await.is_err() {
            let result = Err(Refusal::Stopped);
            return self.respond(FinishedEntry { keys, result });
        }
        self.in_flight.push(async move {
            let result = match receiver.await {
                Ok(Ok(response)) => {
                    counters.commit_latency.observe(started.elapsed(), 1);
                    Ok(response.data)
                }
                Ok(Err(
                    ClientWriteError::ForwardToLeader(forward)
                    | ClientWriteError::LogEntryDiscarded(forward),
                )) => Err(Refusal::NotLeader {
                    leader: forward.leader_id,
                }),
                // A normal entry cannot cause a membership error, and `Err` means that openraft
                // dropped the sender.
                Ok(Err(_)) | Err(_) => Err(Refusal::Stopped),
            };
            FinishedEntry { keys, result }
        });
    }

    /// Sends each request's outcome, or the entry's error, to its callers.
    fn respond(&self, finished: FinishedEntry) {
        // These callers are likely to send again at once, so let the next batch wait for them
        // briefly.
        self.leader_queue.expect_more(finished.keys.len());
        match finished.result {
            Ok(outcomes) => {
                let outcomes = outcomes.into_vec::<C>();
                assert_eq!(
                    outcomes.len(),
                    finished.keys.len(),
                    "expected one outcome per request"
                );
                for (key, outcome) in finished.keys.into_iter().zip(outcomes) {
                    self.leader_queue.respond(key, &Ok(outcome));
                }
            }
            Err(refusal) => {
                for key in finished.keys {
                    self.leader_queue.respond(key, &Err(refusal.clone()));
                }
            }
        }
    }
}
