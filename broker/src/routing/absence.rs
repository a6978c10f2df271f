/// Why a member of a group does not get a message that was meant for it, and for how many
/// members it has been meant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedispatchReason {
    /// It has lost its connection: only a member that has one is better.
    Away { tried: u8 },
    /// It has no room for it.
    Full { tried: u8 },
    /// It does not take it, and the message log keeps it: only a member that is there is better.
    Unwilling { tried: u8 },
}

impl RedispatchReason {
    pub(super) const fn tried(self) -> u8 {
        match self {
            Self::Away { tried } | Self::Full { tried } | Self::Unwilling { tried } => tried,
        }
    }
}
