//! Ports: accepts connections of every protocol, with and without TLS, refuses them beyond `maxclients`, and closes
//! idle ones.

use crate::error::TOO_MANY_CLIENTS;
use crate::protocol::Accepted;
use crate::socket;
use crate::{Process, Server};
use clients::Client;
use clients::failures::Failure;
use clients::statistics::Counter;
use config::{Port, Settings};
use engine::acl::Account;
use net::stream::Stream;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

/// Connections that the system queues before they are accepted.
pub(crate) const BACKLOG: i32 = 511;
/// How often idle and slow connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failed accept. The process has no free descriptors, so an immediate retry would fail as well.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The addresses on which `settings` want `port`. Port 0 disables it.
fn addresses(port: Port, settings: &Settings) -> Vec<SocketAddr> {
    let ports = match port {
        Port::MinikeyvalueVolume => settings.minikeyvalue_volume_ports(),
        _ => vec![settings.number(port.setting()) as u16],
    };
    let optional = settings.optional_addresses();
    let is_there = |address: &IpAddr| !optional.contains(address) || has_address(*address);
    let addresses: Vec<IpAddr> = settings.bind_addresses().into_iter().filter(is_there).collect();
    let ports = ports.into_iter().filter(|port| *port != 0);
    ports.flat_map(|port| addresses.iter().map(move |address| SocketAddr::new(*address, port))).collect()
}

/// An address that the server listens on.
pub(crate) struct ActiveListener {
    port: Port,
    address: SocketAddr,
    socket: Arc<TcpListener>,
    task: AbortHandle,
}

impl ActiveListener {
    /// Its protocol and its port number.
    pub(crate) fn port(&self) -> (Port, u16) {
        (self.port, self.address.port())
    }

    /// Closes the port at once, so that another socket can listen there next.
    fn stop(&self) {
        self.task.abort();
        // The task closes the socket, perhaps later. `shutdown` fails if it no longer listens, which is fine.
        let _ = SockRef::from(&*self.socket).shutdown(Shutdown::Both);
    }
}

/// An address that the server cannot listen on. `Display` says why, and which setting names another one.
#[derive(Debug)]
pub struct Unavailable {
    /// The setting that holds its port.
    pub setting: &'static str,
    /// The address.
    pub address: SocketAddr,
    /// The reason.
    pub error: io::Error,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unavailable { setting, address, error } = self;
        write!(f, "cannot listen on {address}: ")?;
        match error.kind() {
            io::ErrorKind::AddrInUse => {
                // A member of a cluster always needs its port for other nodes.
                let is_needed = matches!(*setting, "port" | "cluster-port");
                let without = if is_needed { "" } else { ", 0 disables it" };
                write!(f, "the port is in use; is another server running? --{setting} sets another port{without}")
            }
            io::ErrorKind::PermissionDenied => {
                write!(f, "this user may not listen on port {}; --{setting} sets another port", address.port())
            }
            _ if is_missing(error) => {
                let bind = if *setting == "admin-port" { "admin-bind" } else { "bind" };
                write!(f, "this machine does not have the address {}; --{bind} sets other addresses", address.ip())
            }
            _ => error.fmt(f),
        }
    }
}

impl std::error::Error for Unavailable {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.error)
    }
}

/// An address that is bound but not listened on yet: connections are refused, not kept waiting.
pub struct Reserved {
    port: Port,
    address: SocketAddr,
    socket: Socket,
}

impl Reserved {
    /// The port that this address belongs to.
    pub fn port(&self) -> Port {
        self.port
    }

    fn listen(self) -> Result<Listening, Unavailable> {
        let Reserved { port, address, socket } = self;
        let refused = |error| Unavailable { setting: port.setting().row().name, address, error };
        Ok(Listening { port, address, socket: Arc::new(listen_on(socket).map_err(refused)?) })
    }
}

/// An address on which the system queues connections, until [`open`] accepts them.
pub struct Listening {
    port: Port,
    address: SocketAddr,
    socket: Arc<TcpListener>,
}

/// The HTTP answer when there are too many clients.
const HTTP_TOO_MANY_CLIENTS: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Binds all addresses on which `settings` want `ports`, except those for which `is_new` is false.
///
/// # Errors
/// The address that cannot be bound. None is bound then.
pub fn reserve(
    settings: &Settings,
    ports: &[Port],
    is_new: impl Fn(Port, &SocketAddr) -> bool,
) -> Result<Vec<Reserved>, Unavailable> {
    let mut reserved = Vec::new();
    for port in ports {
        let setting = port.setting().row().name;
        let refused = |(address, error)| Unavailable { setting, address, error };
        let bound = bind_each(&addresses(*port, settings), |address| is_new(*port, address), bind).map_err(refused)?;
        reserved.extend(bound.into_iter().map(|(address, socket)| Reserved { port: *port, address, socket }));
    }
    Ok(reserved)
}

/// Listens on the reserved addresses.
///
/// # Errors
/// The address that another process took in between. All of them are closed then.
pub fn listen_on_reserved(reserved: Vec<Reserved>) -> Result<Vec<Listening>, Unavailable> {
    reserved.into_iter().map(Reserved::listen).collect()
}

impl Process {
    fn listeners(&self) -> &Mutex<Vec<ActiveListener>> {
        self.extension(Mutex::default)
    }

    /// The protocol and the port number of each listener for clients.
    pub fn ports(&self) -> Vec<(Port, u16)> {
        self.listeners().lock().iter().map(ActiveListener::port).collect()
    }
}

/// Begins to accept connections.
pub fn open(server: &Arc<Server>, added: Vec<Listening>) {
    net::freeze::start();
    open_additional(server, &mut server.process.listeners().lock(), added);
}

/// Refuses new connections, so that clients and balancers try another node at once.
pub fn close(server: &Server) {
    server.process.listeners().lock().iter().for_each(ActiveListener::stop);
}

fn open_additional(server: &Arc<Server>, listeners: &mut Vec<ActiveListener>, added: Vec<Listening>) {
    for Listening { port, address, socket } in added {
        tracing::info!(%address, "listening for {}", port.name());
        let task = net::tasks::spawn_needed(accept(Arc::clone(server), Arc::clone(&socket), port)).abort_handle();
        listeners.push(ActiveListener { port, address, socket, task });
    }
}

/// Opens `ports` on all addresses in the settings, and closes them on all others. Listeners that stay are not
/// interrupted.
///
/// # Errors
/// The address that cannot be listened on. The old listeners continue.
pub fn listen(server: &Arc<Server>, ports: &[Port]) -> Result<(), Unavailable> {
    let mut listeners = server.process.listeners().lock();
    let is_new = |port, address: &SocketAddr| listeners.iter().all(|old| (old.port, old.address) != (port, *address));
    let reserved = reserve(&server.settings, ports, is_new)?;
    open_additional(server, &mut listeners, listen_on_reserved(reserved)?);
    let is_old = |old: &mut ActiveListener| {
        ports.contains(&old.port) && !addresses(old.port, &server.settings).contains(&old.address)
    };
    for old in listeners.extract_if(.., is_old) {
        old.stop();
    }
    Ok(())
}

/// Binds every address that is `wanted` and for which `is_new` is true. If all IPv4 addresses are bound, IPv6 may be
/// missing: `*` means whatever exists.
///
/// # Errors
/// The address that cannot be listened on.
pub fn bind_each<L>(
    wanted: &[SocketAddr],
    is_new: impl Fn(&SocketAddr) -> bool,
    bind: impl Fn(SocketAddr) -> io::Result<L>,
) -> Result<Vec<(SocketAddr, L)>, (SocketAddr, io::Error)> {
    let is_all = |address: &SocketAddr| address.ip().is_unspecified();
    let has_all_ipv4 = wanted.iter().any(|address| address.is_ipv4() && is_all(address));
    let mut bound = Vec::with_capacity(wanted.len());
    for address in wanted.iter().filter(|address| is_new(address)) {
        match bind(*address) {
            Ok(listener) => bound.push((*address, listener)),
            Err(error) if has_all_ipv4 && address.is_ipv6() && is_all(address) && is_missing(&error) => {
                tracing::warn!(%error, "not listening on IPv6, which is unavailable on this machine");
            }
            Err(error) => return Err((*address, error)),
        }
    }
    Ok(bound)
}

/// Whether the error means that the machine lacks this address family, not that the port is taken.
fn is_missing(error: &io::Error) -> bool {
    /// Linux's error number for "address family not supported", which has no `ErrorKind`.
    const EAFNOSUPPORT: i32 = 97;
    error.kind() == io::ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(EAFNOSUPPORT)
}

/// Whether this machine has an address, tested by binding any free port.
fn has_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).map_or_else(|error| !is_missing(&error), |_| true)
}

/// Binds one address. An IPv6 address does not include IPv4.
pub fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Listens on a bound socket. Must be called inside the runtime.
pub fn listen_on(socket: Socket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

async fn accept(server: Arc<Server>, listener: Arc<TcpListener>, port: Port) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => spawn_connection(&server, stream, peer, port),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                if error.kind() != io::ErrorKind::ConnectionAborted {
                    server.statistics.failures.note(Failure::Connection, &error);
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Server {
    /// Registers a new connection, with its number on its first node. Returns `None` if `maxclients` refuses it.
    pub fn register_client(
        &self,
        port: Port,
        first_id: Option<u64>,
        (peer, local): (impl fmt::Display, impl fmt::Display),
        socket: &impl std::os::fd::AsRawFd,
    ) -> Option<Arc<Client>> {
        let users = self.host().users();
        let may_log_in = || port.has_login() && (!users.default_is_open() || 1 < users.all().len());
        let client = self.clients.register_as(first_id, peer, local, socket, self.settings.clients_max(), may_log_in);
        if client.is_none() {
            self.count_rejection();
        }
        client
    }

    /// Finds a slot for a provisional connection that has tried to log in. If this returns false, the connection must end.
    #[cold]
    pub fn claim_slot(&self, client: &Client, user: Option<&Arc<Account>>) -> bool {
        let has_slot = user.is_some_and(|user| {
            let claim = clients::Claim {
                user: user.name(),
                is_administrator: engine::acl::has_reserved_slot(user, self.host().users()),
            };
            self.clients.claim_slot(client, claim, self.settings.clients_max())
        });
        if !has_slot {
            self.count_rejection();
        }
        has_slot
    }

    fn count_rejection(&self) {
        self.statistics.count(Counter::ConnectionsRejected, 1);
        self.statistics.failures.note(Failure::Connection, "maxclients is reached");
    }
}

fn spawn_connection(server: &Arc<Server>, mut stream: TcpStream, peer: SocketAddr, port: Port) {
    if let Err(error) = set_socket_options(server, &stream) {
        tracing::debug!(%error, "a client disconnected before it was served");
        return;
    }
    let local = stream.local_addr().unwrap_or(peer);
    let Some(client) = server.register_client(port, None, (peer, local), &stream) else {
        let refusal: &[u8] = match port {
            Port::Resp => TOO_MANY_CLIENTS,
            _ if port.is_plain_http() => HTTP_TOO_MANY_CLIENTS,
            // Before its handshake the client could not read the reason, and the others would not expect one.
            _ => return,
        };
        net::tasks::spawn(async move { stream.write_all(refusal).await });
        return;
    };
    server.statistics.count(Counter::Connections, 1);
    let server = Arc::clone(server);
    tokio::spawn(async move {
        let (clients, id) = (Arc::clone(&server.clients), client.id());
        let stream = if port.is_tls() {
            Box::pin(accept_tls(&server, &client, stream, peer)).await
        } else {
            Some(Stream::Plain(stream))
        };
        if let Some(stream) = stream {
            Accepted { server, port, socket: socket::Socket::new(stream, client), forwarded: None, is_replayed: false }
                .serve()
                .await;
        }
        clients.unregister(id);
    });
}

/// Performs the TLS handshake. The client can be killed meanwhile.
async fn accept_tls(server: &Server, client: &Client, stream: TcpStream, peer: SocketAddr) -> Option<Stream> {
    let mut handshake = std::pin::pin!(server.process.tls.accept(stream, peer));
    let stream = poll_fn(|ctx| if client.is_killed(ctx) { Poll::Ready(None) } else { handshake.as_mut().poll(ctx) });
    Some(Stream::Tls(Box::new(client.unless_quiet(stream).await??.into())))
}

fn set_socket_options(server: &Server, stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let seconds = server.settings.keepalive_seconds();
    if seconds > 0 {
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(seconds))
            .with_interval(Duration::from_secs((seconds / 3).max(1)))
            .with_retries(3);
        SockRef::from(stream).set_tcp_keepalive(&keepalive)?;
    }
    Ok(())
}

/// Once a second, closes connections that have been idle for longer than `timeout`, and those that read too slowly.
pub async fn sweep(server: Arc<Server>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        server.clients.close_slow();
        let seconds_max = server.settings.idle_seconds_max();
        if seconds_max > 0 {
            server.clients.close_idle(seconds_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn a_bind_error_names_its_cause_and_the_setting() {
        let said = |setting, kind: io::ErrorKind| {
            let address = "10.0.0.1:80".parse().expect("an address");
            Unavailable { setting, address, error: kind.into() }.to_string()
        };
        for (setting, kind, expected) in [
            (
                "port",
                io::ErrorKind::AddrInUse,
                "the port is in use; is another server running? --port sets another port",
            ),
            (
                "http-port",
                io::ErrorKind::AddrInUse,
                "the port is in use; is another server running? --http-port sets another port, 0 disables it",
            ),
            (
                "port",
                io::ErrorKind::AddrNotAvailable,
                "this machine does not have the address 10.0.0.1; --bind sets other addresses",
            ),
            (
                "admin-port",
                io::ErrorKind::AddrNotAvailable,
                "this machine does not have the address 10.0.0.1; --admin-bind sets other addresses",
            ),
            (
                "cluster-port",
                io::ErrorKind::AddrInUse,
                "the port is in use; is another server running? --cluster-port sets another port",
            ),
            ("port", io::ErrorKind::PermissionDenied, "this user may not listen on port 80; --port sets another port"),
        ] {
            assert_eq!(said(setting, kind), format!("cannot listen on 10.0.0.1:80: {expected}"));
        }
    }

    #[test]
    fn the_port_conflict_check_covers_every_port() {
        let is_compared = |port: &Port| config::PORTS.iter().any(|(setting, _)| *setting == port.setting());
        // The volumes of minikeyvalue have several ports in one setting.
        assert!(Port::ALL.iter().all(|port| is_compared(port) != (*port == Port::MinikeyvalueVolume)));
        assert_eq!(config::PORTS.len(), Port::ALL.len() + 1, "and the ports for metrics and for other nodes");
    }

    /// Simulates a machine without IPv6.
    fn only_ipv4(address: SocketAddr) -> io::Result<SocketAddr> {
        if address.is_ipv4() { Ok(address) } else { Err(io::Error::from_raw_os_error(97)) }
    }

    #[test]
    fn a_wildcard_skips_a_missing_family_and_an_explicit_address_must_exist() {
        let every = parsed(&["0.0.0.0:1", "[::]:1"]);
        assert_eq!(bind_each(&every, |_| true, only_ipv4).expect("IPv4 is enough"), [(every[0], every[0])]);
        for named in [&["[::]:1"][..], &["0.0.0.0:1", "[::1]:1"], &["127.0.0.1:1", "[::]:1"]] {
            let named = parsed(named);
            let refused = bind_each(&named, |_| true, only_ipv4).expect_err("it was asked for");
            assert_eq!(Some(&refused.0), named.last());
        }
        let taken = |_| Err::<(), _>(io::Error::from(io::ErrorKind::AddrInUse));
        assert!(bind_each(&every[1..], |_| true, taken).is_err() && bind_each(&every, |_| true, taken).is_err());
    }

    #[tokio::test]
    async fn both_families_listen_on_one_port_side_by_side() {
        let listening = |address| bind(address).and_then(listen_on);
        let first = listening("0.0.0.0:0".parse().expect("an address")).expect("a free port");
        let port = first.local_addr().expect("it is bound").port();
        let other = SocketAddr::new("::".parse().expect("an address"), port);
        if let Err(error) = listening(other) {
            assert!(is_missing(&error), "{error}");
        }
    }
}
