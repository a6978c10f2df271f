//! Delivers the messages that a persistent session missed while offline, in publication order.
//!
//! These messages are in the *message log*, a replicated store of published messages that is split
//! into independently ordered *shards*. After a reconnect, the reactor (broker thread) merges the
//! shards: it buffers messages until every shard has responded, the buffer is full or a timeout
//! passes, and then delivers them in timestamp order. Later messages are delivered as they are
//! read.
//!
//! A shard's *tail* is its newest messages, which the node fetches once for all sessions that are
//! up to date. A session in the state `JoiningTail(offset)` has every message before `offset` and
//! is about to follow the tail.

use quorate_mqtt::message::MessageRef;

use super::Reactor;
use crate::deadlines::Timer;
use crate::persistent_session::ReadState;
use crate::resume_merge::ResumeMerge;
use crate::session_table::SessionKey;

/// How long to wait for all shards. Messages read later are delivered after the merged ones.
const MERGE_TIMEOUT_MS: u64 = 100;

impl Reactor {
    /// Starts reading all shards for a client that has reconnected, merging them if possible.
    pub(super) fn resume_log_reads(&mut self, session: SessionKey) {
        self.continue_log_reads(session);
        // `dispatched` has one entry per shard: the offset up to which this reactor has delivered
        // the tail.
        let shard_count = self.log.dispatched.len();
        let entry = &mut self.sessions[session];
        let session_number = entry.session.number();
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        // Merge only if the session is near the tail of every shard. A session that lags far behind
        // gets its messages as they are read.
        let is_near_tail = |read_state: &ReadState| matches!(read_state, ReadState::JoiningTail(_));
        if shard_count > 1 && persistent.read_states.iter().all(is_near_tail) {
            let deadline = self.now.plus_millis(MERGE_TIMEOUT_MS);
            persistent.resume_merge = Some(Box::new(ResumeMerge::new(shard_count, deadline)));
            self.deadlines
                .add(deadline, Timer::resume_merge(session, session_number));
        }
    }

    pub(super) fn on_merge_timeout(&mut self, session: SessionKey) {
        let persistent = self.sessions[session].persistent.as_ref();
        let merge = persistent.and_then(|persistent| persistent.resume_merge.as_ref());
        // The timer is stale if the merge has finished or a later reconnect has restarted it.
        if merge.is_none_or(|merge| merge.deadline > self.now) {
            return;
        }
        if self.is_fenced {
            // This node's lease (its permission to serve clients) may have expired and the session
            // may have moved to another node, so deliver nothing yet.
            let session_number = self.sessions.session_number(session);
            let retry_at = self.now.plus_millis(MERGE_TIMEOUT_MS);
            return self
                .deadlines
                .add(retry_at, Timer::resume_merge(session, session_number));
        }
        self.flush_resume_merge(session);
    }

    /// Delivers the buffered messages in timestamp order and ends the merge.
    pub(super) fn flush_resume_merge(&mut self, session: SessionKey) {
        let persistent = self.sessions[session].persistent.as_mut();
        let Some(mut merge) = persistent.and_then(|persistent| persistent.resume_merge.take())
        else {
            return;
        };
        let mut messages = merge.take_messages().into_iter();
        while let Some(merged) = messages.next() {
            let message = MessageRef::from_shared(&merged.message);
            // `stamp` is the message's log position and time; `target` is this session, with the
            // subscription options that apply.
            if self.deliver_logged(&message, merged.stamp, merged.target) {
                continue;
            }
            // The session's queue is full. `deliver_logged` has arranged for this message to be
            // read again. Do the same for the rest, by rewinding each shard to its first
            // undelivered message.
            for undelivered in messages {
                merge.rewind_to(undelivered.stamp.position);
            }
            break;
        }
        let entry = &mut self.sessions[session];
        // The Raft index at which this node became the session's owner. Fetches for the session
        // must reflect at least that state.
        let claim_revision = entry.epoch.revision();
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        for (shard, read_state) in persistent.read_states.iter_mut().enumerate() {
            // Continue from where the merge ended. The session is still registered as joining the
            // tail, so only its offset changes.
            if let (ReadState::JoiningTail(_), Some(merged_offset)) =
                (*read_state, merge.end(shard))
            {
                *read_state = ReadState::JoiningTail(merged_offset);
                let tail = &self.shared.log.shards()[shard].tail;
                // If the tail has moved on during the merge, the gap must be fetched. `join`
                // records that, and returns a request if one can be sent now.
                if merged_offset < self.log.dispatched[shard]
                    && let Some(request) = tail.join(merged_offset, claim_revision)
                {
                    self.shared.send_tail_fetch(shard as u8, request);
                }
            }
        }
    }
}
