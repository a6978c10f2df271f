//! Drives each connection's [`Sequencer`](crate::connection::Sequencer), which makes a client's
//! packets take effect in order. Runs on the connection's reactor (event-loop thread).
//!
//! A packet that depends on an unfinished operation is queued in the connection's *backlog* and
//! handled once it may proceed. For example, a PUBLISH waits until an earlier SUBSCRIBE has been
//! answered. A QoS 2 PUBLISH also waits while the node is *fenced*, which means that its lease (the
//! time for which the cluster lets it serve clients) may have expired. Another node may then own
//! the session, so the message could be delivered twice.
//!
//! To *wake* a backlog is to schedule a *drain*, which handles the packets that can now proceed.
//! When a connection is ending, its backlog can be *flushed*: the packets are handled without
//! waiting any longer.
//!
//! A connection is *paused* while it is not being read, for example because of backpressure. It is
//! also *stalled* if the cause is a packet that must wait but cannot be queued. Its sequencer is
//! *closed* once the client has gone; the connection itself remains until the backlog has drained.

use std::mem;

use quorate_model::ids::Epoch;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_mqtt::codec::decode;
use quorate_mqtt::codec::frame::Frame;
use quorate_mqtt::packet::Packet;
use quorate_mqtt::version::Version;

use super::Reactor;
use crate::connection::{Barriers, ConnectionKey};
use crate::deadlines::Timer;
use crate::session_table::SessionKey;

/// How long a backlog may outlive its client. Longer than a SUBACK takes while there is a quorum.
const CLOSE_TIMEOUT_MS: u64 = 20_000;

impl Reactor {
    /// Whether a packet that was just read has to go to the backlog.
    #[inline]
    pub(super) fn must_enqueue(&self, key: ConnectionKey, frame: Frame<'_>) -> bool {
        let connection = &self.connections[key.slot];
        let sequencer = &connection.sequencer;
        // A cheap check that rules out most packets; `must_wait` below makes the decision.
        if !sequencer.may_delay(frame, self.is_fenced) {
            return false;
        }
        let Some(session) = connection.session() else {
            return false;
        };
        // While the node is fenced, a QoS 0 message may overtake QoS 2 messages that wait only for
        // the lease, because MQTT orders messages only within a QoS level.
        let version = self.sessions[session].session.negotiated().version;
        let may_overtake =
            self.is_fenced && sequencer.waits_only_for_lease() && is_plain_qos_0(version, frame);
        !may_overtake && sequencer.must_wait(frame, self.barriers(session))
    }

    /// The conditions that can currently delay this session's packets.
    fn barriers(&self, session: SessionKey) -> Barriers {
        let entry = &self.sessions[session];
        Barriers {
            is_fenced: self.is_fenced,
            // A publish is acknowledged only after any write to the message log, the replicated
            // store of messages for persistent sessions. An unsent acknowledgement therefore means
            // that the write may not have finished.
            has_unlogged_publishes: entry.persistent.is_some() && entry.session.has_unsent_acks(),
            // An echo is a message that the session published to its own subscription and that has
            // yet to come back through the message log. An UNSUBSCRIBE waits for it, so as not to
            // take effect before that PUBLISH.
            expects_echo: self.log.echoes.contains(session),
        }
    }

    /// Queues a packet. If the backlog is full, pauses reads and returns false.
    pub(super) fn enqueue_packet(&mut self, key: ConnectionKey, frame: Frame<'_>) -> bool {
        let connection = &mut self.connections[key.slot];
        if !connection.sequencer.push(frame, &mut self.backlog_budget) {
            self.stall(key);
            return false;
        }
        if frame.is_disconnect()
            && let Some(session) = connection.session()
        {
            // If this DISCONNECT cancels the will, discard the will now, here and in the cluster
            // state. Otherwise a reconnect to any node would publish it while the packet is queued.
            let state = &mut self.sessions[session].session;
            if let Ok(Packet::Disconnect(disconnect)) = decode(state.negotiated().version, frame) {
                state.preview_disconnect(&disconnect, &self.shared.config.limits);
            }
            self.drop_cancelled_will(session);
            self.defer_close(key);
        }
        // A queued packet counts as activity from the client, although it has not been handled.
        self.extend_keep_alive(key);
        true
    }

    /// Pauses reads until the backlog is next woken.
    pub(super) fn stall(&mut self, key: ConnectionKey) {
        // `mark_paused` returns false if reads were already paused.
        if self.mark_paused(key) {
            self.connections[key.slot].sequencer.stall();
            self.unblock_failed_socket(key);
        }
    }

    /// Flushes the backlog if the connection is stalled and its socket has failed (a reset or a
    /// write error), so that the input that has already arrived can be read: it may end in a
    /// DISCONNECT. A fenced node skips this, because flushing would drop the queued QoS 2 messages.
    pub(super) fn unblock_failed_socket(&mut self, key: ConnectionKey) {
        let connection = &mut self.connections[key.slot];
        if connection.has_failed && connection.sequencer.is_stalled() && !self.is_fenced {
            connection.sequencer.set_flushing(true);
            self.wake_backlog(key);
        }
    }

    /// Records that a SUBSCRIBE or UNSUBSCRIBE has started and awaits its acknowledgement.
    pub(super) fn begin_subscription_change(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connection(key) {
            connection.sequencer.begin_change();
        }
    }

    pub(super) fn end_subscription_change(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connection(key) {
            connection.sequencer.end_change();
            self.wake_backlog(key);
        }
    }

    /// Wakes a SUBSCRIBE or UNSUBSCRIBE that waited for the session's publishes to be acknowledged.
    #[inline]
    pub(super) fn wake_backlog_if_acked(&mut self, session: SessionKey) {
        if let Some(entry) = self.sessions.get(session)
            && let Some(persistent) = &entry.persistent
            && !entry.session.has_unsent_acks()
        {
            // Stop waiting for an echo (see `barriers`) if the session has read the message log
            // past this node's last append. `read_states` holds the session's position in each
            // shard (partition) of the log, and `dispatched` the position of the sessions that are
            // up to date.
            let appended = |shard: usize| self.shared.log.shards()[shard].appended();
            self.log.echoes.remove_if_caught_up(
                session,
                &persistent.read_states,
                &self.log.dispatched,
                appended,
            );
            if let Some(key) = entry.connection {
                self.wake_backlog(key);
            }
        }
    }

    /// Schedules a drain if the connection has a backlog or is stalled. Draining right away could
    /// re-enter packet handling.
    pub(super) fn wake_backlog(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        if connection.is_some_and(|connection| connection.sequencer.is_waiting())
            && self.woken_backlogs.last() != Some(&key)
        {
            self.woken_backlogs.push(key);
        }
    }

    pub(super) fn wake_all_backlogs(&mut self) {
        let connections = self.connections.iter().map(|(_, connection)| connection);
        let waiting = connections.filter(|connection| connection.sequencer.is_waiting());
        self.woken_backlogs
            .extend(waiting.map(|connection| connection.key));
    }

    pub(super) fn drain_woken_backlogs(&mut self) {
        for key in mem::take(&mut self.woken_backlogs) {
            self.drain_backlog(key);
        }
    }

    /// Handles queued packets until one must wait or backpressure sets in.
    fn drain_backlog(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        let was_stalled = connection.sequencer.unstall();
        if was_stalled {
            connection.is_paused = false;
        }
        while self.handle_queued_packet(key) {
            // Unrelated to flushing the backlog: this writes large output buffers to their sockets.
            if self.needs_early_flush {
                self.flush_large_outputs();
            }
        }
        let Some(connection) = self.connection(key) else {
            return;
        };
        let sequencer = &connection.sequencer;
        if connection.session().is_some() && sequencer.is_closed() && !sequencer.has_backlog() {
            self.close_connection(key);
        } else if was_stalled {
            self.resume_reads(key);
        }
    }

    /// Handles the oldest queued packet. Returns false if there is none or it cannot proceed yet.
    fn handle_queued_packet(&mut self, key: ConnectionKey) -> bool {
        let connection = self
            .connection(key)
            .filter(|connection| !connection.is_paused);
        let Some(session) = connection.and_then(|connection| connection.session()) else {
            return false;
        };
        if self.should_pause_reads(key) {
            self.pause_reads(key);
            return false;
        }
        let barriers = self.barriers(session);
        let sequencer = &mut self.connections[key.slot].sequencer;
        let Some(packet) = sequencer.pop(barriers, &mut self.backlog_budget) else {
            return false;
        };
        if self.is_fenced && packet.frame().is_qos2_publish() {
            // Only a flush gets here, and a fenced node must not accept a QoS 2 message. Drop this
            // one, and all queued publishes except plain QoS 0 ones, which may overtake it. None of
            // the dropped messages has been acknowledged.
            let version = self.sessions[session].session.negotiated().version;
            sequencer.retain(&mut self.backlog_budget, |frame| {
                !frame.is_publish() || is_plain_qos_0(version, frame)
            });
        } else {
            self.process_frame(key, packet.frame());
        }
        true
    }

    /// Called when the client has gone. If the connection has a backlog, arranges to close it once
    /// the backlog has drained or `CLOSE_TIMEOUT_MS` has passed, and returns true.
    pub(super) fn defer_close(&mut self, key: ConnectionKey) -> bool {
        let connection = self.connection(key);
        let connection = connection.filter(|connection| connection.sequencer.has_backlog());
        let Some(session) = connection.and_then(|connection| connection.session()) else {
            return false;
        };
        let sequencer = &mut self.connections[key.slot].sequencer;
        if sequencer.is_closed() {
            return true;
        }
        // Keep waiting for pending subscriptions only if the session outlives the connection and
        // the node is not fenced. Otherwise flush the backlog.
        let is_transient = self.sessions[session].session.session_expiry_s() == 0;
        sequencer.set_flushing(is_transient || self.is_fenced);
        sequencer.close();
        let deadline = self.now.plus_millis(CLOSE_TIMEOUT_MS);
        self.deadlines.add(deadline, Timer::DeferredClose(key));
        self.wake_backlog(key);
        true
    }

    /// Flushes the backlog of a connection that is about to end, as far as backpressure allows. If
    /// the connection's close was deferred, also closes it.
    pub(super) fn flush_backlog(&mut self, key: ConnectionKey) {
        let connection = self.connection(key);
        let Some(connection) = connection.filter(|connection| connection.sequencer.has_backlog())
        else {
            return;
        };
        connection.sequencer.set_flushing(true);
        self.drain_backlog(key);
        if let Some(connection) = self.connection(key) {
            connection.sequencer.set_flushing(false);
            if connection.sequencer.is_closed() && connection.session().is_some() {
                self.close_connection(key);
            }
        }
    }

    /// Flushes the backlog of `client`'s current connection before a newer connection takes over.
    /// `is_superseded` is given the local session's epoch, the number that orders the owners of a
    /// client ID, and returns false if the takeover is outdated; nothing is then flushed.
    pub(super) fn flush_before_takeover(
        &mut self,
        client: &ClientId,
        is_superseded: impl FnOnce(Epoch) -> bool,
    ) {
        if let Some(session) = self.sessions.find(client)
            && is_superseded(self.sessions[session].epoch)
            && let Some(key) = self.sessions[session].connection
        {
            // A client with a persistent session retransmits its queued QoS 2 messages to the new
            // owner, so flushing them here would duplicate them.
            let is_persistent = self.sessions[session].persistent.is_some();
            if !(is_persistent && self.connections[key.slot].sequencer.has_queued_qos2()) {
                self.flush_backlog(key);
            }
        }
    }
}

/// Whether the frame is a QoS 0 PUBLISH that touches neither topic aliases nor retained messages.
/// Only such a PUBLISH can overtake others without changing their effect.
fn is_plain_qos_0(version: Version, frame: Frame<'_>) -> bool {
    matches!(
        decode(version, frame),
        Ok(Packet::Publish(publish))
            if publish.qos == QoS::AtMostOnce && publish.topic_alias.is_none() && !publish.retain
    )
}
