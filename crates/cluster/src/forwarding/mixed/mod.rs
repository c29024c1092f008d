//! The parts of forwarding that only a cluster without the feature `failover` uses (ADR 0072).
//!
//! | file | contents |
//! |---|---|
//! | `shared.rs` | the connection that carries the links of all RESP clients |
//! | `amqp.rs` | the start of a forwarded AMQP connection |

pub(crate) mod amqp;
pub(crate) mod shared;
