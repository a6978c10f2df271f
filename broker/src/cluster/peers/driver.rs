//! The network tasks that forward messages between brokers: a send loop for each link to another
//! node, and a receive loop for each incoming stream.
//!
//! The send loop reconnects with backoff and resends unacknowledged batches. If the peer cannot be
//! reached directly, it relays through a core node.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::cluster::hints::HintStatus;
use quorate_model::ids::{NodeId, Origin};
use quorate_model::state::command::Command;
use quorate_model::state::reply::Reply;
use quorate_transport::{Backoff, OneWayReceiver, OneWaySender, SendMeter, Service, Transport};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::PeersInner;
use crate::cluster::PeerContext;
use crate::internode::peers::{
    BatchKey, BatchStatus, Frame, PeerReceiver, PeerSender, ReceivedBatch,
};
use crate::state::mailbox::ReactorEvent;
use crate::telemetry::metrics::RelayGuard;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to check that a peer is still acknowledging batches. Also how often to check whether a
/// congested mailbox has drained.
const CHECK_INTERVAL: Duration = Duration::from_millis(750);
/// How often to retry the direct route while relaying. This adds no dials: without a connection, a
/// probe only learns the result of the transport's latest one.
const DIRECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A direct route is *flapping* if it fails within this time after the link has returned to it.
const FLAP_WINDOW: Duration = Duration::from_secs(5);
/// Replaces `DIRECT_RETRY_INTERVAL` for a flapping route, because each switch resends all batches.
const FLAPPING_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A link counts as faulty once it has been relayed for this long. Until then, the peer may only be
/// restarting.
const RELAY_FAULT_DELAY: Duration = Duration::from_secs(2);
/// A node that has just joined may receive a stream before its broker has started. It then waits
/// this long before reading the stream. If the broker has still not started, the stream is rejected
/// and the peer sends its batches again.
const BROKER_STARTUP_DELAY: Duration = Duration::from_millis(50);

/// Drives the sending end of a link until it is closed.
pub(super) async fn run_link(inner: Arc<PeersInner>, sender: Arc<PeerSender>) {
    tokio::select! {
        biased;
        () = send_loop(&inner, &sender) => {}
        () = watch_for_stalls(&inner, &sender) => {}
    }
}

/// Ticks the sender while it is not settled, and commits its reports about hints.
async fn watch_for_stalls(inner: &PeersInner, sender: &PeerSender) {
    while !sender.is_closed() {
        if sender.is_settled() {
            sender.unsettled.notified().await;
        }
        tokio::time::sleep(tick_interval(inner)).await;
        let sent_bytes = sender
            .meter
            .lock()
            .as_mut()
            .map_or(0, SendMeter::take_bytes);
        let (events, report) = sender.tick(sent_bytes);
        inner.notify_reactors(events);
        if let Some(status) = report {
            let is_committed = report_hints(inner, sender.peer, status).await;
            inner.notify_reactors(sender.on_reported(is_committed));
        }
    }
}

fn tick_interval(inner: &PeersInner) -> Duration {
    let timing = inner.broker().map(|broker| broker.timing);
    timing.unwrap_or_default().heartbeat_interval
}

/// Returns whether the report has been committed. Without a quorum, this waits.
async fn report_hints(inner: &PeersInner, peer: Origin, status: HintStatus) -> bool {
    // All links stall together if this node is cut off. They must not fill the proposal queue.
    let _turn = inner.hint_reports.lock().await;
    let (done, outcome) = oneshot::channel();
    if let Some(broker) = inner.broker() {
        let on_outcome = move |outcome| drop(done.send(outcome));
        let commands = vec![Command::ReportHints { peer, status }];
        broker.control.propose(commands, Box::new(on_outcome));
    } else {
        return false;
    }
    if !matches!(outcome.await, Ok(Ok(committed)) if committed.replies == [Reply::Done]) {
        return false;
    }
    let node = peer.node;
    match status {
        HintStatus::Held => {
            tracing::warn!(%node, "peer is not acknowledging messages; buffering them for it");
        }
        HintStatus::Overflowed => tracing::warn!(
            %node,
            "buffer for an unresponsive peer overflowed; it will disconnect its subscribers"
        ),
        HintStatus::Delivered => tracing::info!(%node, "peer has received its buffered messages"),
    }
    true
}

/// Sends the link's frames, reconnecting as needed, until the link is closed.
async fn send_loop(inner: &PeersInner, sender: &PeerSender) {
    let mut relay_attempts = 0;
    let mut restored_at: Option<Instant> = None;
    let mut backoff = Backoff::default();
    while !sender.is_closed() {
        // Connect only when there is something to send.
        if !sender.has_unsent() {
            sender.changed.notified().await;
            continue;
        }
        let Some((transport, _)) = inner.network() else {
            return;
        };
        let peer = sender.peer.node;
        let started = Instant::now();
        let was_reachable = match transport
            .open_one_way(peer, Service::Messages, CONNECT_TIMEOUT)
            .await
        {
            Ok(stream) => tokio::select! {
                () = send_frames(inner, sender, stream) => true,
                () = wait_until_unresponsive(sender, &transport) => false,
            },
            Err(error) => {
                tracing::debug!(%error, "failed to open stream to peer");
                false
            }
        };
        prepare_resend(inner, sender);
        if !was_reachable {
            // The reactors must know if a congested peer becomes unreachable: they then drop QoS 0
            // messages for it instead of pausing their publishers.
            inner.notify_reactors(sender.mark_unreachable());
            relay_attempts += 1;
            if let Some(core) = inner.pick_relay(peer, relay_attempts) {
                let is_flapping = restored_at.is_some_and(|at| at.elapsed() < FLAP_WINDOW);
                let retry_interval = if is_flapping {
                    FLAPPING_RETRY_INTERVAL
                } else {
                    DIRECT_RETRY_INTERVAL
                };
                let is_restored =
                    send_via_relay(core, retry_interval, inner, sender, &transport).await;
                prepare_resend(inner, sender);
                if is_restored {
                    // Publishers are waiting, and the peer has just responded.
                    restored_at = Some(Instant::now());
                    backoff.reset();
                    continue;
                }
            }
        }
        // Back off only while attempts end quickly.
        if started.elapsed() >= CONNECT_TIMEOUT {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Queues all unacknowledged batches again, with this node's member counts and its acks of the
/// peer's batches, since they may have been lost with the connection.
fn prepare_resend(inner: &PeersInner, sender: &PeerSender) {
    *sender.meter.lock() = None;
    sender.rewind();
    sender.reset_member_counts(&inner.own_counts.lock());
    sender.queue_acks(&inner.receiver(sender.peer.node).acks());
}

/// Returns when the peer is suspected of having failed, for example because it has stopped
/// acknowledging, and does not answer a probe either. The connection's own timeout could take much
/// longer to detect this.
async fn wait_until_unresponsive(sender: &PeerSender, transport: &Transport) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if sender.take_probe_due() && !probe(sender.peer.node, transport).await {
            return tracing::debug!(node = %sender.peer.node, "peer is unresponsive");
        }
    }
}

/// Returns whether the node responds to a direct request.
async fn probe(node: NodeId, transport: &Transport) -> bool {
    transport.probe_forwarding(node, CONNECT_TIMEOUT).await
}

/// Sends through `core` until the relay fails or the peer is directly reachable again. Returns true
/// in the latter case.
async fn send_via_relay(
    core: NodeId,
    retry_interval: Duration,
    inner: &PeersInner,
    sender: &PeerSender,
    transport: &Transport,
) -> bool {
    let Ok(stream) = transport
        .open_relayed(core, sender.peer.node, CONNECT_TIMEOUT)
        .await
    else {
        return false;
    };
    let broker = inner.broker();
    // Counts this peer as relayed in the metrics until the function returns.
    let _relay_guard = broker.map(|broker| RelayGuard::new(&broker.metrics));
    let started = Instant::now();
    let direct_route_restored = async {
        loop {
            tokio::time::sleep(retry_interval).await;
            let is_lasting = started.elapsed() >= RELAY_FAULT_DELAY;
            if probe(sender.peer.node, transport).await {
                return;
            }
            sender.set_relayed(is_lasting);
        }
    };
    let is_restored = tokio::select! {
        () = send_frames(inner, sender, stream) => false,
        () = direct_route_restored => true,
    };
    sender.set_relayed(false);
    is_restored
}

/// Writes frames to `stream` until the connection is lost or the link is closed.
async fn send_frames(inner: &PeersInner, sender: &PeerSender, mut stream: OneWaySender) {
    if let Some((transport, _)) = inner.network() {
        inner.notify_reactors(sender.set_own_incarnation(transport.incarnation()));
    }
    *sender.meter.lock() = Some(stream.meter());
    let mut lost = std::pin::pin!(stream.closed());
    let mut frames = vec![Frame::encode_open(sender.link_id, sender.peer.incarnation)];
    while !sender.is_closed() {
        sender.take_frames(&mut frames);
        if frames.is_empty() {
            tokio::select! {
                () = sender.changed.notified() => continue,
                () = &mut lost => return tracing::debug!("stream to peer closed"),
            }
        }
        if let Err(error) = stream.send(&frames).await {
            return tracing::debug!(%error, "failed to send to peer");
        }
        frames.clear();
    }
}

/// Handles a peer's frames until the stream ends or violates the protocol. The peer then resends
/// whatever has not been acknowledged.
pub(super) async fn receive_loop(inner: Arc<PeersInner>, from: Origin, mut stream: OneWayReceiver) {
    if inner.broker().is_none() {
        tokio::time::sleep(BROKER_STARTUP_DELAY).await;
    }
    if !inner.is_peer(from) {
        // This node may not have learnt of the peer yet. The peer will retry.
        return;
    }
    let receiver = inner.receiver(from.node);
    let mut link_id = 0;
    let mut frames = Vec::new();
    while matches!(stream.receive(&mut frames).await, Ok(1..)) {
        for frame in frames.drain(..) {
            let frame = Frame::decode(&frame);
            if let Ok(Frame::Open { incarnation, .. }) = frame
                && !inner.is_own_incarnation(incarnation)
            {
                // The link is for another incarnation of this node. Once the peer learns of the
                // current incarnation, it closes the link and passes its unacknowledged shared
                // subscription messages to other subscribers.
                return;
            }
            let result = match frame {
                Ok(frame) => handle_frame(&inner, &receiver, &mut link_id, frame).await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(detail) = result {
                if let Some(broker) = inner.broker() {
                    broker.report_rejected_frame(from.node, &detail);
                }
                return;
            }
        }
    }
}

/// Handles one frame. `link_id` is the link that the stream belongs to, as set by its `Open` frame.
/// An error ends the stream.
async fn handle_frame(
    inner: &PeersInner,
    receiver: &Arc<PeerReceiver>,
    link_id: &mut u64,
    frame: Frame,
) -> Result<(), String> {
    match frame {
        Frame::Open {
            link_id: opened_id, ..
        } => {
            *link_id = opened_id;
            receiver.open(opened_id);
            inner.peer_counts.write().remove(&receiver.node);
            // Repeat the acks, which the peer may not have received.
            if let Some(sender) = inner.sender(receiver.node) {
                sender.queue_acks(&receiver.acks());
            }
        }
        Frame::Batch {
            lane,
            seq,
            messages,
        } => {
            let Some(broker) = wait_for_capacity(inner).await else {
                return Err(String::from("the local broker has stopped"));
            };
            let mailbox = &broker.mailboxes[usize::from(lane) % broker.mailboxes.len()];
            let status = receiver.receive(*link_id, lane, seq, || {
                let size = messages.len();
                let key = BatchKey {
                    receiver: Arc::clone(receiver),
                    link_id: *link_id,
                    lane,
                    seq,
                };
                let event = ReactorEvent::PeerBatch(ReceivedBatch {
                    key,
                    messages,
                    received_at: broker.clock.now(),
                });
                mailbox.push_with_size(event, size);
            });
            match status {
                BatchStatus::New | BatchStatus::Duplicate => {}
                BatchStatus::Gap => {
                    return Err(format!("missing batches before batch {seq} of lane {lane}"));
                }
                BatchStatus::StaleLink => {
                    return Err(format!("link {link_id:#x} has been superseded"));
                }
            }
        }
        Frame::Members(changes) => {
            let mut peer_counts = inner.peer_counts.write();
            let counts = peer_counts.entry(receiver.node).or_default();
            for (group, count) in changes {
                counts.set(group, count);
            }
        }
        Frame::Acks(acks) => {
            if let Some(sender) = inner.sender(receiver.node) {
                inner.notify_reactors(sender.handle_acks(&acks));
            }
        }
    }
    Ok(())
}

/// Waits until no reactor's mailbox is congested, then returns the broker, or `None` if the broker
/// has stopped. All mailboxes count, because a batch may hold messages for any reactor's clients.
/// No reference to the broker is held while waiting, so that it can be dropped.
async fn wait_for_capacity(inner: &PeersInner) -> Option<Arc<PeerContext>> {
    loop {
        let mut capacity_available = std::pin::pin!(inner.capacity_available.notified());
        // Register before checking, so that no notification is missed.
        capacity_available.as_mut().enable();
        {
            let broker = inner.broker()?;
            if !broker.mailboxes.is_any_congested() {
                return Some(broker);
            }
        }
        // A stopped reactor never notifies, so check again after a timeout.
        let _ = tokio::time::timeout(CHECK_INTERVAL, capacity_available).await;
    }
}
