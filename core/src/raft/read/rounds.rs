//! Batches concurrent linearizable reads into rounds, each of which makes one read-index request.

use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::raft::wire::message::Refusal;

/// The number of entries that a state machine must have applied before it serves a read.
pub(crate) type ReadIndex = u64;
type ResponseSender = oneshot::Sender<Result<ReadIndex, Refusal>>;

/// The handle through which readers join a round. A round serves only readers that joined before it
/// started; giving its result to a later reader would break linearizability.
#[derive(Debug, Clone)]
pub(crate) struct ReadRounds {
    pending: mpsc::Sender<ResponseSender>,
}

/// The background task that runs the rounds, one at a time.
#[derive(Debug)]
pub(crate) struct RoundRunner {
    pending: mpsc::Receiver<ResponseSender>,
}

impl ReadRounds {
    pub(crate) fn new(capacity: usize) -> (Self, RoundRunner) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Self { pending: sender }, RoundRunner { pending: receiver })
    }

    /// Joins the next round and waits for its read index. Fails with `Refusal::Overloaded` if the
    /// queue is full, and with `Refusal::Stopped` if the runner has exited.
    pub(crate) async fn join(&self) -> Result<ReadIndex, Refusal> {
        let (sender, receiver) = oneshot::channel();
        self.pending.try_send(sender).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Refusal::Overloaded,
            mpsc::error::TrySendError::Closed(_) => Refusal::Stopped,
        })?;
        receiver.await.unwrap_or(Err(Refusal::Stopped))
    }
}

impl RoundRunner {
    /// Calls `fetch_read_index` once per round until the node stops.
    pub(crate) async fn run<F: Future<Output = Result<ReadIndex, Refusal>>>(
        mut self,
        stop: CancellationToken,
        mut fetch_read_index: impl FnMut() -> F,
    ) {
        let rounds = async move {
            while let Some(first) = self.pending.recv().await {
                let mut readers = vec![first];
                while let Ok(reader) = self.pending.try_recv() {
                    readers.push(reader);
                }
                let result = fetch_read_index().await;
                for reader in readers {
                    // The reader may have stopped waiting.
                    let _ = reader.send(result.clone());
                }
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = rounds => {}
        }
    }
}
