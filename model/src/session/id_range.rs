//! Keeps the sequential packet IDs of a persistent session's consecutive connections apart.

use rkyv::{Archive, Deserialize, Serialize};

/// The part of the sequential packet IDs that a connection uses. Each claim gets the next one, so
/// that a PUBACK which is left over from an earlier connection matches no new message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct IdRange(u8);

impl IdRange {
    pub const COUNT: u8 = 8;
    /// The cluster version from which claims advance the range.
    pub const SINCE_VERSION: u16 = 4;

    pub const fn new(index: u8) -> Self {
        Self(index % Self::COUNT)
    }

    /// Below `COUNT`, even for a value from the network.
    pub const fn index(self) -> u8 {
        self.0 % Self::COUNT
    }

    #[must_use]
    pub const fn next(self) -> Self {
        Self::new(self.index() + 1)
    }
}
