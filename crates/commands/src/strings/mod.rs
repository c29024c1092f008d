//! Commands on strings.
//!
//! | file           | what it does                                                       |
//! |----------------|--------------------------------------------------------------------|
//! | `rows.rs`      | the rows of all but the commands on bits                           |
//! | `read.rs`      | GET, MGET, GETRANGE, STRLEN                                        |
//! | `write.rs`     | SET, MSET, APPEND, SETRANGE, GETEX, GETDEL                         |
//! | `options.rs`   | the options of SET, GETEX and MSETEX                               |
//! | `compare.rs`   | DIGEST, DELEX, and the conditions that SET shares with it          |
//! | `counters.rs`  | INCR, DECR, INCRBYFLOAT                                            |
//! | `bounded.rs`   | INCREX                                                             |
//! | `lcs.rs`       | LCS                                                                |
//! | `bits.rs`      | GETBIT, SETBIT, BITCOUNT, BITPOS; the rows of all commands on bits |
//! | `bits_op.rs`   | BITOP                                                              |
//! | `bits_span.rs` | runs of bits inside bytes                                          |
//! | `bitfield.rs`  | BITFIELD                                                           |

mod bitfield;
pub mod bits;
mod bits_op;
mod bits_span;
mod bounded;
mod compare;
mod counters;
mod lcs;
mod options;
mod read;
pub mod rows;
mod write;

use engine::spec::Spec;

/// The rows of this folder, file by file.
pub(crate) static ROWS: &[&[Spec]] = &[rows::COMMANDS, bits::COMMANDS];
