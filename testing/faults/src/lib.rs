//! Fault injection for tests and for the harness in `jepsen/`.
//!
//! - [`FaultyDisk`]: makes one process's writes and syncs fail or slow down.
//! - [`LoopDisk`] and [`SmallDisk`]: real file systems that can lose power or fill up.
//! - [`SkewedClock`]: shifts one process's wall clock.
//! - `preload`: builds the `LD_PRELOAD` value that loads fault libraries into a process.
//!
//! The public modules are utilities shared by the tests of several crates: `files` for file
//! locks and descriptor limits, `golden` for the files that freeze formats, `ports` for free ports,
//! and `scale` for how many rounds an expensive test runs.

mod clock;
mod disk;
pub mod files;
pub mod golden;
mod loop_disk;
pub mod ports;
mod preload;
pub mod scale;

pub use self::clock::SkewedClock;
pub use self::disk::FaultyDisk;
pub use self::loop_disk::{LoopDisk, SmallDisk};
pub use self::preload::preload;
