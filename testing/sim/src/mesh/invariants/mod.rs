//! What must hold in every mesh run, one file each.

mod acknowledged_arrives;
mod clocks_harm_nobody;
mod converges;
mod cursors_go_on;
mod in_order;
mod once;
mod one_of_a_group;
mod one_owner;
mod owed;
mod retained_converge;
mod routes_follow_clients;
mod sessions_last;
mod space_is_freed;
mod subscribers_get_all;
mod the_dead_are_forgotten;
mod views_are_prefixes;
mod wills_once;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

pub use converges::BOUND;

use quorate_model::ids::Timestamp;

use crate::fault::FaultKind;
use crate::mesh::event::Event;
use crate::mesh::history::{History, Micros};

pub trait Invariant: Debug + Send {
    fn name(&self) -> &'static str;

    fn observe(&mut self, event: &Event, history: &History) -> Result<(), String> {
        let _ = (event, history);
        Ok(())
    }

    fn conclude(&mut self, history: &History, record: &Record) -> Result<(), String> {
        let _ = (history, record);
        Ok(())
    }
}

/// After a fault, some things still take longer than they should.
const AFTERMATH: Micros = 2_000_000;

/// How a run ends.
#[derive(Debug, Default)]
pub struct Record {
    /// How long after the last fault everything had settled, if it did.
    pub settled: Option<Duration>,
    /// What had not.
    pub unsettled: Vec<String>,
    /// What the plan did, and when.
    pub faults: Vec<(Range<Micros>, FaultKind)>,
    /// The machines up to this one are cores.
    pub cores: u64,
    /// When clients were sent to all nodes to see what is retained.
    pub census: Option<Micros>,
    /// When it ended, by a clock that nobody has set.
    pub ended: Timestamp,
    /// The same by the cluster's own time.
    pub time: Timestamp,
    pub routes: BTreeSet<Route>,
    /// The clients that it knows.
    pub owned: BTreeSet<String>,
    /// Messages by topic.
    pub retained: BTreeMap<String, u32>,
    /// What the message log keeps for nobody.
    pub needless: Vec<String>,
}

/// For whom a route is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// Clients of the machine.
    Clients,
    /// Those that read the message log there.
    Readers,
    Log,
}

/// As the cluster has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub holder: Holder,
    /// 0 for the log.
    pub machine: u64,
    pub filter: String,
    /// Whether its node is up, in the life that wanted it.
    pub is_alive: bool,
}

impl Record {
    /// When something failed. A clock that is wrong excuses nothing.
    fn troubles(&self) -> impl Iterator<Item = &Range<Micros>> {
        let faults = self.faults.iter();
        let troubles = faults.filter(|(_, kind)| !matches!(kind, FaultKind::ClockJump { .. }));
        troubles.map(|(when, _)| when)
    }

    fn is_calm(&self, at: Micros) -> bool {
        let mut troubles = self.troubles();
        troubles.all(|trouble| !(trouble.start..trouble.end + AFTERMATH).contains(&at))
    }

    fn is_calm_between(&self, when: Range<Micros>) -> bool {
        let mut troubles = self.troubles();
        troubles.all(|trouble| when.end < trouble.start || trouble.end + AFTERMATH < when.start)
    }

    fn stood_still(&self, machine: u64, within: &Range<Micros>) -> bool {
        self.faults.iter().any(|(when, kind)| {
            matches!(kind, FaultKind::Pause(paused) if paused.contains(&machine))
                && when.start < within.end
                && within.start < when.end
        })
    }
}

pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(views_are_prefixes::ViewsArePrefixes::default()),
        Box::new(one_owner::OneOwner::default()),
        Box::new(once::Once::default()),
        Box::new(in_order::InOrder::default()),
        Box::new(acknowledged_arrives::AcknowledgedArrives),
        Box::new(subscribers_get_all::SubscribersGetAll),
        Box::new(one_of_a_group::OneOfAGroup),
        Box::new(wills_once::WillsOnce),
        Box::new(retained_converge::RetainedConverge),
        Box::new(routes_follow_clients::RoutesFollowClients),
        Box::new(the_dead_are_forgotten::TheDeadAreForgotten::default()),
        Box::new(cursors_go_on::CursorsGoOn::default()),
        Box::new(sessions_last::SessionsLast::default()),
        Box::new(space_is_freed::SpaceIsFreed),
        Box::new(clocks_harm_nobody::ClocksHarmNobody),
        Box::new(converges::Converges),
    ]
}
