//! Accepts the streams that the remote side of a node-to-node QUIC connection opens, checks that it
//! may use the requested service, and passes them to the request handler.
//!
//! Each stream starts with a *preface*, a few bytes that name the service. A bidirectional stream
//! carries RPCs; a unidirectional (*one-way*) stream carries frames that get no response.

use std::sync::Arc;
use std::time::Duration;

use quinn::{RecvStream, SendStream};

use crate::rpc::channel::{read_preface, serve_stream};
use crate::rpc::close::{CloseCode, ConnectionContext, close};
use crate::rpc::frame::Preface;
use crate::rpc::one_way::OneWayReceiver;
use crate::rpc::service::{Caller, Serve, Service};
use crate::tasks::TaskGroup;

/// A stream that sends no preface within this time is dropped.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the incoming streams of one connection.
#[derive(Clone)]
pub(crate) struct StreamServer {
    /// The QUIC connection, with the means to log a protocol violation and close it.
    pub(crate) context: ConnectionContext,
    /// The remote side: a verified node, or a caller without a certificate.
    pub(crate) caller: Caller,
    pub(crate) handler: Arc<dyn Serve>,
    /// Maximum size of an RPC request.
    pub(crate) max_message_bytes: usize,
    /// Maximum size of a frame on a one-way stream.
    pub(crate) max_one_way_frame_bytes: usize,
}

impl StreamServer {
    /// Spawns a task for each incoming stream until the connection closes.
    pub(crate) async fn run(self, tasks: TaskGroup) {
        loop {
            let server = self.clone();
            tokio::select! {
                biased;
                stream = self.context.quic.accept_bi() => match stream {
                    Ok(stream) => tasks.spawn(server.serve_calls(stream)),
                    Err(_) => return,
                },
                stream = self.context.quic.accept_uni() => match stream {
                    Ok(stream) => tasks.spawn(server.serve_one_way(stream)),
                    Err(_) => return,
                },
            }
        }
    }

    async fn serve_calls(self, (send, mut receive): (SendStream, RecvStream)) {
        let Some(service) = self.read_authorized_service(&mut receive).await else {
            return;
        };
        let (caller, handler) = (self.caller.clone(), Arc::clone(&self.handler));
        let serving = serve_stream(
            caller,
            service,
            (send, receive),
            handler,
            self.max_message_bytes,
        );
        tokio::select! {
            biased;
            // At its limit of concurrent calls, `serve_stream` stops reading the stream and would
            // not notice that the connection has closed.
            _ = self.context.quic.closed() => {}
            result = serving => if let Err(error) = result {
                self.context.close_on_violation(&error);
            },
        }
    }

    async fn serve_one_way(self, mut receive: RecvStream) {
        let Some(service) = self.read_authorized_service(&mut receive).await else {
            return;
        };
        // Unauthenticated callers cannot open unidirectional streams.
        if let Caller::Node(peer) = self.caller {
            let receiver = OneWayReceiver::new(self.context, receive, self.max_one_way_frame_bytes);
            self.handler.receive(peer, service, receiver).await;
        }
    }

    /// Reads the preface and returns the requested service. Closes the connection if the preface is
    /// invalid or the caller may not use the service.
    async fn read_authorized_service(&self, receive: &mut RecvStream) -> Option<Service> {
        let preface = tokio::time::timeout(PREFACE_TIMEOUT, read_preface(receive)).await;
        match preface.ok()?? {
            Ok(Preface { service }) if service.is_allowed_for(&self.caller) => Some(service),
            Ok(Preface { service }) => {
                let reason = format!("{service:?} is not open to this node");
                close(&self.context.quic, CloseCode::NotAllowed, &reason);
                None
            }
            Err(error) => {
                self.context.close_on_violation(&error);
                None
            }
        }
    }
}
