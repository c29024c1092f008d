//! Writes backups and archives while the server runs. `datadir::backup` has their formats.
//!
//! | file | what it does |
//! |---|---|
//! | `write.rs` | writes a backup |
//! | `blob_files.rs`, `shard_files.rs` | add the blob files and the shards other than 0 to it |
//! | `jobs.rs`, `status.rs` | the threads that archive and that write scheduled backups, and their state |
//! | `schedule.rs`, `own_backups.rs`, `claims.rs` | scheduled backups and their retention |
//! | `history.rs` | gives a copy of a cluster or a data directory its own backups and archive |
//! | `earlier.rs` | reports that the place has the data of a server whose disks may be lost |
//! | `archive.rs` | `--archive` on a single node, into a directory: copies the segments |
//! | `log_reader.rs`, `log_writer.rs` | `--archive` in a cluster, or into a bucket: copy the committed batches |
//! | `archived_blobs.rs` | adds the blob files to either archive |
//! | `fence.rs` | refuses writes after a standby was promoted |
//! | `sharing.rs` | finds members that do not share the archive |

mod archive;
mod archived_blobs;
mod blob_files;
mod claims;
mod earlier;
pub mod fence;
pub(crate) mod history;
pub mod jobs;
mod log_reader;
mod log_writer;
mod own_backups;
mod schedule;
mod shard_files;
mod sharing;
pub(crate) mod status;
pub(crate) mod write;
