//! Reasons for passing a shared subscription's message on to another member.

/// Why the chosen member did not take a message. `attempts` counts the members tried so far.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedispatchReason {
    /// The member lost its connection. Only a connected member can replace it.
    Disconnected { attempts: u8 },
    /// The member's queue is full. Any other member can replace it, even an offline one.
    QueueFull { attempts: u8 },
    /// The member could not take a message that the message log still holds, because its queue is
    /// full or the message is too large. Only a connected member can replace it.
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
