//! Connections between cluster nodes. This file defines `Connection`, an authenticated QUIC
//! connection to one node.
//!
//! Each stream starts with a *preface* that names the *service* it addresses, such as Raft. An RPC
//! *channel* is a bidirectional stream that carries requests and responses; small requests to a
//! service share one channel. A *one-way* stream carries frames that get no response.
//!
//! - `dial`: races the connection attempts to a node's addresses.
//! - `hello`, `handshake`: the identity exchange that follows the TLS handshake.
//! - `directory`: the addresses of nodes.
//! - `backoff`: delays between attempts.

pub(crate) mod backoff;
pub(crate) mod dial;
pub(crate) mod directory;
pub(crate) mod handshake;
pub(crate) mod hello;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::ConnectionError;
use tokio::time::Instant;

use crate::config::TransportLimits;
use crate::rpc::channel::{MAX_SHARED_REQUEST_BYTES, RpcChannel};
use crate::rpc::close::{CloseCode, ConnectionContext, close};
use crate::rpc::link::LinkError;
use crate::rpc::one_way::OneWaySender;
use crate::rpc::service::{KnownPeer, Service};
use crate::rpc::subscription::Subscription;
use crate::tasks::TaskGroup;

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) peer: KnownPeer,
    context: ConnectionContext,
    tasks: TaskGroup,
    max_message_bytes: usize,
    max_one_way_frame_bytes: usize,
    /// The channel that small requests share, for each service.
    channels: Mutex<BTreeMap<Service, Arc<RpcChannel>>>,
    last_activity: Mutex<Activity>,
}

/// The number of datagrams received, and when that number was last seen to change.
#[derive(Debug)]
struct Activity {
    datagrams: u64,
    changed_at: Instant,
}

impl Connection {
    pub(crate) fn new(
        peer: KnownPeer,
        context: ConnectionContext,
        tasks: TaskGroup,
        limits: &TransportLimits,
    ) -> Self {
        Self {
            peer,
            context,
            tasks,
            max_message_bytes: limits.max_message_bytes,
            max_one_way_frame_bytes: limits.max_one_way_frame_bytes,
            channels: Mutex::default(),
            last_activity: Mutex::new(Activity {
                datagrams: 0,
                changed_at: Instant::now(),
            }),
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.context.quic.close_reason().is_none()
    }

    pub(crate) fn close(&self, code: CloseCode, reason: &str) {
        close(&self.context.quic, code, reason);
    }

    pub(crate) fn datagrams_received(&self) -> u64 {
        self.context.quic.stats().udp_rx.datagrams
    }

    /// Whether no datagram has arrived for at least `duration`. Activity is sampled only by this
    /// method, so the silence may be underestimated.
    pub(crate) fn is_silent_for(&self, duration: Duration) -> bool {
        let datagrams = self.datagrams_received();
        let mut last_activity = self.last_activity.lock();
        if last_activity.datagrams != datagrams {
            last_activity.datagrams = datagrams;
            last_activity.changed_at = Instant::now();
        }
        last_activity.changed_at.elapsed() >= duration
    }

    /// Sends a request and waits for its response. Fails with a human-readable reason if the
    /// connection or stream closes.
    pub(crate) async fn call(&self, service: Service, request: Bytes) -> Result<Bytes, String> {
        let channel = if request.len() <= MAX_SHARED_REQUEST_BYTES {
            self.shared_channel(service).await
        } else {
            // A large request gets its own channel, so that it does not hold up the small ones. The
            // channel is dropped when the call ends, which closes its stream.
            self.open_channel(service).await
        };
        let channel = channel.map_err(|error| error.to_string())?;
        let response = channel.call(request).await;
        response.map_err(|_| self.close_reason())
    }

    /// Like `call`, but the further responses follow on the subscription.
    pub(crate) async fn subscribe(
        &self,
        service: Service,
        request: Bytes,
        rpcs: Arc<AtomicU64>,
    ) -> Result<(Bytes, Subscription), String> {
        let channel = self.shared_channel(service).await;
        let channel = channel.map_err(|error| error.to_string())?;
        let subscription = channel.subscribe(request, rpcs).await;
        let mut subscription = subscription.map_err(|_| self.close_reason())?;
        let first = subscription
            .next()
            .await
            .ok_or_else(|| self.close_reason())?;
        Ok((first, subscription))
    }

    /// Why a channel has closed.
    fn close_reason(&self) -> String {
        match self.context.quic.close_reason() {
            Some(ConnectionError::LocallyClosed) => String::from("this node closed the connection"),
            Some(reason) => reason.to_string(),
            None => String::from("the peer closed the stream"),
        }
    }

    /// Returns the channel that small requests to `service` share, opening it if necessary.
    async fn shared_channel(&self, service: Service) -> Result<Arc<RpcChannel>, ConnectionError> {
        if let Some(channel) = self.cached_channel(service) {
            return Ok(channel);
        }
        let new_channel = self.open_channel(service).await?;
        // A concurrent caller may have opened a channel meanwhile; use that one.
        if let Some(channel) = self.cached_channel(service) {
            return Ok(channel);
        }
        let mut channels = self.channels.lock();
        channels.insert(service, Arc::clone(&new_channel));
        Ok(new_channel)
    }

    fn cached_channel(&self, service: Service) -> Option<Arc<RpcChannel>> {
        let channel = self.channels.lock().get(&service).cloned();
        channel.filter(|channel| !channel.is_closed())
    }

    pub(crate) async fn open_one_way(&self, service: Service) -> Result<OneWaySender, LinkError> {
        let quic = self.context.quic.clone();
        OneWaySender::open(self.peer.node, quic, service, self.max_one_way_frame_bytes).await
    }

    async fn open_channel(&self, service: Service) -> Result<Arc<RpcChannel>, ConnectionError> {
        let stream = self.context.quic.open_bi().await?;
        let limit = self.max_message_bytes;
        let channel = RpcChannel::open(&self.tasks, &self.context, service, stream, limit);
        Ok(Arc::new(channel))
    }
}
