//! Reasons for passing a group's message on to another member. A message comes either *directly*
//! from a publisher or from the message log.

use std::num::NonZeroU32;

/// Why the chosen member did not take a message. `attempts` counts the members tried so far.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedispatchReason {
    /// A direct message was routed to a member that is offline. Only a connected member may take it
    /// instead, because another offline member would deliver it no sooner.
    Disconnected { attempts: u8 },
    /// A direct message did not fit into the member's queue. Any other member may take it, even an
    /// offline one, because the message would otherwise be dropped.
    QueueFull { attempts: u8 },
    /// A message from the log did not fit into the member's queue. Only a connected member may take
    /// it instead. The log keeps the message and offers it again later, so there is no need to
    /// queue it for an offline member.
    LoggedMessageRefused { attempts: u8 },
    /// The message was too large for this member's client, or for an earlier one. Only a connected
    /// member whose Maximum Packet Size is at least `min_packet_bytes` may take it instead.
    TooLarge {
        attempts: u8,
        min_packet_bytes: usize,
    },
}

impl RedispatchReason {
    pub(super) const fn attempts(self) -> u8 {
        match self {
            Self::Disconnected { attempts }
            | Self::QueueFull { attempts }
            | Self::LoggedMessageRefused { attempts }
            | Self::TooLarge { attempts, .. } => attempts,
        }
    }

    pub(super) fn min_packet_bytes(self) -> Option<NonZeroU32> {
        let Self::TooLarge {
            min_packet_bytes, ..
        } = self
        else {
            return None;
        };
        NonZeroU32::new(u32::try_from(min_packet_bytes).unwrap_or(u32::MAX))
    }
}
