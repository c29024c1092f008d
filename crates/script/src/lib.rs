//! Lua 5.1 for scripts, as in Redis: a sandbox that scripts cannot change or leave; the `redis` (or `server`) table;
//! the libraries `cjson`, `cmsgpack`, `bit` and `struct`; and the conversion of values between Lua and RESP.
//!
//! ```text
//! Engine::run ─► chunk or function ─► redis.call ─► ScriptHost::call ─► reply bytes ─► Lua value ─► … ─► reply bytes
//! ```
//!
//! `build.rs` compiles Lua itself, with a few changes.
//!
//! Deliberately not here: keys, sockets, the command table. Scripts reach commands and the clock through the
//! [`ScriptHost`] trait.
//!
//! Invariants:
//! - No script sees what another one has left behind, except in a state that the caller discards afterwards.
//! - A script that was stopped runs no further command. It ends at the next check of the clock, whatever it catches.
//! - The memory of each state stays below [`HEAP_BYTES_MAX`] and the limit of `heap.rs`, and `limits.rs` bounds its stack.

mod bit;
mod bytecode;
mod calls;
mod cjson;
mod cmsgpack;
mod codec;
mod convert;
mod debugger;
mod engine;
mod heap;
mod library;
mod limits;
mod native;
mod number;
mod raw;
mod sha1;
mod shebang;
mod stack;
mod structs;

pub use calls::{CallSite, Operand};
pub use debugger::{Console, Debugger};
pub use engine::{Called, Engine, Failure, Kind, Options, Outcome, Run, ScriptHost, Stop, Target};
pub use library::{Declared, LibraryFunction};
pub use limits::THREAD_STACK_BYTES;
pub use sha1::{Digest, sha1_hex};
pub use shebang::{Header, ScriptFlags, library_header, script_header};

/// Memory limit of one Lua state. Beyond it, allocations fail with "not enough memory".
pub const HEAP_BYTES_MAX: usize = 1 << 30;
const _: () = assert!(HEAP_BYTES_MAX < i32::MAX as usize, "Lua's lexer counts the `=` of a long bracket in an `int`");
