//! The simulated outside world, for tests only.
//!
//! [`SimDisk`] is a disk in memory that records every operation, can be cut off at any of them, and simulates faults.
//! [`SimClock`] is a clock that tests move. Nothing here is random: each choice depends on a seed, so the same run
//! gives the same trace.
//!
//! Deliberately not here: workloads and checks. They are with the tests that use them.

mod clock;
mod crash;
mod disk;
mod random;
mod subdirectory;

pub use clock::SimClock;
pub use crash::{Cut, Loss};
pub use disk::{Fault, Op, SECTOR_BYTES, SimDisk};
pub use random::Random;
