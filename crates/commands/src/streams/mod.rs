//! Commands on streams.
//!
//! | file            | what it does                            |
//! |-----------------|-----------------------------------------|
//! | `entries.rs`    | XADD, XRANGE, XDEL, XTRIM               |
//! | `references.rs` | XDELEX, XACKDEL; DELREF and ACKED       |
//! | `read.rs`       | XREAD                                   |
//! | `groups.rs`     | XGROUP, XACK, XPENDING                  |
//! | `group_read.rs` | XREADGROUP                              |
//! | `claims.rs`     | XCLAIM, XAUTOCLAIM                      |
//! | `release.rs`    | XNACK                                   |
//! | `producers.rs`  | IDMP of XADD; XCFGSET, XIDMPRECORD      |
//! | `info.rs`       | XINFO                                   |
//! | `ids.rs`        | ids of entries as clients write them    |
//! | `dump.rs`       | streams in the form of DUMP and RESTORE |

pub(crate) mod claims;
pub(crate) mod dump;
pub mod entries;
pub(crate) mod group_read;
pub(crate) mod groups;
mod ids;
pub(crate) mod info;
mod producers;
pub mod read;
mod references;
mod release;

use engine::spec::Spec;

/// About the memory of one pending entry: in its group, for its consumer, and in the record.
const PENDING_BYTES: usize = 96;

/// The rows of this folder, file by file.
pub(crate) static ROWS: &[&[Spec]] = &[
    entries::COMMANDS,
    read::COMMANDS,
    groups::COMMANDS,
    group_read::COMMANDS,
    claims::COMMANDS,
    info::COMMANDS,
    references::COMMANDS,
    release::COMMANDS,
    producers::COMMANDS,
];
