//! Connections that survive a change of leader (ADR 0074).
//!
//! ```text
//! client ◄─► proxy, on the client's node ── input ───────────────────────────────► session, on the leader
//!            keeps the unhandled input   ◄─ report: output, changes of the state ─ an `AmqpConnection`
//!            and a mirror of the state
//! ```
//!
//! If the link fails, the proxy sends the mirror and the unhandled input to a new session.
//!
//! | file | what it does |
//! |---|---|
//! | `link.rs` | the messages between proxy and session |
//! | `proxy.rs` | the client's socket, heartbeats, and the search for a leader |
//! | `backlog.rs` | the input that a new session would need |
//! | `mirror.rs` | the proxy's copy of the state |
//! | `uplink.rs` | the session's end of the link |
//!
//! Deliberately not here: the session (`connection/session.rs`, `connection/state.rs`), and the grace period (`leader/grace.rs`).
//!
//! Invariants:
//! - A report leaves only when all earlier writes of its leader are committed.
//! - A client sees only the output of complete reports. So the mirror is the state that the client knows.
//! - At most one session of a connection writes at a time.

pub(crate) mod backlog;
pub(crate) mod link;
pub(crate) mod mirror;
pub(crate) mod proxy;
pub(crate) mod uplink;
