//! What a machine does to the processes on it when it fails: disks that return errors, are full,
//! slow or lose their power, and clocks that are wrong. For tests and for the harness in `jepsen/`.
//!
//! The public modules are utilities shared by the tests of several crates.

mod clock;
mod disk;
pub mod files;
mod loop_disk;
pub mod ports;
mod preload;
pub mod scale;

pub use self::clock::WrongClock;
pub use self::disk::FaultyDisk;
pub use self::loop_disk::{LoopDisk, SmallDisk};
pub use self::preload::preload;
