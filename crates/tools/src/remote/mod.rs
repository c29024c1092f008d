//! A blocking RESP client with which the tools connect to a running server.
//!
//! `options.rs` has the options that all tools share, `tls.rs` their TLS client, and `url.rs` reads a server's URL.

mod options;
pub(crate) mod parts;
mod tls;
mod url;

pub use options::ConnectOptions;
pub(crate) use tls::TlsOptions;
pub(crate) use url::Url;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_rustls::rustls::{self, ClientConnection, StreamOwned};
use wire::reply::{Protocol, Reply};
use wire::value::{Decoded, Value};

const READ_BYTES: usize = 256 << 10;
/// Longest wait for the server during the TLS handshake. A port without TLS may never answer.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);

/// Why there is no reply.
#[derive(Debug)]
pub enum Failure {
    /// The server cannot be reached, or the connection broke.
    Io(io::Error),
    /// The server refused the command, or an option cannot be used. This is the reason.
    Refused(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Io(error)
    }
}

impl Failure {
    /// The error message for the user. `address` is that of the server.
    pub fn message(&self, address: &str) -> String {
        match self {
            Failure::Refused(why) if why.starts_with("NOAUTH") => {
                format!("{address} requires a password: {CREDENTIALS}")
            }
            Failure::Refused(why) if why.starts_with("WRONGPASS") => {
                format!("{address} refused the password, or the user is unknown or disabled: {CREDENTIALS}")
            }
            Failure::Refused(why) => why.clone(),
            Failure::Io(error) => format!("{address}: {error}; {}", advice(error)),
        }
    }
}

const CREDENTIALS: &str =
    "set the password in the environment variable LARDER_REQUIREPASS, and specify the user with --user";

fn advice(error: &io::Error) -> &'static str {
    match (error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()), error.kind()) {
        (Some(error), _) => tls::advice(error),
        (None, io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => {
            "the server closed the connection. A TLS port needs --tls, and usually --cert and --key"
        }
        (None, _) => "specify a running server with --host and --port",
    }
}

/// A socket, with or without TLS.
trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// Closes a connection from another thread.
pub(crate) struct Interrupter(Weak<TcpStream>);

impl Interrupter {
    /// Makes the connection's reads and writes fail, also those that wait.
    pub fn interrupt(&self) {
        // It fails only if the connection has ended.
        _ = self.0.upgrade().map(|socket| socket.shutdown(Shutdown::Both));
    }
}

/// A blocking connection to a server.
pub struct Connection {
    stream: Box<dyn Transport>,
    /// The socket below `stream`.
    socket: Arc<TcpStream>,
    /// Host and port, for messages.
    pub address: String,
    received: Vec<u8>,
    /// Bytes at the front of `received` that were returned.
    read_bytes: usize,
    /// Whether DUMPPART can be used; `None` until it has been tried.
    dumps_parts: Option<bool>,
}

impl Connection {
    /// Connects without authenticating; tools use [`ConnectOptions::connect`]. A reply may take `time_max`.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn open(
        host: &str,
        port: u16,
        tls: Option<ClientConnection>,
        time_max: Option<Duration>,
    ) -> Result<Connection, Failure> {
        let address = net::address::joined(host, port);
        let mut socket = TcpStream::connect((host, port))?;
        let tls = tls.map(|client| handshake(client, &mut socket, &address)).transpose()?;
        socket.set_read_timeout(time_max)?;
        let shared = Arc::new(socket.try_clone()?);
        let stream: Box<dyn Transport> = match tls {
            Some(client) => Box::new(StreamOwned::new(client, socket)),
            None => Box::new(socket),
        };
        Ok(Connection { stream, socket: shared, address, received: Vec::new(), read_bytes: 0, dumps_parts: None })
    }

    pub(crate) fn interrupter(&self) -> Interrupter {
        Interrupter(Arc::downgrade(&self.socket))
    }

    /// Whether the server is known to have closed the connection. Does not wait.
    pub(crate) fn is_closed(&self) -> bool {
        let peeked = self.socket.set_nonblocking(true).and_then(|()| self.socket.peek(&mut [0]));
        let has_ended = peeked.map_or_else(|error| error.kind() != io::ErrorKind::WouldBlock, |count| count == 0);
        self.socket.set_nonblocking(false).is_err() || has_ended
    }

    /// The host, without the port.
    pub fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or(&self.address, |(host, _)| host)
    }

    /// Sends one command and returns its reply.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn execute(&mut self, words: &[&[u8]]) -> Result<Value, Failure> {
        let mut replies = self.execute_pipeline(&[words])?;
        match replies.pop_front() {
            Some(Value::Error(error)) => {
                let text = String::from_utf8_lossy(&error).into_owned();
                Err(Failure::Refused(text.strip_prefix("ERR ").map(str::to_owned).unwrap_or(text)))
            }
            reply => Ok(reply.unwrap_or(Value::Null)),
        }
    }

    /// The reply to INFO KEYSPACE. In a cluster, INFO may be late or lack a shard, so each database other than the `skipped`
    /// ones is asked instead. Another database may be selected afterwards.
    ///
    /// # Errors
    /// See [`Failure`]. A shard that does not answer is an error.
    pub fn keyspace_info(&mut self, skipped: &[u8]) -> Result<Value, Failure> {
        let info = self.reported_keyspace()?;
        let may_have_shards = match self.execute(&[b"CLUSTER", b"GROUPS"]) {
            // Even if it lists one shard: a node that has just started, or is behind, does not know the others yet.
            Ok(_) => true,
            Err(Failure::Refused(why)) => why.starts_with("NOPERM"),
            Err(failure) => return Err(failure),
        };
        if !may_have_shards && skipped.is_empty() {
            return Ok(info);
        }
        let (info, mut lines) = (String::from_utf8_lossy(&info.to_bytes()).into_owned(), Vec::new());
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse::<usize>().ok();
        for db in (0..base::DB_COUNT).filter(|db| !skipped.contains(&(*db as u8))) {
            let reported = info.lines().find(|line| number(line) == Some(db)).map(str::to_owned);
            let count = match self.execute(&[b"SELECT", db.to_string().as_bytes()]) {
                // The user may not use it, or the server does not have it.
                Err(Failure::Refused(_)) => 0,
                Err(failure) => return Err(failure),
                Ok(_) => match self.execute(&[b"DBSIZE"]) {
                    // A scan finds out.
                    Err(Failure::Refused(why)) if why.starts_with("NOPERM") => 1,
                    Err(Failure::Refused(why)) => return Err(Failure::Refused(format!("database {db}: {why}"))),
                    size => size?.integer(),
                },
            };
            lines.extend(reported.or((0 < count).then(|| format!("db{db}:keys={count},expires=0"))));
        }
        // A Redis may have more databases.
        lines.extend(info.lines().filter(|line| Some(base::DB_COUNT) <= number(line)).map(str::to_owned));
        if let Some(db) = (0..base::DB_COUNT as u8).find(|db| !skipped.contains(db)) {
            drop(self.execute(&[b"SELECT", db.to_string().as_bytes()])); // The next command notices a broken connection.
        }
        Ok(Value::Bulk(lines.join("\r\n").into_bytes()))
    }

    /// The reply to INFO KEYSPACE. A storage member has no keys, so the leader is asked instead.
    fn reported_keyspace(&mut self) -> Result<Value, Failure> {
        let replication = self.execute(&[b"INFO", b"replication"])?;
        if !String::from_utf8_lossy(replication.as_bytes().unwrap_or_default()).contains("\nstorage_member:1") {
            return self.execute(&[b"INFO", b"keyspace"]);
        }
        // A transaction runs on the leader.
        self.execute(&[b"MULTI"])?;
        self.execute(&[b"INFO", b"keyspace"])?;
        let replies = self.execute(&[b"EXEC"])?;
        replies
            .elements()
            .first()
            .cloned()
            .ok_or_else(|| Failure::Refused("the leader did not reply to INFO".to_owned()))
    }

    /// Sends commands as a pipeline and returns their replies, including errors. All replies are held in memory.
    ///
    /// # Errors
    /// `Io`: the connection broke.
    pub fn execute_pipeline(&mut self, commands: &[&[&[u8]]]) -> Result<VecDeque<Value>, Failure> {
        self.send(commands)?;
        (0..commands.len()).map(|_| self.read()).collect()
    }

    /// Sends commands without reading their replies.
    pub(crate) fn send(&mut self, commands: &[&[&[u8]]]) -> io::Result<()> {
        let mut request = Vec::new();
        let mut writer = Reply::new(&mut request, Protocol::Resp2);
        for words in commands {
            writer.array(words.len());
            words.iter().for_each(|word| writer.bulk(word));
        }
        self.stream.write_all(&request)?;
        self.stream.flush()
    }

    /// Reads the next reply.
    pub(crate) fn read(&mut self) -> Result<Value, Failure> {
        loop {
            match Value::decode(&self.received[self.read_bytes..]).map_err(io::Error::other)? {
                Decoded::Value { value, bytes } => {
                    self.read_bytes += bytes;
                    return Ok(value);
                }
                Decoded::Incomplete { bytes_missing } => self.receive(bytes_missing)?,
            }
        }
    }

    /// Reads at least `bytes_min` more bytes.
    fn receive(&mut self, bytes_min: usize) -> io::Result<()> {
        self.received.drain(..self.read_bytes);
        self.read_bytes = 0;
        let wanted = self.received.len() + bytes_min;
        self.received.reserve(bytes_min + READ_BYTES);
        while self.received.len() < wanted {
            let start = self.received.len();
            self.received.resize(start + READ_BYTES, 0);
            let count = self.stream.read(&mut self.received[start..]);
            self.received.truncate(start + *count.as_ref().unwrap_or(&0));
            match count {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

fn handshake(mut client: ClientConnection, socket: &mut TcpStream, address: &str) -> Result<ClientConnection, Failure> {
    socket.set_read_timeout(Some(HANDSHAKE_TIME_MAX))?;
    // A pipeline is sent as several TLS records, which must not wait for each other's acknowledgment.
    socket.set_nodelay(true)?;
    while client.is_handshaking() {
        client.complete_io(socket).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => Failure::Io(error),
            // A stopping node does this, and so does a balancer without a ready node. A tool that waits for them tries again.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Failure::Io(
                io::Error::other("it closed the connection in the TLS handshake; check that this port uses TLS"),
            ),
            _ => Failure::Refused(format!("{address} did not answer the TLS handshake; check that this port uses TLS")),
        })?;
    }
    Ok(client)
}
