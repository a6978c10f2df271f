//! An in-process QUIC endpoint that identifies itself as a replicant. Only cores admit new nodes,
//! so tests use it as an invalid join target.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_test_support::transport::{NodeBuilder, new_ca};
use quorate_transport::{CaFingerprint, Caller, JoinToken, Serve, Service, Transport};
use tokio::runtime::Runtime;

const NAME: &str = "rep1@127.0.0.1";

pub(crate) struct StubReplicant {
    /// The stub's address as `NAME@HOST:PORT`, the format of `node join --core`.
    pub(crate) core_address: String,
    /// A token for joining as a core. It carries the fingerprint of the stub's CA, so that the
    /// joining node trusts the stub's certificate.
    pub(crate) token: String,
    runtime: Runtime,
    transport: Transport,
}

/// Request handler that fails the test: no node should send a request to the stub.
struct PanicOnRequest;

impl Serve for PanicOnRequest {
    fn serve(&self, caller: Caller, service: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        panic!("unexpected {service:?} request from {caller:?} to a replicant")
    }
}

impl StubReplicant {
    /// Starts the node-to-node transport as node 1 of a made-up cluster with a CA of its own.
    pub(crate) fn start() -> Self {
        let ca = new_ca(1);
        let runtime = Runtime::new().unwrap();
        let _runtime_guard = runtime.enter();
        let node = NodeBuilder {
            roles: Roles::Replicant,
            modify_hello: |hello| hello.name = NodeName::new(NAME).unwrap(),
            handler: Arc::new(PanicOnRequest),
            ..NodeBuilder::new(1, &ca)
        }
        .start();
        let (_, port) = node.address.rsplit_once(':').unwrap();
        let ca_fingerprint = CaFingerprint::from_certificate(ca.certificate());
        let token = JoinToken::generate(TokenRole::Core, ca_fingerprint).unwrap();
        Self {
            core_address: format!("{NAME}:{port}"),
            token: token.reveal(),
            transport: node.transport,
            runtime,
        }
    }
}

impl Drop for StubReplicant {
    fn drop(&mut self) {
        let shutdown = self.transport.shutdown(Duration::ZERO);
        self.runtime.block_on(shutdown.boxed());
    }
}
