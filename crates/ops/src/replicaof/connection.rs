//! The connection to the primary: TCP or TLS, the handshake, and acknowledgments.
//!
//! ```text
//! AUTH, HELLO, REPLCONF …, [CLUSTER NODES], PSYNC id offset ─► +CONTINUE [id]          the stream follows
//!                                                           └► +FULLRESYNC id offset   a snapshot follows, then the stream
//! ```
//! Source: `replication.c` of Redis 6 to 8 and Valkey 9.

use super::link::{POLL_INTERVAL, PrimaryConnection, Stop};
use config::SettingId;
use config::redact::without_arguments;
use datadir::replicaof::StreamPosition;
use net::address::joined;
use service::executor::migrate::slots::ensure_all_slots;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};
use tokio_rustls::rustls::StreamOwned;
use wire::reply::{Protocol, Reply};
use wire::value::{Decoded, Value};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// How often the primary hears from this replica.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longest line in the handshake.
const LINE_BYTES_MAX: usize = 4 << 10;
/// Longest reply in the handshake, which is that to CLUSTER NODES.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// The Valkey release whose RDB format the `rdb` crate reads. Without it, Valkey 9 cannot send fields that expire.
const VALKEY_VERSION: &[u8] = b"9.2.0";

/// The primary's answer to PSYNC.
pub(super) enum Resync {
    /// The stream continues, possibly under a new replication ID.
    Partial { id: Option<String> },
    /// A snapshot at this position follows.
    Full { id: String, offset: u64 },
}

trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// What the reply to HELLO says about a primary.
#[derive(Clone, Copy, Default)]
pub(super) struct Primary {
    pub is_cluster: bool,
    /// Whether it has PEXPIRETIME.
    pub has_expiry_times: bool,
}

/// A blocking connection. Reads fail when the link is canceled, or after `repl-timeout` without data.
pub(super) struct Connection<'c> {
    link: &'c PrimaryConnection<'c>,
    stream: Box<dyn Transport>,
    received_at: Instant,
    sent_at: Instant,
    pub primary: Primary,
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Broken(error.to_string())
    }
}

fn timeout(link: &PrimaryConnection<'_>) -> Duration {
    Duration::from_secs(link.server.settings.number(SettingId::of("repl-timeout")) as u64)
}

fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut result = Err(ErrorKind::AddrNotAvailable.into());
    for address in (host, port).to_socket_addrs()? {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIME_MAX));
    }
    result
}

impl<'c> Connection<'c> {
    /// Connects, authenticates, and introduces this server as a replica.
    pub(super) fn open(link: &'c PrimaryConnection<'c>, host: &str, port: u16) -> Result<Connection<'c>, Stop> {
        let mut connection = Connection::open_plain(link, host, port)?;
        connection.introduce()?;
        connection.ensure_all_slots()?;
        Ok(connection)
    }

    /// Connects and authenticates as an ordinary client.
    pub(super) fn open_plain(link: &'c PrimaryConnection<'c>, host: &str, port: u16) -> Result<Connection<'c>, Stop> {
        let settings = &link.server.settings;
        let uses_tls = settings.number(SettingId::of("tls-replication")) != 0;
        let tls = uses_tls.then(|| net::tls::replica_client(settings, host)).transpose().map_err(Stop::Broken)?;
        let socket = connect(host, port)
            .map_err(|error| Stop::Broken(format!("cannot connect to {}: {error}", joined(host, port))))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        socket.set_write_timeout(Some(timeout(link)))?;
        let stream: Box<dyn Transport> = match tls {
            Some(client) => Box::new(StreamOwned::new(client, socket)),
            None => Box::new(socket),
        };
        let mut connection = Connection {
            link,
            stream,
            received_at: Instant::now(),
            sent_at: Instant::now(),
            primary: Primary::default(),
        };
        connection.greet()?;
        Ok(connection)
    }

    fn greet(&mut self) -> Result<(), Stop> {
        let settings = &self.link.server.settings;
        let [user, password] = ["masteruser", "masterauth"].map(|name| settings.text(SettingId::of(name)));
        match (user.as_bytes(), password.as_bytes()) {
            (b"", b"") => {}
            (b"", password) => _ = self.require(&[b"AUTH", password])?,
            (user, password) => _ = self.require(&[b"AUTH", user, password])?,
        }
        // HELLO needs no permission, unlike INFO.
        let hello = self.query(&[b"HELLO", b"2"])?;
        let field = |name: &[u8]| {
            hello.elements().as_chunks::<2>().0.iter().find(|pair| pair[0].as_bytes() == Some(name))?[1].as_bytes()
        };
        let has_expiry_times = field(b"version").is_some_and(|version| !version.starts_with(b"6."));
        self.primary = Primary { is_cluster: field(b"mode") == Some(b"cluster"), has_expiry_times };
        Ok(())
    }

    fn introduce(&mut self) -> Result<(), Stop> {
        let settings = &self.link.server.settings;
        let port =
            if settings.port() == 0 { settings.number(SettingId::of("tls-port")) } else { settings.port().into() };
        self.require(&[b"REPLCONF", b"listening-port", port.to_string().as_bytes()])?;
        self.require(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
        // Redis refuses this option.
        self.send(&[b"REPLCONF", b"version", VALKEY_VERSION])?;
        self.read_line()?;
        Ok(())
    }

    /// Refuses a primary that is one shard of a Redis Cluster.
    fn ensure_all_slots(&mut self) -> Result<(), Stop> {
        if !self.primary.is_cluster {
            return Ok(());
        }
        if let Value::Bulk(nodes) = self.query(&[b"CLUSTER", b"NODES"])? {
            return ensure_all_slots(&String::from_utf8_lossy(&nodes)).map_err(|error| Stop::Failed(error.to_string()));
        }
        tracing::warn!(
            "the primary is a node of a Redis Cluster, and may have only a part of its keys; give `masteruser` the \
             permission `+cluster|nodes`, or check with `larder verify`"
        );
        Ok(())
    }

    /// Runs a command, and reads its reply and nothing after it.
    pub(super) fn query(&mut self, command: &[&[u8]]) -> io::Result<Value> {
        self.send(command)?;
        let mut reply = Vec::new();
        loop {
            let start = reply.len();
            match Value::decode(&reply) {
                Ok(Decoded::Value { value, .. }) => return Ok(value),
                Ok(Decoded::Incomplete { bytes_missing }) if bytes_missing <= REPLY_BYTES_MAX - start => {
                    reply.resize(start + bytes_missing, 0);
                    self.read_exact(&mut reply[start..])?;
                }
                _ => return Err(io::Error::other("the primary does not speak the Redis protocol")),
            }
        }
    }

    /// Asks for the stream after `position`, or for a snapshot.
    pub(super) fn request_resync(&mut self, position: Option<&StreamPosition>) -> Result<Resync, Stop> {
        let (id, next) = position.map_or(("?", "-1".to_owned()), |at| (at.id.as_str(), (at.offset + 1).to_string()));
        let answer = self.require(&[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
        let resync = match answer.split_whitespace().collect::<Vec<_>>()[..] {
            ["CONTINUE"] => Some(Resync::Partial { id: None }),
            ["CONTINUE", id] => Some(Resync::Partial { id: Some(id.to_owned()) }),
            ["FULLRESYNC", id, offset] => {
                let offset = offset.parse::<i64>().ok().and_then(|offset| u64::try_from(offset).ok());
                offset.map(|offset| Resync::Full { id: id.to_owned(), offset })
            }
            _ => None,
        };
        resync.ok_or_else(|| Stop::Broken(format!("the primary answered PSYNC with `{answer}`")))
    }

    /// Runs a command whose reply must be a simple string, and returns that.
    fn require(&mut self, command: &[&[u8]]) -> Result<String, Stop> {
        self.send(command)?;
        let line = self.read_line()?;
        if let Some(status) = line.strip_prefix('+') {
            return Ok(status.to_owned());
        }
        let (name, error) = (command[0].escape_ascii(), without_arguments(line.trim_start_matches('-')));
        let needs_login = error.starts_with("NOAUTH") || error.starts_with("WRONGPASS");
        let advice = if needs_login { " Check the settings `masteruser` and `masterauth`" } else { "" };
        Err(Stop::Broken(format!("the primary refused {name}: {error}{advice}")))
    }

    /// Reads a line, and nothing after it. Skips the empty lines that the primary sends while it prepares a snapshot.
    pub(super) fn read_line(&mut self) -> io::Result<String> {
        let (mut line, mut byte) = (Vec::new(), [0]);
        while line.len() < LINE_BYTES_MAX {
            self.read_exact(&mut byte)?;
            match byte {
                [b'\n'] if !line.is_empty() => return Ok(String::from_utf8_lossy(&line).into_owned()),
                [b'\n' | b'\r'] => {}
                [byte] => line.push(byte),
            }
        }
        Err(io::Error::other("the primary does not speak the Redis protocol"))
    }

    fn send(&mut self, command: &[&[u8]]) -> io::Result<()> {
        self.send_bytes(&encoded(&[command]))
    }

    /// Sends a pipeline. `repl-timeout` counts from now on.
    pub(super) fn send_all(&mut self, commands: &[Vec<Vec<u8>>]) -> io::Result<()> {
        self.received_at = Instant::now();
        self.send_bytes(&encoded(commands))
    }

    fn send_bytes(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        // With TLS, the first write also reads the handshake, and so may time out.
        while !bytes.is_empty() {
            match self.stream.write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => bytes = &bytes[count..],
                Err(error) => self.ensure_may_wait(error)?,
            }
        }
        while let Err(error) = self.stream.flush() {
            self.ensure_may_wait(error)?;
        }
        self.sent_at = Instant::now();
        Ok(())
    }

    /// Tells the primary how much of its stream is stored.
    pub(super) fn acknowledge(&mut self, offset: u64) -> io::Result<()> {
        self.send(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()])
    }

    /// Whether the primary should hear from this replica again.
    pub(super) fn is_heartbeat_due(&self) -> bool {
        HEARTBEAT_INTERVAL <= self.sent_at.elapsed()
    }

    /// Keeps the primary from closing the connection while a snapshot is loaded. The next read notices a failure.
    pub(super) fn keep_alive(&mut self) {
        if self.is_heartbeat_due() {
            drop(self.send_bytes(b"\n"));
        }
    }

    /// Reads what has arrived. Returns 0 if nothing arrives within [`POLL_INTERVAL`].
    pub(super) fn poll(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.stream.read(buffer) {
            Ok(0) => Err(closed()),
            Ok(count) => {
                self.received_at = Instant::now();
                self.link.report(|progress| progress.received_at = Some(self.received_at));
                Ok(count)
            }
            Err(error) => self.ensure_may_wait(error).map(|()| 0),
        }
    }

    /// Returns `Ok` if `error` only says that the socket is not ready, and the link may go on waiting.
    fn ensure_may_wait(&self, error: io::Error) -> io::Result<()> {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => {}
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => return Err(closed()),
            _ => return Err(error),
        }
        self.link.ensure_current().map_err(|_| io::Error::other("the link was canceled"))?;
        if timeout(self.link) < self.received_at.elapsed() {
            return Err(io::Error::other("the primary has sent nothing within `repl-timeout`"));
        }
        Ok(())
    }
}

fn encoded<Arg: AsRef<[u8]>>(commands: &[impl AsRef<[Arg]>]) -> Vec<u8> {
    let mut request = Vec::new();
    let mut writer = Reply::new(&mut request, Protocol::Resp2);
    for command in commands {
        writer.array(command.as_ref().len());
        command.as_ref().iter().for_each(|arg| writer.bulk(arg.as_ref()));
    }
    request
}

fn closed() -> io::Error {
    io::Error::other("the primary closed the connection")
}

impl Read for Connection<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            if let count @ 1.. = self.poll(buffer)? {
                return Ok(count);
            }
        }
        Ok(0)
    }
}
