//! The bytes of blobs, as immutable *blob files* beside the journal. A large blob has several.
//!
//! A blob file *has a name* while the record of a blob or of an upload's part refers to it.
//!
//! ```text
//! blobs/new/<id>    uploads in progress, and files whose name is not known to be durable
//! blobs/<aa>/<id>   settled files, whose name is durable; aa is the first byte of the id
//! blobs/gone/<id>   files that have lost their name but are still being read
//! blobs/bad/<id>    quarantined files, for the operator
//! blobs/wanted/<id> an empty marker in a cluster: the file has a name and must still be fetched
//! ```
//!
//! Deliberately not here: names, protocols, peers, and the journal. The node says which blob files gained or lost their
//! name ([`Changes`]), and when that is durable.
//!
//! | file | what it does |
//! |---|---|
//! | `layout.rs` | the format of a blob file |
//! | `writer.rs` | writes one |
//! | `blob_file.rs` | reads and verifies one |
//! | `md5.rs` | MD5 of several uploads at once |
//! | `store.rs` | the directories: moves, readers, cleanup at startup |
//! | `space.rs` | disk space reservations of uploads |
//! | `held.rs` | a snapshot of the set of files, for a backup |
//! | `members.rs` | in a cluster: receiving files, and tracking the missing ones |
//! | `placed.rs` | in a cluster: a member that stores only the files assigned to it |
//! | `retained.rs` | deleted files that are still to be archived |
//!
//! # How files and names stay consistent
//! A name is journaled only after its file was synced. The file is moved out of `new` only after the name is durable.
//! So startup finds every inconsistency in `new`, in `gone` and in the tail of the journal, and never lists all files.
//! The caller must follow three rules to make that safe; `tests/blobs/model.rs` shows what happens without each:
//! 1. [`Store::settle`] gets changes only once their batch is durable.
//! 2. A checkpoint takes effect only after all changes before its start were settled, and [`Store::sync_moves`] returned.
//! 3. The journal is synced before [`Store::start`]. Otherwise a power loss soon after a process crash could bring back
//!    an old name without its file.

mod blob_file;
mod held;
mod layout;
mod md5;
mod members;
mod placed;
mod retained;
mod space;
mod store;
mod writer;

pub use self::md5::Md5;
pub use blob_file::{BlobFile, ReadError};
pub use held::{Held, HeldBlobFile};
pub use layout::{BLOB_FILE_BYTES_MAX, BLOCK_BYTES};
pub use members::{Copying, LACKS_ANY_PATH, LOOK_EVERY, ReplicationHook};
pub use placed::{PLACED_PATH, Trim};
pub use retained::retained_path;
pub use store::{Changes, Pins, Store, Unnamed, places};
pub use writer::{BUFFER_BYTES, Draft, Writer};
