//! The Unix socket for RESP clients (`unixsocket`, `unixsocketperm`).
//!
//! Deliberately not here: TCP ports (`listener.rs`).
//!
//! Invariants: the socket has its permissions before it accepts a connection. Only a socket that no process listens on
//! is replaced.

use crate::Server;
use crate::error::TOO_MANY_CLIENTS;
use crate::listener::{ACCEPT_PAUSE, BACKLOG};
use crate::protocol::Accepted;
use crate::socket;
use clients::statistics::Counter;
use config::{Port, SettingId, Settings};
use net::stream::Stream;
use socket2::{Domain, SockAddr, Socket, Type};
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};

/// Why the socket cannot be created.
#[derive(Debug)]
pub struct BindError {
    path: PathBuf,
    source: io::Error,
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot listen on the Unix socket {}: {}", self.path.display(), self.source)
    }
}

impl std::error::Error for BindError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

/// A socket that is bound but does not accept connections yet. Dropping it removes its file.
pub struct UnixSocket {
    path: PathBuf,
    socket: Socket,
}

impl UnixSocket {
    /// Creates the socket that `settings` name, if any.
    pub fn bind(settings: &Settings) -> Result<Option<UnixSocket>, BindError> {
        let path = PathBuf::from(settings.text(const { SettingId::of("unixsocket") }));
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let mode = u32::from_str_radix(&settings.text(const { SettingId::of("unixsocketperm") }), 8).unwrap_or(0);
        let bound = UnixSocket::bind_at(&path, mode);
        bound.map(Some).map_err(|source| BindError { path, source })
    }

    fn bind_at(path: &Path, mode: u32) -> io::Result<UnixSocket> {
        let address = SockAddr::unix(path)?;
        remove_stale(path, &address)?;
        let socket = new_socket()?;
        socket.bind(&address)?;
        let bound = UnixSocket { path: path.to_owned(), socket };
        if mode != 0 {
            fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        }
        Ok(bound)
    }

    /// Lets the system queue connections, and returns the task that accepts them. Must be called inside the runtime.
    pub fn listen(&self, server: &Arc<Server>) -> io::Result<impl Future<Output = ()> + use<>> {
        self.socket.listen(BACKLOG)?;
        let listener = UnixListener::from_std(std::os::fd::OwnedFd::from(self.socket.try_clone()?).into())?;
        tracing::info!(path = %self.path.display(), "listening on a Unix socket");
        Ok(accept(Arc::clone(server), listener, self.path.clone()))
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // If the file stays, the next start replaces it.
        let _ = fs::remove_file(&self.path);
    }
}

fn new_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Removes the socket that a killed server has left at `path`.
fn remove_stale(path: &Path, address: &SockAddr) -> io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::other("the path exists and is not a socket"));
    }
    match new_socket()?.connect(address) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::other("it is in use; is another server running?")),
    }
}

async fn accept(server: Arc<Server>, listener: UnixListener, path: PathBuf) {
    // Redis shows such clients with this address.
    let address = format!("{}:0", path.display());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => spawn_connection(&server, stream, &address),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn spawn_connection(server: &Arc<Server>, mut stream: UnixStream, address: &str) {
    let Some(client) = server.register_client(Port::Resp, None, (address, address), &stream) else {
        net::tasks::spawn(async move { stream.write_all(TOO_MANY_CLIENTS).await });
        return;
    };
    server.statistics.count(Counter::Connections, 1);
    let server = Arc::clone(server);
    tokio::spawn(async move {
        let (clients, id) = (Arc::clone(&server.clients), client.id());
        let socket = socket::Socket::new(Stream::Unix(stream), client);
        Accepted { server, port: Port::Resp, socket, forwarded: None, is_replayed: false }.serve().await;
        clients.unregister(id);
    });
}
