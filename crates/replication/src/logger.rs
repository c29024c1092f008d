//! Passes the warnings and errors of the `raft` crate, which uses `slog`, to the server's log.
//!
//! Deliberately not here: lower levels. They describe every vote and message, and the node logs changes of the leader itself.

use slog::{Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, Serializer};
use std::fmt::{self, Write};

/// The logger for the `raft` crate.
pub(crate) fn logger() -> Logger {
    Logger::root(Warnings, slog::o!())
}

struct Warnings;

impl Drain for Warnings {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        match record.level() {
            Level::Critical | Level::Error => tracing::error!("raft: {}", Line::of(record).0),
            Level::Warning => tracing::warn!("raft: {}", Line::of(record).0),
            Level::Info | Level::Debug | Level::Trace => {}
        }
        Ok(())
    }
}

/// A message, followed by its fields.
struct Line(String);

impl Line {
    fn of(record: &Record<'_>) -> Line {
        let mut line = Line(record.msg().to_string());
        // If a field cannot be formatted, the message is logged without it.
        let _ = record.kv().serialize(record, &mut line);
        line
    }
}

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, " {key}={value}")?)
    }
}
