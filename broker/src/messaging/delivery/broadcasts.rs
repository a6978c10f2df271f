//! The messages that have too many subscribers on one reactor to be delivered in one turn.
//!
//! The oldest *broadcast* advances through its subscribers in the order of their session keys, and
//! each slice is routed anew, so that no list of recipients can go stale. Other messages do not
//! wait for it. Instead, a session is *brought up to date* before it gets one: it is given the
//! broadcasts that have yet to reach it. Broadcasts are numbered, and each session records the last
//! that it has passed, so it gets each at most once, and in order.
//!
//! See `docs/design/reactors.md`.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_mqtt::message::{Message, MessageRef};

use crate::util::ids::SessionKey;

/// From this many broadcasts, or their bytes, each publisher of a further one is paused.
const CONGESTED_LEN: usize = 16;
const CONGESTED_BYTES: usize = 4 << 20;
/// From this many, the reactor takes no mail, which holds back other reactors, peers and the tail.
const FULL_LEN: usize = 256;
const FULL_BYTES: usize = 16 << 20;
/// The bytes that take as long to send as a small message takes to deliver.
const BYTES_PER_WORK: usize = 256;

#[derive(Clone, Debug)]
pub(crate) struct Broadcast<T> {
    /// Consecutive, from 1.
    pub(crate) number: u64,
    pub(crate) message: Arc<Message>,
    pub(crate) origin: T,
}

impl<T> Broadcast<T> {
    /// The work of delivering the message to one session.
    pub(crate) fn work_per_target(&self) -> usize {
        1 + self.message.memory_size() / BYTES_PER_WORK
    }
}

#[derive(Debug)]
pub(crate) struct Broadcasts<T> {
    pending: VecDeque<Broadcast<T>>,
    /// The number of broadcasts that have left `pending`.
    finished: u64,
    bytes: usize,
    /// The oldest broadcast has passed the sessions before this one.
    next_session: SessionKey,
}

impl<T> Default for Broadcasts<T> {
    fn default() -> Self {
        Self {
            pending: VecDeque::new(),
            finished: 0,
            bytes: 0,
            next_session: SessionKey(0),
        }
    }
}

impl<T: Clone> Broadcasts<T> {
    pub(crate) fn push(&mut self, message: &MessageRef<'_>, origin: T) {
        let message = message.to_shared();
        self.bytes += message.memory_size();
        self.pending.push_back(Broadcast {
            number: self.finished + self.pending.len() as u64 + 1,
            message,
            origin,
        });
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.pending.len() >= CONGESTED_LEN || self.bytes >= CONGESTED_BYTES
    }

    pub(crate) fn is_full(&self) -> bool {
        self.pending.len() >= FULL_LEN || self.bytes >= FULL_BYTES
    }

    pub(crate) fn origins(&self) -> impl Iterator<Item = &T> {
        self.pending.iter().map(|broadcast| &broadcast.origin)
    }

    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        let mut messages = self.pending.iter().map(|broadcast| &broadcast.message);
        messages.any(|message| MessageRef::from_shared(message).topic == topic)
    }

    /// Returns the next broadcast for a session that has `passed` those up to that number, and
    /// records it there.
    pub(crate) fn next_for(&self, passed: &mut u64) -> Option<Broadcast<T>> {
        let index = passed.saturating_sub(self.finished);
        let broadcast = self.pending.get(index as usize)?;
        *passed = broadcast.number;
        Some(broadcast.clone())
    }

    /// The oldest broadcast, and the session at which its next slice starts.
    pub(crate) fn oldest(&self) -> Option<(Broadcast<T>, SessionKey)> {
        Some((self.pending.front()?.clone(), self.next_session))
    }

    /// Records where the next slice of the oldest broadcast starts. `None` ends that broadcast.
    pub(crate) fn advance(&mut self, next_session: Option<SessionKey>) {
        self.next_session = next_session.unwrap_or(SessionKey(0));
        if next_session.is_none()
            && let Some(broadcast) = self.pending.pop_front()
        {
            self.finished += 1;
            self.bytes -= broadcast.message.memory_size();
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::retained::QoS;

    use super::*;
    use crate::runtime::fixture::message;

    #[test]
    fn session_passes_each_pending_broadcast_once() {
        let mut broadcasts = Broadcasts::default();
        for origin in ['a', 'b', 'c'] {
            broadcasts.push(&message(QoS::AtMostOnce, b""), origin);
        }
        let mut early = 0;
        assert_eq!(broadcasts.next_for(&mut early).unwrap().origin, 'a');
        broadcasts.advance(Some(SessionKey(7)));
        assert_eq!(broadcasts.oldest().unwrap().1, SessionKey(7));
        broadcasts.advance(None);
        assert_eq!(broadcasts.oldest().unwrap().1, SessionKey(0));
        for mut passed in [0, early] {
            let rest = std::iter::from_fn(|| broadcasts.next_for(&mut passed));
            assert_eq!(rest.map(|next| next.origin).collect::<String>(), "bc");
        }
    }
}
