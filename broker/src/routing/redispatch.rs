//! Reasons for passing a shared subscription's message on to another member, that is, another
//! session that subscribes to the same `$share/GROUP/FILTER`.

/// Why the chosen member did not take a message. `attempts` counts the members tried so far.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedispatchReason {
    /// The member lost its connection. Only a connected member can replace it.
    Disconnected { attempts: u8 },
    /// The member's queue is full. Any other member can replace it, even an offline one.
    QueueFull { attempts: u8 },
    /// The member could not take the message, because its queue is full or the message is too
    /// large. The message is still in the message log, the replicated store for persistent
    /// sessions, so it need not be queued for an offline member: only a connected one can take
    /// over.
    Declined { attempts: u8 },
}

impl RedispatchReason {
    pub(super) const fn attempts(self) -> u8 {
        match self {
            Self::Disconnected { attempts }
            | Self::QueueFull { attempts }
            | Self::Declined { attempts } => attempts,
        }
    }
}
