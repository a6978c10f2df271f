//! Accepts the streams that the remote side of a node-to-node QUIC connection opens, checks that it
//! may use the requested service, and passes them to the request handler.

use std::sync::Arc;
use std::time::Duration;

use quinn::{RecvStream, SendStream};

use crate::rpc::channel::serve_stream;
use crate::rpc::close::{CloseCode, ConnectionContext, close};
use crate::rpc::frame::{PREFACE_BYTES, decode_preface};
use crate::rpc::one_way::OneWayReceiver;
use crate::rpc::service::{Caller, Serve, Service};
use crate::tasks::TaskGroup;

/// A stream that sends no preface within this time is dropped.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the incoming streams of one connection.
#[derive(Clone)]
pub(crate) struct StreamServer {
    pub(crate) context: ConnectionContext,
    pub(crate) caller: Caller,
    pub(crate) handler: Arc<dyn Serve>,
    pub(crate) max_message_bytes: usize,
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
        let caller = self.caller.clone();
        let handler = Arc::clone(&self.handler);
        let stream = (send, receive);
        let limit = self.max_message_bytes;
        let serving = serve_stream(caller, service, stream, handler, limit);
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
        let mut preface = [0; PREFACE_BYTES];
        let read = tokio::time::timeout(PREFACE_TIMEOUT, receive.read_exact(&mut preface));
        read.await.ok()?.ok()?;
        match decode_preface(preface) {
            Ok(service) if service.is_allowed_for(&self.caller) => Some(service),
            Ok(service) => {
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
