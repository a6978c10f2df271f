//! The part of the simulator that all scenarios share.
//!
//! - [`scenario`] is what a scenario must provide, and [`world`] holds the state of one run.
//! - [`driver`] steps simulated time and applies each [`fault`] to the [`network`] and to each
//!   machine's [`clock`], [`disk`] and tasks ([`runtime`]).
//! - [`oracle`] receives every [`event`], counts [`coverage`] and checks the invariants.
//! - [`runner`] runs seeds in parallel and shrinks failing plans; [`report`] prints the results.

pub mod clock;
pub mod counters;
pub mod coverage;
pub mod cpu;
pub mod disk;
pub mod driver;
pub mod event;
pub mod fault;
pub mod network;
pub mod oracle;
pub mod panics;
pub mod process_disk;
pub mod report;
pub mod runner;
pub mod runtime;
pub mod scenario;
pub mod world;
