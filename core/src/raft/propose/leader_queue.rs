//! The leader's queue of requests, from all nodes, that wait to be batched into a Raft entry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use quorate_model::ids::{NodeId, Origin, Sequence};
use quorate_model::limits::MAX_REQUESTS;
use quorate_model::message_log::Urgency;
use quorate_model::protocol::wire::RaftCommand;
use quorate_model::state::command::Request;
use quorate_model::state::reply::RequestOutcome;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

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
/// How long a lingering request waits for those that other nodes have sent at the same tick. It
/// covers the differences between their clocks.
const GATHER_TIMEOUT: Duration = Duration::from_millis(2);
/// A node is expected at each tick for this long after its last lingering request.
const EXPECTED_FOR: Duration = Duration::from_millis(200);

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
    gathering: Gathering,
    is_closed: bool,
}

/// Decides how long the queued requests wait for more, so that the lingering requests of all nodes
/// share an entry.
#[derive(Debug, Default)]
struct Gathering {
    /// When the oldest queued request arrived. `None` if there is none.
    started_at: Option<Instant>,
    /// A queued request is not to wait.
    is_urgent: bool,
    /// When each node's last lingering request arrived.
    senders: BTreeMap<NodeId, Instant>,
}

impl Gathering {
    fn record(&mut self, node: NodeId, urgency: Urgency, now: Instant) {
        self.started_at.get_or_insert(now);
        match urgency {
            Urgency::Immediate => self.is_urgent = true,
            Urgency::Lingering => _ = self.senders.insert(node, now),
        }
    }

    /// The time until which the `queued` requests wait. `None` if they are to be written now.
    fn deadline(&self, queued: usize, now: Instant) -> Option<Instant> {
        let deadline = self.started_at? + GATHER_TIMEOUT;
        // A node has at most one request in the queue.
        let expects_more = queued < self.senders.len();
        (!self.is_urgent && expects_more && now < deadline).then_some(deadline)
    }

    /// Records that the queue has been emptied.
    fn finish(&mut self, now: Instant) {
        self.started_at = None;
        self.is_urgent = false;
        self.senders
            .retain(|_, sent_at| now < *sent_at + EXPECTED_FOR);
    }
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
                gathering: Gathering::default(),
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
        urgency: Urgency,
    ) -> RequestResult<C::Replies> {
        self.check_is_leader()?;
        let receiver = self.enqueue(request, bytes, urgency)?;
        self.arrived.notify_one();
        receiver.await.unwrap_or(Err(Refusal::Stopped))
    }

    fn enqueue(
        &self,
        request: Request<C>,
        bytes: usize,
        urgency: Urgency,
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
        state
            .gathering
            .record(key.origin.node, urgency, Instant::now());
        Ok(receiver)
    }

    /// Waits for requests and returns as many as fit into one entry.
    pub(crate) async fn next_batch(&self) -> Vec<Request<C>> {
        loop {
            if let Some(deadline) = self.gather_deadline() {
                let _ = tokio::time::timeout_at(deadline, self.arrived.notified()).await;
                continue;
            }
            if let Some(expected_len) = self.expected_len() {
                wait_for_batch(expected_len, MAX_IDLE_YIELDS, || self.len()).await;
            }
            let batch = self.try_next_batch();
            if !batch.is_empty() {
                return batch;
            }
            self.arrived.notified().await;
        }
    }

    fn gather_deadline(&self) -> Option<Instant> {
        let state = self.state.lock();
        state
            .gathering
            .deadline(state.waiting.len(), Instant::now())
    }

    /// `None` unless an urgent request is queued. Nodes that linger do not send again at once.
    fn expected_len(&self) -> Option<usize> {
        let state = self.state.lock();
        state.gathering.is_urgent.then_some(state.expected_len)
    }

    fn try_next_batch(&self) -> Vec<Request<C>> {
        let mut state = self.state.lock();
        let count = entry_len(&state.waiting);
        let (batch, sizes): (Vec<_>, Vec<usize>) = state.waiting.drain(..count).unzip();
        state.bytes -= sizes.iter().sum::<usize>();
        if state.waiting.is_empty() {
            state.gathering.finish(Instant::now());
        }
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
            state.gathering = Gathering::default();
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
    use quorate_model::ids::Incarnation;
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
    fn lingering_requests_wait_only_for_nodes_that_have_lingered_lately() {
        let mut now = Instant::now();
        let mut gathering = Gathering::default();
        // Returns whether the queue waits after each of a tick's requests.
        let mut tick = |requests: &[(u64, Urgency)], duration| {
            let mut waits = Vec::new();
            for (queued, (node, urgency)) in (1..).zip(requests) {
                gathering.record(NodeId::new(*node), *urgency, now);
                waits.push(gathering.deadline(queued, now).is_some());
                assert_eq!(gathering.deadline(queued, now + GATHER_TIMEOUT), None);
            }
            gathering.finish(now);
            now += duration;
            waits
        };
        let lingering = [1, 2, 3].map(|node| (node, Urgency::Lingering));
        assert_eq!(tick(&lingering, GATHER_TIMEOUT), [false; 3]);
        assert_eq!(tick(&lingering, GATHER_TIMEOUT), [true, true, false]);
        let urgent = [lingering[0], (2, Urgency::Immediate)];
        assert_eq!(tick(&urgent, EXPECTED_FOR), [true, false]);
        assert_eq!(tick(&lingering[..1], GATHER_TIMEOUT), [true]);
        assert_eq!(tick(&lingering[..1], GATHER_TIMEOUT), [false]);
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
