//! Fixtures shared by the transport tests. Nodes are cores of cluster 1 unless customised.

use std::fmt::Display;
use std::net::UdpSocket;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_test_support::transport::{Node, NodeBuilder, new_ca, test_config};
use quorate_transport::{
    Caller, CertificateAuthority, Environment, JoinConnection, JoinConnectionError, KnownPeer,
    OneWayReceiver, Serve, Service, TransportConfig, Trust,
};
use tokio::sync::watch;

pub(crate) fn start(id: u64, ca: &CertificateAuthority) -> Node {
    NodeBuilder::new(id, ca).start()
}

pub(crate) fn start_with(
    id: u64,
    ca: &CertificateAuthority,
    customise: impl FnOnce(&mut NodeBuilder<'_>),
) -> Node {
    let mut builder = NodeBuilder::new(id, ca);
    customise(&mut builder);
    builder.start()
}

/// Starts nodes 1 and 2. Only node 1 is given the other's address.
pub(crate) fn start_pair() -> (Node, Node) {
    start_pair_with(|_| ())
}

/// Like `start_pair`, and customises node 2.
pub(crate) fn start_pair_with(customise: impl FnOnce(&mut NodeBuilder<'_>)) -> (Node, Node) {
    let ca = new_ca(1);
    let node1 = start(1, &ca);
    let node2 = start_with(2, &ca, customise);
    node1.add_peer(&node2);
    (node1, node2)
}

pub(crate) async fn join(to: &Node, trust: Trust) -> Result<JoinConnection, JoinConnectionError> {
    join_at(&to.address, &test_config(), trust).await
}

pub(crate) async fn join_at(
    address: &str,
    config: &TransportConfig,
    trust: Trust,
) -> Result<JoinConnection, JoinConnectionError> {
    let environment = Environment::system(1);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let socket = environment.runtime.wrap_udp_socket(socket).unwrap();
    JoinConnection::connect(&environment, config, socket, &[address.to_owned()], trust).await
}

#[track_caller]
pub(crate) fn assert_contains(error: &impl Display, expected: &str) {
    let message = error.to_string();
    assert!(message.contains(expected), "no {expected:?} in: {message}");
}

/// Returns a handler that passes each one-way stream to `receive`.
pub(crate) fn on_stream<F>(
    receive: impl Fn(KnownPeer, Service, OneWayReceiver) -> F + Send + Sync + 'static,
) -> Arc<dyn Serve>
where
    F: Future<Output = ()> + Send + 'static,
{
    Arc::new(StreamHandler(receive))
}

struct StreamHandler<R>(R);

impl<R, F> Serve for StreamHandler<R>
where
    R: Fn(KnownPeer, Service, OneWayReceiver) -> F + Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(Bytes::new()))
    }

    fn receive(
        &self,
        from: KnownPeer,
        service: Service,
        stream: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        Box::pin((self.0)(from, service, stream))
    }
}

/// Answers empty requests and hangs on all others. Counts the handlers that hang.
pub(crate) struct HangingHandler(watch::Sender<usize>);

impl HangingHandler {
    pub(crate) fn create() -> (Arc<dyn Serve>, watch::Receiver<usize>) {
        let (count, running) = watch::channel(0);
        (Arc::new(Self(count)), running)
    }
}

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
