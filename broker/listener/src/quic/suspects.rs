//! The addresses whose connections have recently been closed for a flood.
//!
//! Refusing them would let one device lock out all others behind its NAT. Their new connections
//! instead wait for a moment, and are then checked so often that a client which returns to flood
//! again is idle for most of the time.

use std::net::IpAddr;

use quorate_model::fair_map::FairMap;
use quorate_mqtt::time::MonotonicTime;

use crate::addresses::network;

/// How long after a flood the handshakes of its address wait. They all start when it is over, so
/// the next flood cannot prolong the wait of a neighbour.
const PAUSE_MS: u64 = 2_000;
const SUSPICION_MS: u64 = 60_000;

/// The time of each address's latest flood. When it is full, the oldest is forgotten.
#[derive(Default)]
pub(super) struct Suspects(FairMap<IpAddr, (), MonotonicTime>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Trusted,
    /// A handshake waits until this time, which may have passed.
    Suspect {
        until: MonotonicTime,
    },
}

impl Suspects {
    /// The connection must have completed its handshake from `address`, which proves that address.
    pub(super) fn on_flood(&mut self, address: IpAddr, now: MonotonicTime) {
        self.0.insert(network(address), (), now);
    }

    pub(super) fn standing(&self, address: IpAddr, now: MonotonicTime) -> Standing {
        match self.0.get(&network(address)) {
            Some(flooded_at) if now < flooded_at.plus_millis(SUSPICION_MS) => Standing::Suspect {
                until: flooded_at.plus_millis(PAUSE_MS),
            },
            _ => Standing::Trusted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_of_a_flood_waits_and_not_for_long() {
        let at = MonotonicTime::from_millis;
        let [flood, other] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let mut suspects = Suspects::default();
        suspects.on_flood(flood, at(1_000));
        let suspect = Standing::Suspect { until: at(3_000) };
        assert_eq!(suspects.standing(other, at(1_000)), Standing::Trusted);
        assert_eq!(suspects.standing(flood, at(60_999)), suspect);
        assert_eq!(suspects.standing(flood, at(61_000)), Standing::Trusted);
    }
}
