//! Handles the events that other threads put into the mailbox (event queue) of a reactor (broker
//! thread).
//!
//! Many events concern the *message log*, the sharded, replicated store of messages for persistent
//! sessions. Others concern the ownership of a client ID: one node owns it at a time, and each new
//! owner has a higher *epoch*. A node may serve clients only while it holds a *lease* from the
//! cluster's leader; while the lease may have expired, the node is *fenced*.

use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use crate::mailbox::ReactorEvent;

impl Reactor {
    pub(super) fn drain_mailbox(&mut self) {
        let batch = self.shared.mailboxes[self.number.index()].take();
        if batch.was_congested {
            // Senders may have paused because this mailbox was full.
            self.shared.notify_capacity_available();
        }
        for event in batch.events {
            self.on_mailbox_event(event);
        }
    }

    /// Handles one event. While the node is fenced, messages read from the log for persistent
    /// sessions are held back until the lease is valid again, because other nodes may own those
    /// sessions by now.
    pub(super) fn on_mailbox_event(&mut self, event: ReactorEvent) {
        match event {
            _ if self.is_fenced && event.is_for_persistent_sessions() => {
                self.log.withheld_events.push(event);
            }
            // The outcomes of commands that this reactor proposed to the cluster.
            ReactorEvent::ProposalResults(results) => self.on_proposal_results(results),
            ReactorEvent::ReplyCountMismatch { commands, replies } => {
                panic!(
                    "cluster sent {replies} replies to {commands} commands; expected \
                     a reply for each command"
                )
            }
            // Messages from another reactor, for sessions on this one.
            ReactorEvent::Dispatches(dispatches) => self.on_dispatches(dispatches),
            // A connection from another reactor, whose client ID hashes to this one.
            ReactorEvent::MigratedConnection(connection) => self.adopt_connection(*connection),
            ReactorEvent::CapacityAvailable => self.on_capacity_available(),
            ReactorEvent::PasswordChecked { connection, user } => {
                self.on_password_checked(connection, user);
            }
            // A connection that a QUIC listener has accepted on its own thread.
            ReactorEvent::NewSocket(socket) => self.on_quic_accepted(socket),
            // Messages that another node (a peer) has forwarded to this one.
            ReactorEvent::PeerBatch(received) => self.on_peer_batch(received),
            // A peer has acknowledged the messages that this node forwarded for these publishes.
            ReactorEvent::PeerAcked(ack_ids) => self.confirm_publishes(ack_ids),
            // Forwarded messages that a peer had not acknowledged when it went down.
            ReactorEvent::UnackedBatches(batches) => self.redispatch_unacked_batches(batches),
            // The load of a peer or the log has changed, so paused publishers may resume.
            ReactorEvent::BackpressureChanged => self.on_congestion_changed(),
            // An append to the log has finished. If `is_written` is false, its outcome is unknown.
            ReactorEvent::LogWriteDone {
                waiters,
                is_written,
            } => self.on_append_result(waiters, is_written),
            // A shard's end offset has been fetched, so clients that waited for it can connect.
            ReactorEvent::LogEndKnown => self.on_log_ends_known(),
            // A shard's newest messages, for the sessions that are up to date with it.
            ReactorEvent::TailBatch(batch) => self.on_tail_batch(&batch),
            // Older messages, for sessions that lag behind.
            ReactorEvent::CatchUp { shard, response } => self.on_catch_up(shard, response.as_ref()),
            // Messages that a shard has assigned to this node's members of a shared subscription.
            ReactorEvent::GroupAssignment {
                group,
                shard,
                response: assignment,
            } => {
                // If this node is fenced, the messages may have been reassigned to other nodes, so
                // treat the fetch as failed.
                let assignment = assignment.filter(|_| !self.is_fenced);
                self.on_group_assignment(&group, shard, assignment);
            }
            ReactorEvent::GroupMemberJoined(group) => self.on_group_member_connected(&group),
            ReactorEvent::TakenOver {
                client,
                epoch,
                done: _guard,
            } => {
                // `epoch` is that of the new owner, on another node. If the local connection is
                // older, first process (flush) the packets that it has sent and that are still
                // queued. Dropping `_guard` tells the sender that the event has been handled.
                self.flush_before_takeover(&client, |local_epoch| local_epoch < epoch);
                self.on_takeover(client, epoch);
            }
            // A client's will is due, and no node has published it yet.
            ReactorEvent::WillDue {
                client,
                epoch,
                will,
            } => self.on_orphaned_will(client, epoch, &will),
            // An operator has asked to disconnect the client.
            ReactorEvent::Kicked { client, epoch } => self.on_kicked(&client, epoch),
            ReactorEvent::HandoverRequested { client, epoch } => {
                // The client has connected to another node, which waits for this one to give up the
                // session. Here `epoch` is this node's own, hence `<=`.
                self.flush_before_takeover(&client, |local_epoch| local_epoch <= epoch);
                self.on_handover_requested(&client, epoch);
            }
            // The previous owner has given up the session of a client that is connecting here.
            ReactorEvent::HandoverDone(client) => self.on_handover_done(&client),
            // An admin request for a client's state. Only the reactor that has the client replies.
            ReactorEvent::Describe {
                client,
                detailed: include_filters,
                reply: reply_tx,
            } => {
                if let Some(report) = self.describe_client(&client, include_filters) {
                    // The requester may have stopped waiting.
                    let _ = reply_tx.try_send(report);
                }
            }
            ReactorEvent::Banned(banned) => self.disconnect_banned(&banned),
            // Register all clients and subscriptions with the cluster again; the sender waits for
            // `guard` to be dropped.
            ReactorEvent::Resync(guard) => self.resync(&guard),
            // The event may be stale, so check the lease against the current time.
            ReactorEvent::LeaseChanged => {
                self.set_fenced(!self.shared.has_lease_at(self.shared.clock.now()));
            }
            ReactorEvent::RedirectClients => self.disconnect_all(ReasonCode::UseAnotherServer),
            // Shut down: accept no new clients and disconnect the existing ones.
            ReactorEvent::Drain => self.drain(),
        }
    }

    /// Resumes paused connections after a mailbox or the queue of commands for the cluster has
    /// drained. A connection is paused again if another queue is still full.
    fn on_capacity_available(&mut self) {
        let mut mailboxes = self.shared.mailboxes.iter();
        // `outgoing` buffers the messages that this reactor sends to the other reactors.
        self.outgoing.is_congested = mailboxes.any(|mailbox| mailbox.is_congested());
        self.unpause_all();
    }
}
