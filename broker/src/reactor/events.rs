//! Handles the events that other threads put into the mailbox (event queue) of a reactor (broker
//! thread).

use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use crate::mailbox::ReactorEvent;

impl Reactor {
    pub(super) fn drain_mailbox(&mut self) {
        let batch = self.shared.mailboxes[self.number.index()].take();
        if batch.was_congested {
            self.shared.notify_capacity_available();
        }
        for event in batch.events {
            self.on_mailbox_event(event);
        }
    }

    /// Handles one event. Message log reads are held back while the node is fenced, that is, while
    /// its lease may have expired.
    pub(super) fn on_mailbox_event(&mut self, event: ReactorEvent) {
        match event {
            _ if self.is_fenced && event.is_for_persistent_sessions() => {
                self.log.withheld_events.push(event);
            }
            ReactorEvent::ProposalResults(results) => self.on_proposal_results(results),
            ReactorEvent::ReplyCountMismatch { commands, replies } => {
                panic!(
                    "cluster sent {replies} replies to {commands} commands; expected \
                     a reply for each command"
                )
            }
            ReactorEvent::Dispatches(dispatches) => self.on_dispatches(dispatches),
            ReactorEvent::MigratedConnection(connection) => self.adopt_connection(*connection),
            ReactorEvent::CapacityAvailable => self.on_capacity_available(),
            ReactorEvent::PasswordChecked { connection, user } => {
                self.on_password_checked(connection, user);
            }
            ReactorEvent::NewSocket(socket) => self.on_quic_accepted(socket),
            ReactorEvent::PeerBatch(received) => self.on_peer_batch(received),
            ReactorEvent::PeerAcked(ack_ids) => self.confirm_publishes(ack_ids),
            ReactorEvent::UnackedBatches(batches) => self.redispatch_unacked_batches(batches),
            ReactorEvent::BackpressureChanged => self.on_congestion_changed(),
            ReactorEvent::LogWriteDone {
                waiters,
                is_written,
            } => self.on_append_result(waiters, is_written),
            ReactorEvent::LogEndKnown => self.on_log_ends_known(),
            ReactorEvent::TailBatch(batch) => self.on_tail_batch(&batch),
            ReactorEvent::CatchUp { shard, response } => self.on_catch_up(shard, response.as_ref()),
            ReactorEvent::GroupAssignment {
                group,
                shard,
                response: assignment,
            } => {
                // A fenced node may have lost these messages to other nodes: treat it as no
                // response.
                let assignment = assignment.filter(|_| !self.is_fenced);
                self.on_group_assignment(&group, shard, assignment);
            }
            ReactorEvent::GroupMemberJoined(group) => self.on_group_member_connected(&group),
            ReactorEvent::TakenOver {
                client,
                epoch,
                done: _guard,
            } => {
                // Another node now owns the client. Epochs order the owners of a client ID.
                self.flush_before_takeover(&client, |local_epoch| local_epoch < epoch);
                self.on_takeover(client, epoch);
            }
            ReactorEvent::WillDue {
                client,
                epoch,
                will,
            } => self.on_orphaned_will(client, epoch, &will),
            ReactorEvent::Kicked { client, epoch } => self.on_kicked(&client, epoch),
            ReactorEvent::HandoverRequested { client, epoch } => {
                self.flush_before_takeover(&client, |local_epoch| local_epoch <= epoch);
                self.on_handover_requested(&client, epoch);
            }
            ReactorEvent::HandoverDone(client) => self.on_handover_done(&client),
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
            ReactorEvent::Resync(guard) => self.resync(&guard),
            // The event may be stale, so check the lease against the current time.
            ReactorEvent::LeaseChanged => {
                self.set_fenced(!self.shared.has_lease_at(self.shared.clock.now()));
            }
            ReactorEvent::RedirectClients => self.disconnect_all(ReasonCode::UseAnotherServer),
            ReactorEvent::Drain => self.drain(),
        }
    }

    /// Resumes paused connections after a mailbox or the proposal queue has drained. They are
    /// paused again if another one is still full.
    fn on_capacity_available(&mut self) {
        let mut mailboxes = self.shared.mailboxes.iter();
        self.outgoing.is_congested = mailboxes.any(|mailbox| mailbox.is_congested());
        self.unpause_all();
    }
}
