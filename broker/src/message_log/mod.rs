//! The cluster's message log, as this node's clients write to it and read it.

mod catch_up;
mod echoes;
mod pull;
mod tail;
mod traffic;
mod writer;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) use catch_up::{CatchUpCursor, CatchUpQueue};
pub(crate) use echoes::Echoes;
pub(crate) use pull::{GroupConsumer, MemberStatus};
use quorate_model::ids::Offset;
use quorate_model::message_log::LogLayout;
pub(crate) use quorate_model::message_log::Record;
use quorate_model::session::Cursor;
pub(crate) use tail::{FetchOutcome, FetchRequest, Tail, TailBatch};
pub(crate) use writer::{LogWaiter, LogWaiters, LogWriter};

use crate::control_plane::ControlPlane;

#[derive(Debug, Default)]
pub(crate) struct MessageLog {
    shards: OnceLock<Box<[LogShard]>>,
    /// There may be something that it has to keep. From then on everybody looks.
    is_used: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct LogShard {
    pub(crate) writer: LogWriter,
    pub(crate) tail: Tail,
    appended: AtomicU64,
}

impl LogShard {
    /// The offset after the last message that this node has appended.
    pub(crate) fn appended(&self) -> Offset {
        Offset::new(self.appended.load(Ordering::Acquire))
    }
}

impl MessageLog {
    /// None while the cluster has none, as far as this node knows.
    pub(crate) fn open(&self, control: &dyn ControlPlane) -> Option<&[LogShard]> {
        if let Some(shards) = self.shards.get() {
            return Some(shards);
        }
        let mut count = 0;
        control.view(&mut |view| {
            count = LogLayout::of(view).map_or(0, |layout| layout.shards);
        });
        let new = || (0..count).map(|_| LogShard::default()).collect();
        (count > 0).then(|| &**self.shards.get_or_init(new))
    }

    /// None before it was opened.
    pub(crate) fn shards(&self) -> &[LogShard] {
        self.shards.get().map_or(&[], |shards| shards)
    }

    pub(crate) fn use_it(&self) {
        self.is_used.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Where a new session begins. None while that is not known.
    pub(crate) fn ends(&self) -> Option<Vec<Cursor>> {
        let shards = (0..).zip(self.shards());
        let ends = shards.map(|(shard, it)| {
            let next = it.tail.end()?;
            Some(Cursor {
                shard,
                next,
                sent: next,
                received: Vec::new(),
            })
        });
        ends.collect()
    }

    pub(crate) fn is_written(&self) -> bool {
        self.shards().iter().all(|shard| shard.writer.is_empty())
    }
}
