//! Connections through a relay, for two members whose direct link is broken.
//!
//! ```text
//! dials ─► relay      a handshake for `Purpose::Relay`, then member:u64 purpose:u8        big-endian
//!          relay ─► member      TCP, with TLS if `cluster-tls` is on
//! dials ◄───────────► member    the usual handshake, and all that follows
//! ```
//! The member at the far end needs no support for this, so it may run any release.
//!
//! Invariants: a relay connects only to the recorded address of a member, and never through another relay.

use crate::address::Endpoint;
use crate::future::BoxFuture;
use crate::handshake::{self, Credentials, Purpose};
use crate::stream::{READ_BYTES, Stream};
use replication::{Member, MemberId, Members};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Has `relay` connect to `target`. The handshake with `target` follows.
pub(crate) fn open<'f>(
    relay: &'f Member,
    target: MemberId,
    credentials: &'f Credentials,
    purpose: Purpose,
) -> BoxFuture<'f, io::Result<Stream>> {
    Box::pin(async move {
        // A refusal must not look like one of the target.
        let mut stream =
            handshake::dial_via(None, relay, credentials, Purpose::Relay).await.map_err(io::Error::other)?;
        handshake::set_keepalive(stream.tcp(), purpose)?;
        stream.write_all(&[&target.0.to_be_bytes()[..], &[purpose as u8]].concat()).await?;
        stream.flush().await?;
        Ok(stream)
    })
}

/// Relays a connection to one of `members`, until it ends.
pub async fn serve(mut source: Stream, members: Members, credentials: &Credentials) -> io::Result<()> {
    let member = MemberId(source.read_u64().await?);
    // The purpose only selects timeouts, so it may be one of a later release.
    let purpose = Purpose::decode(source.read_u8().await?).unwrap_or(Purpose::Relay);
    let Endpoint { host, port } = members.get(member).and_then(Endpoint::of).ok_or(io::ErrorKind::AddrNotAvailable)?;
    drop(members);
    handshake::set_keepalive(source.tcp(), purpose)?;
    let target = handshake::open(&host, port, credentials, purpose).await?;
    let ((from_source, to_source), (from_target, to_target)) = (tokio::io::split(source), tokio::io::split(target));
    tokio::try_join!(copy(from_source, to_target), copy(from_target, to_source)).map(drop)
}

/// Copies one direction. Unlike [`tokio::io::copy`], it delivers all bytes of a TLS connection that ends without notice.
async fn copy(mut reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match reader.read(&mut buffer).await {
            Ok(bytes @ 1..) => writer.write_all(&buffer[..bytes]).await?,
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => return writer.shutdown().await,
        }
        writer.flush().await?;
    }
}
