//! The fault-injecting network between the nodes of the test cluster, with two backends:
//!
//! - `relays`: user-space UDP relays, which can drop, delay, duplicate and reorder packets.
//! - `namespaces`: kernel network namespaces, where nftables rules drop packets.

mod namespaces;
mod relays;

use self::namespaces::Namespaces;
use self::relays::Relays;
use super::layout::{Layout, NetworkMode};
use crate::plan::fault::LinkFaults;

/// Packet totals over all links since the start of the run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PacketCounts {
    pub(crate) forwarded: u64,
    pub(crate) delayed: u64,
    pub(crate) duplicated: u64,
    pub(crate) dropped: u64,
}

pub(crate) enum Network {
    Relays(Relays),
    Namespaces(Namespaces),
}

/// A directed link, as the indices of its source and destination nodes.
pub(crate) type Link = (usize, usize);

impl Network {
    pub(super) async fn start(layout: &Layout) -> anyhow::Result<Self> {
        Ok(match layout.network_mode {
            NetworkMode::Loopback { .. } => Self::Relays(Relays::start(layout)?),
            NetworkMode::Namespaces => Self::Namespaces(Namespaces::create(layout)?),
        })
    }

    /// Removes the faults that this backend cannot inject: namespaces can only drop packets.
    pub(crate) const fn supported_faults(&self, faults: LinkFaults) -> LinkFaults {
        match self {
            Self::Relays(_) => faults,
            Self::Namespaces(_) => LinkFaults {
                is_blocked: faults.is_blocked,
                loss_permille: faults.loss_permille,
                duplicate_permille: 0,
                delay_ms: 0,
                jitter_ms: 0,
            },
        }
    }

    /// Applies the given faults and heals all other links.
    pub(crate) fn set_faults(&self, links: &[(Link, LinkFaults)]) -> anyhow::Result<()> {
        match self {
            Self::Relays(relays) => {
                relays.set_faults(links);
                Ok(())
            }
            Self::Namespaces(namespaces) => namespaces.set_faults(links),
        }
    }

    pub(crate) fn packet_counts(&self) -> anyhow::Result<PacketCounts> {
        match self {
            Self::Relays(relays) => Ok(relays.packet_counts()),
            Self::Namespaces(namespaces) => namespaces.packet_counts(),
        }
    }
}
