//! Limits the number of concurrent join connections and the number of requests on each.
//!
//! When all slots are taken, the oldest connection without a request in progress is evicted, so
//! idle connections cannot lock out a joining node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use crate::rpc::close::{CloseCode, close};
use crate::rpc::service::{Caller, Serve, Service};

/// A joining node sends two requests per connection. The limit makes guessing credentials cost a
/// handshake every few attempts, and stops a guesser from holding a slot.
const MAX_REQUESTS_PER_CONNECTION: u32 = 4;

/// The open join connections, oldest first.
#[derive(Debug, Default)]
pub(crate) struct AdmissionSlots {
    occupants: Mutex<Vec<Arc<SlotOccupant>>>,
}

/// A join connection that holds a slot.
#[derive(Debug)]
struct SlotOccupant {
    quic: quinn::Connection,
    /// The requests being served, which protect the connection from eviction.
    running_requests: AtomicU32,
    request_count: AtomicU32,
}

/// Counts a request as running until dropped. The caller can have a request dropped unfinished, by
/// stopping its stream.
struct RunningRequest(Arc<SlotOccupant>);

/// Guard that frees a connection's slot when dropped.
#[derive(Debug)]
pub(crate) struct AdmissionSlot {
    slots: Arc<AdmissionSlots>,
    occupant: Arc<SlotOccupant>,
}

/// Wraps the request handler of one join connection to count its requests and mark it busy.
pub(crate) struct TrackedHandler {
    occupant: Arc<SlotOccupant>,
    handler: Arc<dyn Serve>,
}

impl AdmissionSlots {
    /// Takes a slot for `quic`, evicting an idle connection if necessary. Returns `None` if all
    /// `capacity` slots are busy.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        quic: quinn::Connection,
        capacity: usize,
    ) -> Option<AdmissionSlot> {
        let mut occupants = self.occupants.lock();
        if occupants.len() >= capacity {
            let idle_index = occupants
                .iter()
                .position(|occupant| occupant.running_requests.load(Ordering::SeqCst) == 0)?;
            let evicted = occupants.remove(idle_index);
            let reason = "idle join connection evicted to make room for another";
            close(&evicted.quic, CloseCode::Refused, reason);
        }
        let occupant = Arc::new(SlotOccupant {
            quic,
            running_requests: AtomicU32::new(0),
            request_count: AtomicU32::new(0),
        });
        occupants.push(Arc::clone(&occupant));
        let slots = Arc::clone(self);
        Some(AdmissionSlot { slots, occupant })
    }
}

impl Serve for TrackedHandler {
    fn serve(&self, caller: Caller, service: Service, request: Bytes) -> BoxFuture<'static, Bytes> {
        let occupant = Arc::clone(&self.occupant);
        if occupant.request_count.fetch_add(1, Ordering::SeqCst) >= MAX_REQUESTS_PER_CONNECTION {
            let reason = "too many requests on a join connection";
            close(&occupant.quic, CloseCode::Refused, reason);
            // The connection is closed, so no response can be sent.
            return std::future::pending().boxed();
        }
        let running = RunningRequest::start(occupant);
        let response = self.handler.serve(caller, service, request);
        response.inspect(move |_| drop(running)).boxed()
    }
}

impl RunningRequest {
    fn start(occupant: Arc<SlotOccupant>) -> Self {
        occupant.running_requests.fetch_add(1, Ordering::SeqCst);
        Self(occupant)
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        self.0.running_requests.fetch_sub(1, Ordering::SeqCst);
    }
}

impl AdmissionSlot {
    pub(crate) fn track(&self, handler: Arc<dyn Serve>) -> TrackedHandler {
        let occupant = Arc::clone(&self.occupant);
        TrackedHandler { occupant, handler }
    }
}

impl Drop for AdmissionSlot {
    fn drop(&mut self) {
        let mut occupants = self.slots.occupants.lock();
        occupants.retain(|occupant| !Arc::ptr_eq(occupant, &self.occupant));
    }
}
