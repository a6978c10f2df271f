//! Steps turmoil, the deterministic network simulator, and applies a plan's faults.
//!
//! A run starts with the *load phase*, in which faults occur. The driver then heals all faults, and
//! the scenario waits for the cluster to settle. A run stops at the first violation: the methods
//! that advance time then return `None`.

use std::future::Future;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use quorate_checkers::history::Micros;
use quorate_checkers::rng::Rng;

use crate::engine::clock::{START_TIME, SimClock};
use crate::engine::event::{HostEvent, NO_MACHINE};
use crate::engine::fault::{Conditions, Fault, FaultKind};
use crate::engine::oracle::{NO_PANICS, NO_UNEXPECTED_EXIT};
use crate::engine::panics;
use crate::engine::runtime::{PauseGate, lock};
use crate::engine::scenario::Scenario;
use crate::engine::world::World;

/// The simulated time that one step takes. It is also the minimum latency, so a message always
/// arrives in a later step than the one in which it was sent.
pub const TICK: Duration = Duration::from_millis(2);
const MAX_LATENCY: Duration = Duration::from_millis(6);

/// A duration that no run reaches, for a load phase or a fault that a script will end.
pub const UNTIL_ENDED_MS: u64 = 24 * 3_600_000;

/// A fault that [`Driver::start_fault`] started. It lasts until it is ended or the load phase ends.
#[derive(Debug)]
pub struct ActiveFault {
    index: usize,
}

/// A machine, as faults act on it. It outlives its processes.
pub trait Host {
    /// The address at which the machine's process runs, or will next start.
    fn address(&self) -> IpAddr;

    /// Every address that the machine can move to. Each is a turmoil host.
    fn addresses(&self) -> Vec<IpAddr> {
        vec![self.address()]
    }

    fn gate(&self) -> &PauseGate;

    fn clock(&self) -> &SimClock;

    fn set_max_sync_ms(&self, max_sync_ms: u64);

    fn set_broken_disk(&self, is_broken: bool);

    /// Returns the `(surviving, total)` counts of unsynced write batches.
    fn lose_power(&self, rng: &mut Rng) -> (usize, usize);

    /// Drops all handles to the process, which is about to be killed.
    fn forget_process(&self);
}

/// The driver, or a wrapper that has more to do at each step.
pub trait Stepper: Sized {
    fn elapsed(&self) -> Duration;

    /// Advances the simulation by one tick.
    fn step(&mut self) -> Option<()>;

    fn is_due(&self, interval: Duration) -> bool {
        self.elapsed()
            .as_millis()
            .is_multiple_of(interval.as_millis())
    }

    fn run_for(&mut self, duration: Duration) -> Option<()> {
        let end = self.elapsed() + duration;
        while self.elapsed() < end {
            self.step()?;
        }
        Some(())
    }

    /// Checks `condition` at every `interval`, and returns how long it took to hold. Also returns
    /// `None` on a timeout.
    fn wait_until(
        &mut self,
        timeout: Duration,
        interval: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Option<Duration> {
        let start = self.elapsed();
        while self.elapsed() < start + timeout {
            self.step()?;
            if self.is_due(interval) && condition(self) {
                return Some(self.elapsed().saturating_sub(start));
            }
        }
        None
    }
}

pub struct Driver<S: Scenario> {
    world: Arc<World<S>>,
    sim: turmoil::Sim<'static>,
    /// Machine numbers start at 1.
    hosts: Vec<Arc<dyn Host>>,
    rng: Rng,
    /// Maximum sync latency of a disk without a fault.
    max_sync_ms: u64,
    /// Maximum latency of the network without a fault.
    max_latency: Duration,
    /// The times of `faults` are relative to the start of this range.
    load_ms: Range<u64>,
    faults: Vec<Fault>,
    /// The combined effect of the faults that are active now.
    conditions: Conditions,
}

impl<S: Scenario> Driver<S> {
    pub fn new(world: Arc<World<S>>, mut rng: Rng, max_sync_ms: u64) -> Self {
        let sim = turmoil::Builder::new()
            .rng_seed(rng.next_u64())
            .epoch(SystemTime::UNIX_EPOCH + START_TIME)
            .tick_duration(TICK)
            .simulation_duration(Duration::MAX)
            .min_message_latency(TICK)
            .max_message_latency(MAX_LATENCY)
            // The number of datagrams that a socket can queue; turmoil drops any more.
            .udp_capacity(4096)
            .enable_random_order()
            .build();
        Self {
            world,
            sim,
            hosts: Vec::new(),
            rng,
            max_sync_ms,
            max_latency: MAX_LATENCY,
            load_ms: 0..0,
            faults: Vec::new(),
            conditions: Conditions::default(),
        }
    }

    /// Adds the next machine. `boot` runs one of its processes at the given address.
    pub fn add_host<H, F>(
        &mut self,
        host: &Arc<H>,
        boot: impl Fn(Arc<H>, IpAddr) -> F + Clone + 'static,
    ) where
        H: Host + 'static,
        F: Future<Output = turmoil::Result> + 'static,
    {
        host.set_max_sync_ms(self.max_sync_ms);
        for address in host.addresses() {
            let host = Arc::clone(host);
            let boot = boot.clone();
            self.sim
                .host(address, move || boot(Arc::clone(&host), address));
        }
        self.hosts.push(Arc::<H>::clone(host));
    }

    /// Adds the next machine, whose processes the previous host boots. A kill or a partition of
    /// either affects both.
    pub fn add_guest(&mut self, guest: Arc<dyn Host>) {
        guest.set_max_sync_ms(self.max_sync_ms);
        self.hosts.push(guest);
    }

    /// Sets the maximum latency that applies whenever no fault delays the network.
    pub fn set_max_latency(&mut self, latency: Duration) {
        self.max_latency = latency;
        self.apply_delay(self.conditions.delay_ms);
    }

    fn apply_delay(&self, delay_ms: Option<u64>) {
        let latency = delay_ms.map_or(self.max_latency, Duration::from_millis);
        self.sim.set_max_message_latency(latency.max(TICK));
    }

    /// Gives every path between two machines this one-way latency, for the rest of the run.
    pub fn set_fixed_latency(&self, latency: Duration) {
        let addresses = self.hosts.iter().flat_map(|host| host.addresses());
        let addresses: Vec<IpAddr> = addresses.collect();
        for (index, from) in addresses.iter().enumerate() {
            for to in &addresses[..index] {
                self.sim.set_link_latency(*from, *to, latency);
            }
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    pub fn start_load(&mut self, duration_ms: u64, faults: &[Fault]) {
        self.load_ms = self.now_ms()..self.now_ms() + duration_ms;
        self.faults = faults.to_vec();
    }

    /// Ends the load phase now, and with it every fault.
    pub fn end_load(&mut self) {
        let now_ms = self.load_elapsed_ms();
        self.load_ms.end = self.now_ms();
        for fault in &mut self.faults {
            fault.to_ms = fault.to_ms.min(now_ms);
        }
    }

    /// Adds a fault that starts with the next call of `apply_faults`.
    pub fn start_fault(&mut self, kind: FaultKind) -> ActiveFault {
        let index = self.faults.len();
        self.faults.push(Fault {
            from_ms: self.load_elapsed_ms(),
            to_ms: UNTIL_ENDED_MS,
            kind,
        });
        ActiveFault { index }
    }

    pub fn end_fault(&mut self, fault: ActiveFault) {
        self.faults[fault.index].to_ms = self.load_elapsed_ms();
    }

    pub fn load_elapsed_ms(&self) -> u64 {
        self.now_ms() - self.load_ms.start
    }

    pub fn is_load_phase(&self) -> bool {
        self.load_ms.contains(&self.now_ms())
    }

    /// The faults, with their periods in absolute simulated time.
    pub fn fault_periods(&self) -> Vec<(Range<Micros>, FaultKind)> {
        let absolute = |ms: u64| (self.load_ms.start + ms) * 1_000;
        let faults = self.faults.iter();
        faults
            .map(|fault| {
                (
                    absolute(fault.from_ms)..absolute(fault.to_ms),
                    fault.kind.clone(),
                )
            })
            .collect()
    }

    /// Applies the faults that overlap the coming tick, and returns the newly started faults.
    pub fn apply_faults(&mut self) -> Vec<FaultKind> {
        let now_ms = self.load_elapsed_ms();
        let tick = now_ms..now_ms + TICK.as_millis() as u64;
        let starting = self
            .faults
            .iter()
            .filter(|fault| tick.contains(&fault.from_ms));
        let starting: Vec<FaultKind> = starting.map(|fault| fault.kind.clone()).collect();
        for fault in &starting {
            let description = fault.to_string();
            self.observe(NO_MACHINE, HostEvent::FaultStarted { description });
            match fault {
                FaultKind::PowerLoss(machines) => {
                    machines.iter().for_each(|machine| self.cut_power(*machine));
                }
                FaultKind::ClockJump { node, by_ms } => self.host(*node).clock().jump(*by_ms),
                _ => {}
            }
        }
        let active = self
            .faults
            .iter()
            .filter(|fault| fault.from_ms < tick.end && tick.start < fault.to_ms);
        let conditions = Conditions::from_faults(&self.machines(), active.map(|fault| &fault.kind));
        self.set_conditions(conditions);
        starting
    }

    /// Kills a process outside the plan's schedule, and keeps its machine down for `down_ms`.
    pub fn take_down(&mut self, machine: u64, down_ms: u64, loses_power: bool) {
        let now_ms = self.load_elapsed_ms();
        self.faults.push(Fault {
            // Backdated, so that `apply_faults` does not treat the fault as newly started.
            from_ms: now_ms.saturating_sub(1),
            to_ms: now_ms + down_ms,
            kind: FaultKind::Kill(vec![machine]),
        });
        if loses_power {
            self.cut_power(machine);
        } else {
            self.crash(machine);
        }
    }

    /// Whether a fault keeps the machine down.
    pub fn is_down(&self, machine: u64) -> bool {
        self.conditions.down.contains(&machine)
    }

    /// Ends all faults and restarts every machine that is still down.
    pub fn heal(&mut self) {
        self.set_conditions(Conditions::default());
        for machine in self.machines() {
            self.start(machine);
        }
        self.log("the faults are over");
    }

    pub fn log(&self, text: impl Into<String>) {
        self.observe(NO_MACHINE, HostEvent::Log { text: text.into() });
    }

    fn set_conditions(&mut self, next: Conditions) {
        if next == self.conditions {
            return;
        }
        let previous = std::mem::replace(&mut self.conditions, next.clone());
        self.update_network(&previous, &next);
        self.update_disks(&previous, &next);
        for machine in next.paused.difference(&previous.paused) {
            self.host(*machine).gate().close();
            self.observe(*machine, HostEvent::Paused);
        }
        for machine in previous.paused.difference(&next.paused) {
            self.host(*machine).gate().open();
            self.observe(*machine, HostEvent::Resumed);
        }
        for machine in next.down.difference(&previous.down) {
            self.crash(*machine);
        }
        for machine in previous.down.difference(&next.down) {
            self.start(*machine);
        }
        for machine in previous.stopped.difference(&next.stopped) {
            self.crash(*machine);
            if !next.down.contains(machine) {
                self.start(*machine);
            }
        }
    }

    fn update_network(&self, previous: &Conditions, next: &Conditions) {
        for (from, to) in self.paths_blocked_only_in(next, previous) {
            self.sim.partition_oneway(from, to);
        }
        for (from, to) in self.paths_blocked_only_in(previous, next) {
            self.sim.repair_oneway(from, to);
        }
        if next.delay_ms != previous.delay_ms {
            self.apply_delay(next.delay_ms);
        }
        let faults = &self.world.network_faults;
        faults
            .loss_permille
            .store(next.loss_permille, Ordering::Relaxed);
        faults
            .duplicate_permille
            .store(next.duplicate_permille, Ordering::Relaxed);
    }

    fn paths_blocked_only_in(
        &self,
        conditions: &Conditions,
        baseline: &Conditions,
    ) -> Vec<(IpAddr, IpAddr)> {
        let mut paths = Vec::new();
        for (from, to) in conditions.blocked_links.difference(&baseline.blocked_links) {
            for source in self.host(*from).addresses() {
                let destinations = self.host(*to).addresses().into_iter();
                paths.extend(destinations.map(|destination| (source, destination)));
            }
        }
        paths
    }

    fn update_disks(&mut self, previous: &Conditions, next: &Conditions) {
        for machine in self.machines() {
            let slow_ms = next.slow_disks.get(&machine).copied();
            self.host(machine)
                .set_max_sync_ms(slow_ms.unwrap_or(self.max_sync_ms));
        }
        for machine in next.broken_disks.difference(&previous.broken_disks) {
            self.host(*machine).set_broken_disk(true);
        }
        for machine in previous.broken_disks.difference(&next.broken_disks) {
            self.host(*machine).set_broken_disk(false);
            // A process must not reuse a disk that failed, so restart it once the disk is repaired.
            if !next.down.contains(machine) {
                self.crash(*machine);
                self.start(*machine);
            }
        }
    }

    fn cut_power(&mut self, machine: u64) {
        self.crash(machine);
        let (survived, unsynced) = self.host(machine).lose_power(&mut self.rng);
        self.observe(machine, HostEvent::PowerLost { survived, unsynced });
    }

    fn crash(&mut self, machine: u64) {
        let host = self.host(machine);
        if self.sim.is_host_running(host.address()) {
            self.observe(machine, HostEvent::Crashed);
        }
        host.forget_process();
        self.sim.crash(host.address());
        // Discard the killed process's paused tasks. Resetting also opens the gate, so close it
        // again if a pause fault is still active: the next process must start paused.
        host.gate().reset();
        if self.conditions.paused.contains(&machine) {
            host.gate().close();
        }
    }

    fn start(&mut self, machine: u64) {
        let address = self.host(machine).address();
        if !self.sim.is_host_running(address) {
            self.sim.bounce(address);
        }
    }

    fn machines(&self) -> Vec<u64> {
        (1..=self.hosts.len() as u64).collect()
    }

    fn host(&self, machine: u64) -> Arc<dyn Host> {
        Arc::clone(&self.hosts[machine as usize - 1])
    }

    fn observe(&self, machine: u64, event: HostEvent) {
        lock(&self.world.oracle).observe_host(machine, event);
    }
}

impl<S: Scenario> Drop for Driver<S> {
    /// Breaks the reference cycle between each machine and its running node.
    fn drop(&mut self) {
        for host in &self.hosts {
            host.forget_process();
        }
    }
}

impl<S: Scenario> Stepper for Driver<S> {
    fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    fn step(&mut self) -> Option<()> {
        let result = self.sim.step();
        let mut oracle = lock(&self.world.oracle);
        oracle.set_time(self.sim.elapsed());
        if let Some(detail) = panics::first_panic() {
            oracle.fail(NO_PANICS, detail);
        }
        if let Err(error) = result {
            oracle.fail(NO_UNEXPECTED_EXIT, format!("a node failed: {error}"));
        }
        oracle.violation().is_none().then_some(())
    }
}
