//! The loops between lines and the network.

use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{NodeId, Origin};
use quorate_model::mutant::Mutant;
use quorate_model::protocol::control::ControlRequest;
use quorate_transport::{Backoff, OneWayReceiver, OneWaySender, Service, Transport};

use super::batch::Frame;
use super::courier::Inner;
use super::intake::{BatchKey, PeerReceiver, Received, Verdict};
use super::line::PeerSender;
use crate::mailbox::ReactorEvent;
use crate::metrics::RelayGuard;
use crate::shared::Shared;

const OPEN: Duration = Duration::from_secs(1);
/// How often it is looked whether a node still accepts what it gets.
const LOOK: Duration = Duration::from_millis(750);
/// How often a node is tried that can only be reached by way of a core.
const TRY_AGAIN: Duration = Duration::from_secs(2);
/// A node that is let in may get messages before its broker is there. It gets them again.
const BROKER_STARTS: Duration = Duration::from_millis(50);

/// Sends what is put on the line, over one connection after the other, until it ends.
pub(super) async fn run(inner: Arc<Inner>, line: Arc<PeerSender>) {
    let mut detours = 0;
    let mut backoff = Backoff::default();
    while !line.is_over() {
        // Two nodes whose clients have nothing to say to each other need no connection.
        if !line.has_news() {
            line.changed.notified().await;
            continue;
        }
        let Some((transport, _)) = inner.network() else {
            return;
        };
        let to = line.to.node;
        let started = tokio::time::Instant::now();
        let is_reached = match transport.open_flow(to, Service::Messages, OPEN).await {
            Ok(flow) => tokio::select! {
                () = drive(&line, flow) => true,
                () = falls_silent(&line, &transport) => false,
            },
            Err(error) => {
                tracing::debug!(%error, "no way to another node's broker");
                false
            }
        };
        begin_again(&inner, &line);
        if !is_reached {
            inner.relieve(line.lose_reach());
            detours += 1;
            if let Some(core) = inner.carrier(to, detours) {
                go_by(core, &inner, &line, &transport).await;
                begin_again(&inner, &line);
            }
        }
        // Back off only while attempts end quickly.
        if started.elapsed() >= OPEN {
            backoff.reset();
        }
        backoff.wait().await;
    }
}

/// Nobody knows what has arrived of what was sent.
fn begin_again(inner: &Inner, line: &PeerSender) {
    line.rewind();
    line.accept_all(&inner.intake(line.to.node).accepted());
}

/// Returns when the other node should have answered and does not. A connection may take much
/// longer to notice.
async fn falls_silent(line: &PeerSender, transport: &Transport) {
    loop {
        tokio::time::sleep(LOOK).await;
        if line.is_doubtful() && !answers(line.to.node, transport).await {
            return tracing::debug!(node = %line.to.node, "another node has fallen silent");
        }
    }
}

async fn answers(node: NodeId, transport: &Transport) -> bool {
    let request = ControlRequest::Report.encode().into();
    let answer = transport.call(node, Service::Control, request, OPEN);
    answer.await.is_ok()
}

/// Sends by way of a core, until that is of no use or the node can be reached again.
async fn go_by(core: NodeId, inner: &Inner, line: &PeerSender, transport: &Transport) {
    let Ok(flow) = transport.open_detour(core, line.to.node, OPEN).await else {
        return;
    };
    let broker = inner.broker();
    let _counted = broker.map(|broker| RelayGuard::begin(&broker.metrics));
    let is_reached = async {
        loop {
            tokio::time::sleep(TRY_AGAIN).await;
            if answers(line.to.node, transport).await {
                return;
            }
        }
    };
    tokio::select! {
        () = drive(line, flow) => {}
        () = is_reached => {}
    }
}

/// Returns when the connection is lost, or the line has ended.
async fn drive(line: &PeerSender, mut flow: OneWaySender) {
    let mut lost = std::pin::pin!(flow.lost());
    let mut frames = vec![Frame::opening(line.number, line.to.incarnation)];
    while !line.is_over() {
        line.take(&mut frames);
        if frames.is_empty() {
            tokio::select! {
                () = line.changed.notified() => continue,
                () = &mut lost => return tracing::debug!("another node's broker takes no more"),
            }
        }
        if let Err(error) = flow.send(&frames).await {
            return tracing::debug!(%error, "the way to another node's broker is lost");
        }
        frames.clear();
    }
}

/// Takes in what another node sends, until it ends or breaks the rules; then it sends again
/// what was not accepted.
pub(super) async fn receive(inner: Arc<Inner>, from: Origin, mut flow: OneWayReceiver) {
    if inner.broker().is_none() {
        tokio::time::sleep(BROKER_STARTS).await;
    }
    if !inner.is_neighbour(from) {
        // This node may not have heard of it yet. The other one tries again.
        return;
    }
    let intake = inner.intake(from.node);
    let mut line = 0;
    let mut frames = Vec::new();
    while matches!(flow.receive(&mut frames).await, Ok(1..)) {
        for frame in frames.drain(..) {
            let frame = Frame::read(&frame);
            if let Ok(Frame::Opening { life, .. }) = frame
                && !inner.is_own(life)
            {
                // What was for another life of this node, groups get elsewhere as soon as the
                // other one has heard of this life.
                return;
            }
            let taken = match frame {
                Ok(frame) => take(&inner, &intake, &mut line, frame).await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(detail) = taken {
                if let Some(broker) = inner.broker() {
                    broker.refuse_frame(from.node, &detail);
                }
                return;
            }
        }
    }
}

async fn take(
    inner: &Inner,
    from: &Arc<PeerReceiver>,
    line: &mut u64,
    frame: Frame,
) -> Result<(), String> {
    match frame {
        Frame::Opening { line: opened, .. } => {
            *line = opened;
            from.open(opened);
            // Some of it may have come without its sender's knowing.
            if let Some(back) = inner.line(from.node) {
                back.accept_all(&from.accepted());
            }
        }
        Frame::Batch {
            lane,
            number,
            messages,
        } => {
            let Some(broker) = broker_with_room(inner).await else {
                return Err(String::from("this node's broker has ended"));
            };
            let mailbox = &broker.mailboxes[usize::from(lane) % broker.mailboxes.len()];
            let forgets = broker.is_mutant(Mutant::ForgetBatches);
            let forgotten = forgets.then(|| messages.clone());
            let verdict = from.take(*line, lane, number, || {
                let weight = messages.len();
                let key = BatchKey {
                    from: Arc::clone(from),
                    line: *line,
                    lane,
                    number,
                };
                let mail = ReactorEvent::Received(Received { key, messages });
                if broker.is_mutant(Mutant::Overtaking) && number % 10 == 0 {
                    return put_late(Arc::clone(&broker), lane, mail);
                }
                mailbox.put_weighing(mail, weight);
            });
            if verdict == Verdict::Known
                && let Some(messages) = forgotten
            {
                let from = Arc::clone(from);
                let line = *line;
                let key = BatchKey {
                    from,
                    line,
                    lane,
                    number,
                };
                mailbox.put(ReactorEvent::Received(Received { key, messages }));
            }
            match verdict {
                Verdict::New | Verdict::Known => {}
                Verdict::Gap => {
                    return Err(format!("batch {number} of lane {lane} has a gap before it"));
                }
                Verdict::Over => return Err(format!("line {line:#x} was followed by another")),
            }
        }
        Frame::Acceptances(accepted) => {
            if let Some(line) = inner.line(from.node) {
                inner.relieve(line.accepted(&accepted));
            }
        }
    }
    Ok(())
}

fn put_late(broker: Arc<Shared>, lane: u8, mail: ReactorEvent) {
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        broker.mailboxes[usize::from(lane) % broker.mailboxes.len()].put(mail);
    });
}

/// The broker, when all its reactors have room: what comes to one may be for the clients of
/// another, and one that has no time holds the sender up. None if the broker ends, which it can
/// only if nobody holds it here.
async fn broker_with_room(inner: &Inner) -> Option<Arc<Shared>> {
    loop {
        let mut room = std::pin::pin!(inner.room.notified());
        // Before it is looked: whoever makes room after that is heard.
        room.as_mut().enable();
        {
            let broker = inner.broker()?;
            let mut mailboxes = broker.mailboxes.iter();
            if !mailboxes.any(|mailbox| mailbox.is_crowded()) {
                return Some(broker);
            }
        }
        // A reactor that has ended makes no room, and says nothing.
        let _ = tokio::time::timeout(LOOK, room).await;
    }
}
