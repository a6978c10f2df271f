//! The leader's queue of requests, from all nodes, that wait to be batched into a Raft entry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_model::ids::{Origin, Sequence};
use quorate_model::limits::MAX_REQUESTS;
use quorate_model::protocol::wire::RaftCommand;
use quorate_model::state::command::Request;
use quorate_model::state::reply::RequestOutcome;
use tokio::sync::{Notify, oneshot};

use crate::config::MAX_REQUEST_BYTES;
use crate::raft::batching::wait_for_batch;
use crate::raft::group::Group;
use crate::raft::types::{ServerMetricsWatch, current_leader};
use crate::raft::wire::message::Refusal;

/// Requests are merged only up to this many commands. Applying an entry blocks the readers of the
/// state, and with millions of sessions a command takes tens of microseconds in cache misses.
const MAX_ENTRY_COMMANDS: usize = 1_024;
/// How many times in a row to yield to other tasks, with no new request arriving, before writing a
/// batch. A proposing node yields in the same way while it collects commands into a request. This
/// limit must be higher than that node's, or the batch would be written before the request arrives.
const MAX_IDLE_YIELDS: u32 = 24;
/// Maximum number of callers that wait for the same request: the original and its retries. A
/// further retry evicts the oldest caller.
const MAX_CALLERS_PER_REQUEST: usize = 4;

pub(crate) type RequestResult<R> = Result<RequestOutcome<R>, Refusal>;

/// Identifies a request across retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestKey {
    origin: Origin,
    sequence: Sequence,
}

/// Requests waiting to be written to the log, bounded by count and bytes; when full, new requests
/// fail with `Overloaded`. A retry of a queued or in-flight request shares its result.
pub(crate) struct LeaderQueue<C: RaftCommand> {
    group: Arc<Group>,
    server_metrics: ServerMetricsWatch,
    state: Mutex<State<C>>,
    arrived: Notify,
}

struct State<C: RaftCommand> {
    /// The callers of every queued or in-flight request.
    callers: BTreeMap<RequestKey, Vec<oneshot::Sender<RequestResult<C::Replies>>>>,
    /// Queued requests and their sizes in bytes, in arrival order.
    waiting: VecDeque<(Request<C>, usize)>,
    /// The total size of the requests in `waiting`.
    bytes: usize,
    /// The queue length that is likely to be reached soon, because nodes that get a response often
    /// send their next request at once; see [`wait_for_batch`].
    expected_len: usize,
    is_closed: bool,
}

impl RequestKey {
    pub(crate) fn from_request<C>(request: &Request<C>) -> Self {
        Self {
            origin: request.origin,
            sequence: request.sequence,
        }
    }
}

impl<C: RaftCommand> LeaderQueue<C> {
    pub(crate) fn new(group: Arc<Group>) -> Self {
        Self {
            server_metrics: group.raft.server_metrics(),
            group,
            state: Mutex::new(State {
                callers: BTreeMap::new(),
                waiting: VecDeque::new(),
                bytes: 0,
                expected_len: 0,
                is_closed: false,
            }),
            arrived: Notify::new(),
        }
    }

    /// Queues the request and waits for its outcome. `bytes` is its encoded size, or an upper
    /// bound on that.
    pub(crate) async fn submit(
        &self,
        request: Request<C>,
        bytes: usize,
    ) -> RequestResult<C::Replies> {
        self.check_is_leader()?;
        let receiver = self.enqueue(request, bytes)?;
        self.arrived.notify_one();
        receiver.await.unwrap_or(Err(Refusal::Stopped))
    }

    fn enqueue(
        &self,
        request: Request<C>,
        bytes: usize,
    ) -> Result<oneshot::Receiver<RequestResult<C::Replies>>, Refusal> {
        Refusal::check_size(bytes, MAX_REQUEST_BYTES)?;
        let key = RequestKey::from_request(&request);
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Refusal::Stopped);
        }
        if let Some(callers) = state.callers.get_mut(&key) {
            callers.retain(|caller| !caller.is_closed());
            if callers.len() == MAX_CALLERS_PER_REQUEST {
                callers.remove(0);
            }
            callers.push(sender);
            return Ok(receiver);
        }
        let limits = &self.group.config.limits;
        if state.waiting.len() >= limits.leader_queue_requests
            || state.bytes + bytes > limits.leader_queue_bytes
        {
            return Err(Refusal::Overloaded);
        }
        state.callers.insert(key, vec![sender]);
        state.waiting.push_back((request, bytes));
        state.bytes += bytes;
        Ok(receiver)
    }

    /// Waits for requests and returns as many as fit into one entry.
    pub(crate) async fn next_batch(&self) -> Vec<Request<C>> {
        loop {
            let expected_len = self.state.lock().expected_len;
            if self.len() > 0 {
                wait_for_batch(expected_len, MAX_IDLE_YIELDS, || self.len()).await;
            }
            let batch = self.try_next_batch();
            if !batch.is_empty() {
                return batch;
            }
            self.arrived.notified().await;
        }
    }

    fn try_next_batch(&self) -> Vec<Request<C>> {
        let mut state = self.state.lock();
        let count = entry_len(&state.waiting);
        let (batch, sizes): (Vec<_>, Vec<usize>) = state.waiting.drain(..count).unzip();
        state.bytes -= sizes.iter().sum::<usize>();
        batch
    }

    /// Records how many requests are about to complete, so that the next batch briefly waits for
    /// their nodes to send new ones.
    pub(crate) fn expect_more(&self, requests: usize) {
        let mut state = self.state.lock();
        state.expected_len = state.waiting.len() + requests;
    }

    pub(crate) fn respond(&self, key: RequestKey, result: &RequestResult<C::Replies>) {
        let callers = self.state.lock().callers.remove(&key).unwrap_or_default();
        for caller in callers {
            // The caller may have stopped waiting.
            let _ = caller.send(result.clone());
        }
    }

    /// Fails all queued and in-flight requests. They may still be applied, so callers retry with
    /// the same sequence number.
    pub(crate) fn refuse_all(&self, refusal: &Refusal) {
        let callers = {
            let mut state = self.state.lock();
            state.waiting.clear();
            state.bytes = 0;
            state.expected_len = 0;
            std::mem::take(&mut state.callers)
        };
        for caller in callers.into_values().flatten() {
            let _ = caller.send(Err(refusal.clone()));
        }
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.refuse_all(&Refusal::Stopped);
    }

    /// The number of queued requests, excluding those in flight.
    fn len(&self) -> usize {
        self.state.lock().waiting.len()
    }

    fn check_is_leader(&self) -> Result<(), Refusal> {
        let leader = current_leader(&self.server_metrics.borrow_watched());
        if leader == Some(self.group.node().get()) {
            return Ok(());
        }
        Err(Refusal::NotLeader { leader })
    }
}

/// How many of the waiting requests go into the next entry. The first always does.
fn entry_len<C>(waiting: &VecDeque<(Request<C>, usize)>) -> usize {
    let mut commands = 0;
    let mut bytes = 0;
    let fitting = waiting
        .iter()
        .take(MAX_REQUESTS)
        .take_while(|(request, size)| {
            commands += request.commands.len();
            bytes += size;
            commands <= MAX_ENTRY_COMMANDS && bytes <= MAX_REQUEST_BYTES
        });
    fitting.count().max(1).min(waiting.len())
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{Incarnation, NodeId};
    use quorate_model::state::command::Command;

    use super::*;

    fn request(commands: usize) -> Request {
        Request {
            origin: Origin {
                node: NodeId::new(1),
                incarnation: Incarnation::new(1),
            },
            sequence: Sequence::new(1),
            commands: vec![Command::Barrier; commands],
        }
    }

    #[test]
    fn entry_is_limited_by_commands_but_holds_at_least_one_request() {
        let len = |counts: &[usize]| {
            entry_len(&counts.iter().map(|count| (request(*count), 1)).collect())
        };
        assert_eq!(len(&[]), 0);
        assert_eq!(len(&[1, MAX_ENTRY_COMMANDS - 1, 1]), 2);
        assert_eq!(len(&[MAX_ENTRY_COMMANDS + 1, 1]), 1);
    }
}
