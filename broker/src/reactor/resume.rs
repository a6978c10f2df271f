//! Delivers a resumed persistent session's backlog in publication order.
//!
//! The backlog is spread over the shards of the message log. After a reconnect, messages are
//! buffered until every shard has responded, the buffer is full or a timeout passes. They are then
//! delivered in timestamp order, and later messages are delivered as they are read.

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
        let shard_count = self.log.dispatched.len();
        let entry = &mut self.sessions[session];
        let session_number = entry.session.number();
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        // Merge only near the tail (the newest messages). A session that lags far behind gets
        // messages as they are read.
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
            // This node's lease may have expired and the session moved, so deliver nothing yet.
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
            if self.deliver_logged(&message, merged.stamp, merged.target) {
                continue;
            }
            // The session's queue is full. Rewind each shard to its first undelivered message.
            for undelivered in messages {
                merge.rewind_to(undelivered.stamp.position);
            }
            break;
        }
        let entry = &mut self.sessions[session];
        let claimed_at = entry.epoch.revision();
        let Some(persistent) = &mut entry.persistent else {
            return;
        };
        for (shard, read_state) in persistent.read_states.iter_mut().enumerate() {
            // The session is still registered as joining the tail, so only its offset changes.
            if let (ReadState::JoiningTail(_), Some(merged_offset)) =
                (*read_state, merge.end(shard))
            {
                *read_state = ReadState::JoiningTail(merged_offset);
                let tail = &self.shared.log.shards()[shard].tail;
                if merged_offset < self.log.dispatched[shard]
                    && let Some(request) = tail.join(merged_offset, claimed_at)
                {
                    self.shared.send_tail_fetch(shard as u8, request);
                }
            }
        }
    }
}
