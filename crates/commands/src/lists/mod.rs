//! Commands on lists.
//!
//! | file          | what it does                                             |
//! |---------------|----------------------------------------------------------|
//! | `push_pop.rs` | LPUSH, LPOP, LRANGE, LSET, LINSERT: elements by position |
//! | `moves.rs`    | LMOVE, LMPOP, RPOPLPUSH                                  |
//! | `blocking.rs` | BLPOP, BLMOVE, BLMPOP: wait for elements                 |
//! | `batches.rs`  | LMOVEM, BLMOVEM: move several elements                   |
//! | `search.rs`   | LPOS, LREM: elements by value                            |

pub mod batches;
pub mod blocking;
pub mod moves;
pub mod push_pop;
pub mod search;

use engine::spec::Spec;

/// The rows of this folder, file by file.
pub(crate) static ROWS: &[&[Spec]] =
    &[push_pop::COMMANDS, moves::COMMANDS, blocking::COMMANDS, batches::COMMANDS, search::COMMANDS];
