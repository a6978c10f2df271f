//! Frames one way, in order: for what a node sends faster than it could ask.
//!
//! ```text
//! send ─ one buffer ══ stream ══ chunks ─ receive
//! ```
//!
//! Nothing is answered, so nothing has to be remembered for an answer. A receiver
//! that does not read holds the sender up, by the window of the stream.

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use quorate_model::ids::NodeId;

use crate::rpc::frame::{FrameError, FrameKind, FrameReader, FrameRef, Preface, gather};
use crate::rpc::link::LinkError;
use crate::rpc::server::Host;

/// Chunks that are taken from the stream at once; one is a packet's worth.
const CHUNKS: usize = 64;

/// The sending end of a flow.
#[derive(Debug)]
pub struct OneWaySender {
    to: NodeId,
    quic: Connection,
    /// None once a write was given up half-way: what follows could not be read.
    stream: Option<SendStream>,
    limit: usize,
    next: u64,
}

/// The receiving end of a flow.
pub struct OneWayReceiver {
    host: Host,
    stream: RecvStream,
    reader: FrameReader,
    next: u64,
}

/// A flow that ended without having been finished. What came before is whole.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OneWayError {
    #[error("the sender is gone: {0}")]
    Cut(String),
    #[error("the sender broke the protocol: {0}")]
    Broken(String),
}

impl OneWaySender {
    pub(crate) async fn open(
        to: NodeId,
        quic: Connection,
        preface: Preface,
        limit: usize,
    ) -> Result<Self, LinkError> {
        let mut flow = Self {
            to,
            quic,
            stream: None,
            limit,
            next: 0,
        };
        let opened = flow.quic.open_uni().await;
        let mut stream = opened.map_err(|error| flow.failed(&error))?;
        let written = stream.write_all(&preface.encode()).await;
        written.map_err(|error| flow.failed(&error))?;
        flow.stream = Some(stream);
        Ok(flow)
    }

    /// Sends all of them in one go. They are on their way when this returns; after
    /// an error, or when the future was dropped, the flow is over and it is unknown
    /// how many arrived.
    pub async fn send(&mut self, bodies: &[Bytes]) -> Result<(), LinkError> {
        let (to, limit) = (self.to, self.limit);
        if let Some(body) = bodies.iter().find(|body| body.len() > limit) {
            let bytes = body.len();
            return Err(LinkError::TooLarge { to, bytes, limit });
        }
        let mut stream = self.take_stream()?;
        let first = self.next;
        self.next += bodies.len() as u64;
        let frames = (first..).zip(bodies).map(|(call, body)| FrameRef {
            kind: FrameKind::OneWay,
            call,
            body,
        });
        let mut chunks = Vec::new();
        gather(frames, &mut chunks);
        let written = stream.write_all_chunks(&mut chunks).await;
        written.map_err(|error| self.failed(&error))?;
        self.stream = Some(stream);
        Ok(())
    }

    /// Returns when nobody takes the flow any more: for a sender that has nothing to send.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static {
        let stopped = self.stream.as_ref().map(SendStream::stopped);
        async move {
            if let Some(stopped) = stopped {
                let _ = stopped.await;
            }
        }
    }

    /// Ends the flow, and returns when the other side's machine has all of it.
    pub async fn finish(mut self) -> Result<(), LinkError> {
        let mut stream = self.take_stream()?;
        stream.finish().map_err(|error| self.failed(&error))?;
        match stream.stopped().await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(self.failed(&"the other side does not take the flow")),
            Err(error) => Err(self.failed(&error)),
        }
    }

    fn take_stream(&mut self) -> Result<SendStream, LinkError> {
        let stream = self.stream.take();
        stream.ok_or_else(|| self.failed(&"the flow is over"))
    }

    /// Why a connection ended says more than that it did.
    fn failed(&self, error: &impl ToString) -> LinkError {
        let reason = self.quic.close_reason();
        LinkError::Unreachable {
            to: self.to,
            detail: reason.map_or_else(|| error.to_string(), |reason| reason.to_string()),
        }
    }
}

impl OneWayReceiver {
    pub(crate) fn new(host: Host, stream: RecvStream) -> Self {
        Self {
            reader: FrameReader::new(FrameKind::OneWay, host.flow_limit),
            host,
            stream,
            next: 0,
        }
    }

    /// Waits for frames and appends all that are whole, in the order in which
    /// they were sent. None come after 0, the orderly end. Dropping the future
    /// loses nothing.
    pub async fn receive(&mut self, bodies: &mut Vec<Bytes>) -> Result<usize, OneWayError> {
        let had = bodies.len();
        loop {
            while let Some(body) = self.take_whole()? {
                bodies.push(body);
            }
            if bodies.len() > had || !self.read().await? {
                return Ok(bodies.len() - had);
            }
        }
    }

    /// Waits for the next frame alone; none comes after the orderly end.
    pub(crate) async fn receive_one(&mut self) -> Result<Option<Bytes>, OneWayError> {
        loop {
            let body = self.take_whole()?;
            if body.is_some() || !self.read().await? {
                return Ok(body);
            }
        }
    }

    /// Says whether there is anything more.
    async fn read(&mut self) -> Result<bool, OneWayError> {
        let mut chunks = [const { Bytes::new() }; CHUNKS];
        let read = self.stream.read_chunks(&mut chunks).await;
        let read = read.map_err(|error| OneWayError::Cut(error.to_string()))?;
        let Some(read) = read else {
            return match self.reader.is_empty() {
                true => Ok(false),
                false => Err(OneWayError::Cut(String::from("it ended within a frame"))),
            };
        };
        for chunk in chunks.into_iter().take(read) {
            self.reader.push(chunk);
        }
        Ok(true)
    }

    fn take_whole(&mut self) -> Result<Option<Bytes>, OneWayError> {
        let frame = match self.reader.next() {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(None),
            Err(error) => return Err(self.broken(&error)),
        };
        if frame.call != self.next {
            let (expected, found) = (self.next, frame.call);
            return Err(self.broken(&FrameError::OutOfOrder { expected, found }));
        }
        self.next += 1;
        Ok(Some(frame.body))
    }

    fn broken(&self, error: &FrameError) -> OneWayError {
        self.host.line.end_broken(error);
        OneWayError::Broken(error.to_string())
    }
}
