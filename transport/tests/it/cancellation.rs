//! Tests that a call which the caller abandons stops running on the server.

use bytes::Bytes;
use futures::future::join_all;
use quorate_test_support::transport::SECOND;
use quorate_transport::Service;
use tokio::time::timeout;

use crate::common::{HangingHandler, start_pair_with};

/// Starts `call_count` calls, abandons all of them once `min_running` handlers run, and checks that
/// the handlers stop and the connection still works.
async fn assert_abandoned_calls_are_cancelled(
    call_count: usize,
    min_running: usize,
    request_bytes: usize,
) {
    let (handler, mut running) = HangingHandler::create();
    let (client, server) = start_pair_with(|node| node.handler = handler);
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
