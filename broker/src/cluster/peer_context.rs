//! The parts of a running broker that `Peers` needs to handle cluster events and incoming frames.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_model::ids::NodeId;
use quorate_model::timing::Timing;

use super::{Lease, LivePolicy, LogClient};
use crate::internode::control_plane::ControlPlane;
use crate::state::mailbox::Mailboxes;
use crate::telemetry::metrics::Metrics;
use crate::util::{Clock, LogThrottle};

pub(crate) struct PeerContext {
    pub(super) control: Arc<dyn ControlPlane>,
    pub(super) mailboxes: Arc<Mailboxes>,
    pub(super) lease: Arc<Lease>,
    pub(super) policy: Arc<LivePolicy>,
    pub(super) log: Arc<LogClient>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) clock: Clock,
    pub(super) timing: Timing,
    rejected_frame_warning: LogThrottle,
}

impl PeerContext {
    pub(crate) fn new(
        control: &Arc<dyn ControlPlane>,
        mailboxes: &Arc<Mailboxes>,
        lease: &Arc<Lease>,
        policy: &Arc<LivePolicy>,
        log: &Arc<LogClient>,
        metrics: &Arc<Metrics>,
        (clock, timing): (Clock, Timing),
    ) -> Self {
        Self {
            control: Arc::clone(control),
            mailboxes: Arc::clone(mailboxes),
            lease: Arc::clone(lease),
            policy: Arc::clone(policy),
            log: Arc::clone(log),
            metrics: Arc::clone(metrics),
            clock,
            timing,
            rejected_frame_warning: LogThrottle::default(),
        }
    }

    /// Counts and logs a frame from another node that violated the forwarding protocol.
    pub(crate) fn report_rejected_frame(&self, from: NodeId, detail: &dyn std::fmt::Display) {
        self.metrics.rejected_frames.fetch_add(1, Ordering::Relaxed);
        if self.rejected_frame_warning.should_log(self.clock.now()) {
            tracing::warn!(node = %from, %detail, "rejected invalid frame from peer");
        }
    }
}
