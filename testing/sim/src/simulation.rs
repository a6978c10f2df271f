//! Setup of turmoil, the deterministic network simulator, shared by all scenarios: the simulation's
//! tick and latency, and how network faults are applied to it.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use crate::clock::EPOCH;
use crate::fault::Conditions;
use crate::network::NetworkFaults;
use quorate_checkers::rng::Rng;

/// The simulated time that one step of the simulation takes. It is also the minimum latency, so a
/// message always arrives in a later step than the one in which it was sent.
pub const TICK: Duration = Duration::from_millis(2);
const MAX_LATENCY: Duration = Duration::from_millis(6);

pub fn build(rng: &mut Rng) -> turmoil::Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(rng.next_u64())
        .epoch(SystemTime::UNIX_EPOCH + EPOCH)
        .tick_duration(TICK)
        .simulation_duration(Duration::MAX)
        .min_message_latency(TICK)
        .max_message_latency(MAX_LATENCY)
        // The number of datagrams that a socket can queue; turmoil drops any more.
        .udp_capacity(4096)
        .enable_random_order()
        .build()
}

/// Changes the network from the `previous` set of active faults to the `next`.
///
/// `paths` takes the IDs of a sending and a receiving machine, and returns every (source,
/// destination) pair of their IP addresses; a machine that can change its address has several. Loss
/// and duplication rates are stored in `faults`, which all simulated nodes consult when they send.
pub fn apply_network_conditions<P: IntoIterator<Item = (IpAddr, IpAddr)>>(
    sim: &turmoil::Sim<'_>,
    faults: &NetworkFaults,
    (previous, next): (&Conditions, &Conditions),
    paths: impl Fn(u64, u64) -> P,
) {
    let blocked_only_in = |conditions: &Conditions, baseline: &Conditions| {
        let links = conditions.blocked_links.difference(&baseline.blocked_links);
        let address_pairs = links.flat_map(|(from, to)| paths(*from, *to));
        address_pairs.collect::<Vec<_>>()
    };
    for (from, to) in blocked_only_in(next, previous) {
        sim.partition_oneway(from, to);
    }
    for (from, to) in blocked_only_in(previous, next) {
        sim.repair_oneway(from, to);
    }
    if next.delay_ms != previous.delay_ms {
        let latency = next.delay_ms.map_or(MAX_LATENCY, Duration::from_millis);
        sim.set_max_message_latency(latency.max(TICK));
    }
    faults
        .loss_permille
        .store(next.loss_permille, Ordering::Relaxed);
    faults
        .duplicate_permille
        .store(next.duplicate_permille, Ordering::Relaxed);
}
