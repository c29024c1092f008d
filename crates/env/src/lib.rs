//! The operating system behind traits, and their real implementation. Only this crate calls the operating system.
//!
//! | trait | real | simulated (crate `sim`) |
//! |---|---|---|
//! | [`Disk`], [`File`] | [`RealDisk`] | `SimDisk` |
//! | [`Clock`] | [`RealClock`] | `SimClock` |
//! | [`Entropy`] | [`RealEntropy`] | |
//!
//! Deliberately not here: what the files mean, retries, caching, threads. Each method does one thing that the journal
//! or a checkpoint needs, and its comment says what callers may rely on.

mod blocks;
pub mod cgroup;
mod clock;
mod counter;
mod descriptors;
mod disk;
mod entropy;
mod file_size;
mod pace;
mod pages;
pub mod process;
mod read_fault;
mod real;
mod slices;
mod waits;
mod write_fault;

pub use blocks::{BLOCK_ALIGN, give_back_block, resize_block, set_open, take_addresses, take_block};
pub use clock::{Clock, RealClock};
pub use counter::monotonic_ns;
pub use descriptors::{await_descriptor, is_out_of_descriptors, take_descriptors};
pub use disk::{DirLock, Disk, File, LockError, ReadMode, replace, write_whole};
pub use entropy::{Entropy, RealEntropy};
pub use file_size::{OVER_FILE_SIZE_SIGNAL, file_bytes_max};
pub use pace::{Pace, in_background};
pub use pages::{give_back_pages, page_bytes, take_pages};
pub use read_fault::{is_out_of_resources, is_unreadable};
pub use real::{RealDisk, sync_dir};
pub use slices::{Slices, take_slices};
pub use waits::{carry_waits, waiting, waits_since};
pub use write_fault::WriteFault;
