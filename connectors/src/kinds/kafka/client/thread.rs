//! Creating, polling, querying and dropping a client all block, so none of them happens on the
//! runtime. Its blocking pool is not used either, because a node that stops waits for that.

use std::ops::Deref;
use std::sync::Arc;
use std::thread;

use rdkafka::error::{KafkaError, KafkaResult};
use tokio::sync::oneshot;

use crate::contract::Unavailable;

const THREAD_NAME: &str = "kafka";

/// A handle to a client. The client's own thread drops it once no handle is left.
pub(super) struct Polled<C>(Arc<C>);

impl<C: Send + Sync + 'static> Polled<C> {
    /// Calls `poll` for as long as there is a handle.
    pub(super) async fn start(
        create: impl FnOnce() -> KafkaResult<C> + Send + 'static,
        mut poll: impl FnMut(&C) + Send + 'static,
    ) -> Result<Self, Unavailable> {
        let (sender, receiver) = oneshot::channel();
        thread::Builder::new()
            .name(THREAD_NAME.into())
            .spawn(move || {
                // Keeps OpenSSL from freeing its state at exit, while other threads still use it.
                openssl_sys::init();
                match create().map(Arc::new) {
                    Ok(client) => {
                        let _ = sender.send(Ok(Self(Arc::clone(&client))));
                        while Arc::strong_count(&client) > 1 {
                            poll(&client);
                        }
                    }
                    Err(error) => drop(sender.send(Err(creation_error(error)))),
                }
            })?;
        receiver.await?
    }

    /// Starts a blocking call, which goes on if the receiver is dropped.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&C) -> T + Send + 'static,
    ) -> Result<oneshot::Receiver<T>, Unavailable> {
        let client = Arc::clone(&self.0);
        let (sender, receiver) = oneshot::channel();
        let thread = thread::Builder::new().name(THREAD_NAME.into());
        thread.spawn(move || drop(sender.send(call(&client))))?;
        Ok(receiver)
    }
}

/// Only for the methods that do not block.
impl<C> Deref for Polled<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0
    }
}

fn creation_error(error: KafkaError) -> Unavailable {
    match error {
        // The error's own text quotes the value, which may be a secret.
        KafkaError::ClientConfig(_, _, property, _) => {
            Unavailable::new(format!("the Kafka client rejects its `{property}`"))
        }
        error => error.into(),
    }
}
