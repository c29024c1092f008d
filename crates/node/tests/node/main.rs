//! Tests of a whole node on a simulated disk that loses data and fills up.
//!
//! | file         | the fact                                                                            |
//! |--------------|-------------------------------------------------------------------------------------|
//! | [`asked`]    | a checkpoint asked for while one is written does not follow it, unless scheduled     |
//! | [`blobs`]    | after a crash at any moment, blobs have their bytes, and no file is left over         |
//! | [`rig`]      | a node without threads on a simulated disk, run by hand                              |
//! | [`space`]    | a full device is reported in words, and works again when there is space              |
//! | [`steps`]    | random sequences of commands and of what the node's threads do between them          |
//! | [`gate`]     | a reply that waits for another thread's write does not put its own thread to sleep   |
//! | [`history`]  | every state of a run, and which ones may be found after a crash                      |
//! | [`reopened`] | a reopened node has the state it was closed with, by checkpoints or by journal alone |
//! | [`fatal`]    | a failed sync, or damage in the middle of a batch, stops the node, and is reported   |
//! | [`inspected`] | `check` names what opening refuses, and opening accepts what `repair` leaves        |
//! | [`cold_keys`] | keys beyond the limit return, expire and survive restarts                            |
//! | [`key_files`] | a checkpoint writes only changes, and damage in it revives nothing                  |
//! | [`memory`]   | the limit evicts no more than the excess, and overlooks no value                     |
//! | [`sizes`]    | a key counts the same in memory, spilled, cold, paged and after a restart            |
//! | [`merged`]   | a segment that cannot be read does not stop others from being merged                 |
//! | [`fuzzy`]    | checkpoints written while commands run give, with the journal, the exact state       |
//! | [`crash`]    | after a crash at any moment, nothing acknowledged is lost, and no version used again |
//! | [`damage`]   | every flipped bit is refused, or makes no difference, or looks like a torn write     |
//! | [`paged`]    | large collections stay within the memory limit, also in a restart                    |
//! | [`preload`]  | a replay reads the cold keys of many records together, within the limit              |
//! | [`queues`]   | queues answer like a plain list of jobs, wherever the bodies of the jobs are          |
//! | [`repair`]   | on a real directory, damage is named, and only what is named is discarded            |
//! | [`splits`]   | splits lose nothing and finish, whatever fails                                       |
//! | [`waiting`]  | the removal of expired and evicted keys wakes commands that are blocked for them     |
//! | [`writers`]  | threads that write during checkpoints, merges and spilling lose nothing either       |
//!
//! This is one test program on purpose: linking it takes longer than running it.

mod asked;
mod blobs;
mod cold_keys;
mod crash;
mod damage;
mod fatal;
mod fuzzy;
mod gate;
mod history;
#[path = "../../../commands/tests/commands/harness/host.rs"]
mod host;
mod inspected;
mod key_files;
mod memory;
mod merged;
mod paged;
mod preload;
mod queues;
mod reopened;
mod repair;
mod rig;
mod sizes;
mod space;
mod splits;
mod steps;
mod waiting;
mod writers;
