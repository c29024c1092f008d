//! Wire protocols: RESP2 and RESP3, as Redis 7.2 and Valkey speak them, HTTP/1.1 requests, gearman's packets and AMQP's
//! frames.
//!
//! Deliberately not here: sockets, the meaning of commands, and permissions. Input comes as slices, and output goes to
//! a `Vec<u8>`; the connection reads and writes the socket.
//!
//! | file         | direction                                                                      |
//! |--------------|--------------------------------------------------------------------------------|
//! | [`request`]  | client bytes → commands, incrementally, without copying arguments              |
//! | [`args`]     | the arguments of one parsed command                                            |
//! | [`http`]     | client bytes → heads and bodies of HTTP/1.1 requests                           |
//! | [`gearman`]  | gearman's packets, in both directions                                          |
//! | [`amqp`]     | AMQP's frames, in both directions                                              |
//! | [`inline`]   | commands typed by hand, with quotes → arguments                                |
//! | [`reply`]    | replies → bytes, in the protocol version of the connection                     |
//! | [`value`]    | reply bytes → [`Value`], for the bench, the tests and node-to-node calls       |

pub mod amqp;
pub mod args;
pub mod gearman;
pub mod http;
pub mod inline;
pub mod reply;
pub mod reply_memory;
pub mod request;
pub mod value;

pub use args::{Args, ArgsQueue, Ranges};
pub use reply::{Mark, Protocol, Reply};
pub use request::{Limits, Login, Parsed, ProtocolError, RequestParser};
pub use value::{DecodeError, Decoded, Value};
