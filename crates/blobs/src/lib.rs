//! The bytes of blobs, as immutable files beside the journal. Each file is a *piece*; a long body has several.
//!
//! ```text
//! blobs/new/<id>    uploads in progress, and pieces whose name is not known to be durable
//! blobs/<aa>/<id>   pieces with a durable name; aa is how the id begins
//! blobs/gone/<id>   pieces without a name that somebody still reads
//! blobs/bad/<id>    damaged pieces, for the operator
//! blobs/wanted/<id> empty; in a cluster, a piece that has a name, and whose bytes are still to be fetched
//! ```
//!
//! Deliberately not here: names, protocols, peers, and the journal. The node says which pieces gained or lost their name
//! ([`Changes`]), and when that is durable.
//!
//! | file        | what it does                                            |
//! |-------------|---------------------------------------------------------|
//! | `layout.rs` | the bytes of a piece                                    |
//! | `writer.rs` | writes one                                              |
//! | `piece.rs`  | reads one, and checks what it reads                     |
//! | `md5.rs`    | MD5 of several uploads at once                          |
//! | `store.rs`  | the directories: moves, readers, clean-up at the start  |
//! | `space.rs`  | how much uploads may still write                        |
//! | `held.rs`   | the pieces of one moment, for a backup                  |
//! | `members.rs`| in a cluster: pieces that this member lacks, and others' |
//! | `placed.rs` | in a cluster: a member that stores only its share       |
//! | `retained.rs` | deleted pieces that are still to be archived          |
//!
//! # What keeps bytes and names together
//! A name is journaled only after its piece was synced. The piece is moved out of `new` only after the name is durable. So a
//! start finds the difference in `new`, in `gone` and in the end of the journal, and never lists all pieces. Three rules
//! make that safe. The caller keeps them, and `tests/model.rs` shows what happens without each:
//! 1. [`Store::settle`] gets changes only once their batch is durable.
//! 2. A checkpoint takes effect only after all changes before its start were settled, and [`Store::sync_moves`] returned.
//! 3. The journal is synced before [`Store::start`]. Else a power cut soon after a killed process could bring back an old
//!    name without its bytes.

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
pub use members::{Copying, LACKS_ANY_PATH, LOOK_EVERY, Spread};
pub use placed::{PLACED_PATH, Trim};
pub use retained::retained_path;
pub use store::{Changes, Pins, Store, Unnamed, places};
pub use writer::{BUFFER_BYTES, Writer};
