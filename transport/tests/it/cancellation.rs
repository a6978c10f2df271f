//! Tests that a call which the caller abandons stops running on the server.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use quorate_test_support::transport::{NodeBuilder, SECOND, new_ca};
use quorate_transport::{Caller, Serve, Service};
use tokio::sync::watch;
use tokio::time::timeout;

/// Answers empty requests and hangs on all others. Counts the handlers that hang.
struct HangingHandler(watch::Sender<usize>);

/// Decrements the count of running handlers when dropped.
struct RunningGuard(watch::Sender<usize>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl Serve for HangingHandler {
    fn serve(&self, _: Caller, _: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let count = self.0.clone();
        Box::pin(async move {
            if request.is_empty() {
                return request;
            }
            count.send_modify(|count| *count += 1);
            let _running = RunningGuard(count);
            std::future::pending().await
        })
    }
}

/// Starts `call_count` calls, abandons all of them once `min_running` handlers run, and checks that
/// the handlers stop and the connection still works.
async fn assert_abandoned_calls_are_cancelled(
    call_count: usize,
    min_running: usize,
    request_bytes: usize,
) {
    // The certificate authority of cluster 1. The client is node 1 and the server is node 2.
    let ca = new_ca(1);
    let (count, mut running) = watch::channel(0);
    let mut server = NodeBuilder::new(2, &ca);
    server.handler = Arc::new(HangingHandler(count));
    let (client, server) = (NodeBuilder::new(1, &ca).start(), server.start());
    client.add_peer(&server);
    // The handler ignores the service, so the choice of `Service::Log` does not matter.
    let call = |bytes| {
        let request = Bytes::from(vec![0; bytes]);
        client
            .transport
            .call(server.id, Service::Log, request, 60 * SECOND)
    };
    call(0).await.unwrap();

    // Leaving the `select!` drops the futures of the calls, which abandons them.
    tokio::select! {
        results = join_all((0..call_count).map(|_| call(request_bytes))) => panic!("{:?}", results[0]),
        _ = running.wait_for(|count| *count >= min_running) => {}
    }

    let stopped = timeout(30 * SECOND, running.wait_for(|count| *count == 0));
    assert!(
        stopped.await.is_ok(),
        "abandoned handlers are still running"
    );
    call(0).await.unwrap();
}

#[tokio::test]
async fn abandoned_call_is_cancelled() {
    assert_abandoned_calls_are_cancelled(1, 1, 10).await;
}

/// Requests above 16 KiB get a stream of their own instead of sharing one.
#[tokio::test]
async fn abandoned_call_on_a_dedicated_stream_is_cancelled() {
    assert_abandoned_calls_are_cancelled(1, 1, 100_000).await;
}

#[tokio::test]
async fn calls_are_cancelled_while_the_stream_is_saturated() {
    assert_abandoned_calls_are_cancelled(5_000, 1_000, 10).await;
}
