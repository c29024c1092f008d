//! The session of `larder cli`: sends a command, prints its replies, and follows what it changes about the connection.
//!
//! A new connection gets the login, the protocol and the database of the last one. It does not get its transaction,
//! its watched keys or its subscriptions.

use super::args::CliRequest;
use super::print::Format;
use crate::remote::{ConnectOptions, Connection, Failure, Interrupter};
use base::number::parse_u64;
use config::Settings;
use std::io::{self, Write};
use std::time::Duration;
use wire::value::Value;

/// Commands after which the server sends messages until the connection ends.
const STREAMING: [&str; 4] = ["monitor", "psubscribe", "ssubscribe", "subscribe"];
/// Commands with one reply for each argument, which is a push in RESP3.
const UNSUBSCRIBING: [&str; 3] = ["punsubscribe", "sunsubscribe", "unsubscribe"];
/// Commands that decide where and how later commands run. With CONNECT, `redis-cli` changes to another server.
pub(super) const SETUP: [&str; 6] = ["auth", "connect", "hello", "multi", "select", "watch"];
/// Commands whose reply is text for people, although RESP2 does not say so.
const REPORTS: [&[&str]; 9] = [
    &["client", "info"],
    &["client", "list"],
    &["cluster", "info"],
    &["cluster", "nodes"],
    &["info"],
    &["latency", "doctor"],
    &["latency", "graph"],
    &["lolwut"],
    &["memory", "doctor"],
];

/// How a command has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// Its reply is an error, or contains one.
    Refused,
    /// It has failed, so later commands would run in another database, login or transaction than intended.
    SetupRefused,
}

/// Why a reply cannot be shown.
#[derive(Debug)]
pub(super) enum Error {
    /// The command was not sent.
    Server(Failure),
    /// The connection broke after it was sent.
    Broken(Failure),
    /// The commands cannot be read, or must not continue. This is the reason.
    Input(String),
    /// The standard input or output has failed.
    Terminal(io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Terminal(error)
    }
}

pub(super) struct Session<'s> {
    server: ConnectOptions,
    settings: &'s Settings,
    format: Format,
    reply_time_max: Option<Duration>,
    connection: Option<Connection>,
    db: u64,
    uses_resp3: bool,
    is_in_transaction: bool,
    is_watching: bool,
    /// For each queued command, its argument if it is a SELECT.
    queued: Vec<Option<Vec<u8>>>,
}

/// Whether a command begins with these words.
pub(super) fn begins(words: &[&[u8]], names: &[&str]) -> bool {
    names.len() <= words.len() && words.iter().zip(names).all(|(word, name)| word.eq_ignore_ascii_case(name.as_bytes()))
}

fn is_any(words: &[&[u8]], names: &[&str]) -> bool {
    names.iter().any(|name| begins(words, &[name]))
}

/// Whether the server answers this command, and all later ones, with exactly one reply.
pub(super) fn has_one_reply(words: &[&[u8]]) -> bool {
    !is_any(words, &STREAMING) && !is_any(words, &UNSUBSCRIBING) && !begins(words, &["client", "reply"])
}

/// Whether the next command must wait for the reply to this one, because it may not be allowed to run.
pub(super) fn may_end_input(words: &[&[u8]]) -> bool {
    is_any(words, &SETUP) || is_any(words, &["exec", "quit"])
}

fn is_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(_) | Value::BulkError(_))
}

impl<'s> Session<'s> {
    /// A session that is not connected yet.
    pub fn new(request: &CliRequest, settings: &'s Settings) -> Session<'s> {
        Session {
            server: request.server.clone(),
            settings,
            format: request.format,
            reply_time_max: request.reply_time_max,
            connection: None,
            db: request.db.into(),
            uses_resp3: request.uses_resp3,
            is_in_transaction: false,
            is_watching: false,
            queued: Vec::new(),
        }
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// The prompt, as `redis-cli` shows it.
    pub fn prompt(&self) -> String {
        let db = if self.db == 0 { String::new() } else { format!("[{}]", self.db) };
        format!("{}{db}{}> ", self.server.address(self.settings), if self.is_in_transaction { "(TX)" } else { "" })
    }

    /// The message for an error.
    pub fn describe(&self, error: &Error) -> String {
        let address = self.server.address(self.settings);
        match error {
            Error::Server(failure) => failure.message(&address),
            Error::Broken(Failure::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                format!("the command may have run: {address} did not reply within --pipe-timeout")
            }
            Error::Broken(failure) => format!("the command may have run: {}", failure.message(&address)),
            Error::Input(why) => why.clone(),
            Error::Terminal(error) => error.to_string(),
        }
    }

    /// Connects, unless the connection is open.
    ///
    /// # Errors
    /// Also if a transaction was lost with the last connection, because the next command would run outside it.
    pub fn connect(&mut self) -> Result<(), Failure> {
        if self.connection.as_ref().is_some_and(|connection| !connection.is_closed()) {
            return Ok(());
        }
        let had_transaction = self.is_in_transaction || self.is_watching;
        self.disconnect();
        if had_transaction {
            let why = "the connection has ended, and with it the transaction; the command was not sent";
            return Err(Failure::Refused(why.to_owned()));
        }
        let mut connection = self.server.connect(self.settings, self.reply_time_max)?;
        if self.uses_resp3 {
            connection.execute(&[b"HELLO", b"3"])?;
        }
        if self.db != 0 {
            connection.execute(&[b"SELECT", self.db.to_string().as_bytes()])?;
        }
        self.connection = Some(connection);
        Ok(())
    }

    /// Closes the connection.
    pub fn disconnect(&mut self) {
        self.connection = None;
        self.end_transaction();
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }

    fn end_transaction(&mut self) {
        (self.is_in_transaction, self.is_watching) = (false, false);
        self.queued.clear();
    }

    /// With this, another thread can end a command that waits.
    pub fn interrupter(&self) -> Option<Interrupter> {
        self.connection.as_ref().map(Connection::interrupter)
    }

    /// Sends a command, and prints its replies. After a subscription, that lasts until the connection ends.
    pub fn execute(&mut self, words: &[&[u8]], out: &mut dyn Write) -> Result<Outcome, Error> {
        if begins(words, &["client", "reply"]) {
            return Err(Error::Server(Failure::Refused("CLIENT REPLY would leave this client waiting".to_owned())));
        }
        match self.exchange(words, out) {
            Err(Error::Broken(Failure::Io(_))) if begins(words, &["shutdown"]) => {
                self.disconnect();
                Ok(Outcome::Done)
            }
            outcome => outcome.inspect_err(|_| self.disconnect()),
        }
    }

    fn exchange(&mut self, words: &[&[u8]], out: &mut dyn Write) -> Result<Outcome, Error> {
        self.send(&[words])?;
        let (is_streaming, is_unsubscribing) = (is_any(words, &STREAMING), is_any(words, &UNSUBSCRIBING));
        let reply = loop {
            match self.open().read().map_err(Error::Broken)? {
                push @ Value::Push(_) if !is_streaming && !is_unsubscribing => self.print(&push, out)?,
                Value::Bulk(text) if REPORTS.iter().any(|names| begins(words, names)) => {
                    break Value::Verbatim { format: *b"txt", text };
                }
                reply => break reply,
            }
        };
        self.print(&reply, out)?;
        let outcome = self.conclude(words, &reply);
        if outcome != Outcome::Done {
            return Ok(outcome);
        }
        let further_count = match (is_streaming, is_unsubscribing) {
            _ if self.is_in_transaction => 0,
            (true, _) => usize::MAX,
            (_, true) => words.len().saturating_sub(2),
            _ => 0,
        };
        for _ in 0..further_count {
            let message = self.open().read().map_err(Error::Server)?;
            self.print(&message, out)?;
        }
        Ok(Outcome::Done)
    }

    /// Sends commands without waiting for their replies.
    pub fn send(&mut self, commands: &[&[&[u8]]]) -> Result<(), Error> {
        self.open().send(commands).map_err(|error| Error::Broken(error.into()))
    }

    /// Reads the reply to a command that was sent. Returns its outcome, and its errors as lines of text.
    pub fn receive_errors(&mut self, words: &[&[u8]]) -> Result<(Outcome, Vec<u8>), Error> {
        loop {
            let reply = self.open().read().map_err(Error::Broken)?;
            if !matches!(reply, Value::Push(_)) {
                let inner = if begins(words, &["exec"]) { reply.elements() } else { &[] };
                let errors = inner.iter().chain([&reply]).filter(|reply| is_error(reply));
                return Ok((self.conclude(words, &reply), errors.flat_map(|error| Format::Raw.of(error)).collect()));
            }
        }
    }

    /// The connection, which must be open.
    pub fn open(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("a session connects before it runs a command")
    }

    fn print(&self, reply: &Value, out: &mut dyn Write) -> io::Result<()> {
        let text = self.format.of(reply);
        // A script must not take an error for a value.
        if self.format == Format::Raw && is_error(reply) {
            return io::stderr().write_all(&text);
        }
        out.write_all(&text)?;
        out.flush()
    }

    /// Judges the reply to a command, and updates the session.
    fn conclude(&mut self, words: &[&[u8]], reply: &Value) -> Outcome {
        if self.is_in_transaction && matches!(reply, Value::Simple(text) if text == b"QUEUED") {
            self.queued.push(words.get(1).filter(|_| begins(words, &["select"])).map(|db| db.to_vec()));
            return Outcome::Done;
        }
        let (is_exec, mut has_selected_all) = (begins(words, &["exec"]), true);
        if self.is_in_transaction && is_any(words, &["exec", "discard"]) {
            for (index, db) in self.queued.iter().enumerate().filter(|_| is_exec) {
                match (db, reply.elements().get(index)) {
                    (None, _) => {}
                    (Some(db), Some(reply)) if !is_error(reply) => self.db = parse_u64(db).unwrap_or(self.db),
                    (Some(_), _) => has_selected_all = false,
                }
            }
            self.end_transaction();
        }
        if !has_selected_all || (is_error(reply) && is_any(words, &SETUP)) {
            Outcome::SetupRefused
        } else if is_error(reply) || (is_exec && reply.elements().iter().any(is_error)) {
            Outcome::Refused
        } else {
            self.follow(words);
            Outcome::Done
        }
    }

    /// Notes what a successful command has changed about the connection.
    fn follow(&mut self, words: &[&[u8]]) {
        match (&words[0].to_ascii_lowercase()[..], &words[1..]) {
            (b"multi", _) => self.is_in_transaction = true,
            (b"watch", _) => self.is_watching = true,
            (b"unwatch", _) => self.is_watching = false,
            (b"select", [db]) => self.db = parse_u64(db).unwrap_or(self.db),
            (b"auth", [password]) => self.server.set_login(b"default", password),
            (b"auth", [user, password]) => self.server.set_login(user, password),
            (b"hello", [version, options @ ..]) => {
                self.uses_resp3 = *version == b"3";
                if let Some(login) = options.windows(3).find(|login| begins(login, &["auth"])) {
                    self.server.set_login(login[1], login[2]);
                }
            }
            (b"reset", _) => {
                (self.db, self.uses_resp3) = (0, false);
                self.end_transaction();
            }
            (b"quit", _) => self.disconnect(),
            _ => {}
        }
    }
}
