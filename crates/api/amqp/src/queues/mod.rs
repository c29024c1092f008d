//! Moves messages into queues, and from one queue to others.
//!
//! | file | what it does |
//! |---|---|
//! | `route.rs` | validates and routes a client's message |
//! | `destination.rs` | the options with which a queue stores it |
//! | `store.rs` | stores it in its queues |
//! | `dead_letters.rs` | dead-lettering |
//! | `due.rs` | routes delayed messages when they are due |

pub(crate) mod dead_letters;
pub(crate) mod destination;
pub(crate) mod due;
pub(crate) mod route;
pub(crate) mod store;
