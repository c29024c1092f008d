//! The connection of MIGRATE to its target. Every command that it sends has a reply of one line.

use super::error::MigrateError;
use crate::Server;
use config::SettingId;
use engine::migration::Migration;
use net::stream::Stream;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::time::timeout;

const REPLY_BYTES_MAX: u64 = 16 << 10;
/// The timeout applies to each chunk of this size, so that a large value does not need a larger timeout.
const CHUNK_BYTES: usize = 64 << 10;

/// The target's reply: success, or the error for the client.
pub(super) type Verdict = Result<(), MigrateError>;

/// An open connection. After one of its methods has failed, it is unusable.
pub(super) struct Target {
    stream: BufStream<Stream>,
    timeout: Duration,
}

async fn within<T>(
    limit: Duration,
    error: MigrateError,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, MigrateError> {
    timeout(limit, work).await.ok().and_then(Result::ok).ok_or(error)
}

impl Target {
    /// Connects, logs in and selects the database. As in Redis, TLS is used if the nodes of a cluster use it.
    pub async fn connect(server: &Server, request: &Migration) -> Result<Target, MigrateError> {
        let limit = Duration::from_millis(request.timeout_ms);
        let connect = async {
            let stream = TcpStream::connect((request.host.as_str(), request.port)).await?;
            stream.set_nodelay(true)?;
            if server.settings.number(const { SettingId::of("cluster-tls") }) == 0 {
                return Ok(Stream::Plain(stream));
            }
            Ok(Stream::Tls(Box::new(server.process.tls.connect(stream, &request.host).await?.into())))
        };
        let mut target = Target {
            stream: BufStream::new(within(limit, MigrateError::CannotConnect, connect).await?),
            timeout: limit,
        };
        if !request.login.is_empty() {
            let auth: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(request.login.iter().map(Vec::as_slice)).collect();
            target.call(&auth).await??;
        }
        // A new connection is in database 0, and the user may lack the permission for SELECT.
        if request.db != 0 {
            target.call(&[b"SELECT", request.db.to_string().as_bytes()]).await??;
        }
        Ok(target)
    }

    /// Sends a command and reads its reply.
    pub async fn call(&mut self, args: &[&[u8]]) -> Result<Verdict, MigrateError> {
        self.send(args).await?;
        self.receive().await
    }

    /// Sends a command. It may stay in a buffer until [`Target::receive`].
    pub async fn send(&mut self, args: &[&[u8]]) -> Result<(), MigrateError> {
        self.write(format!("*{}\r\n", args.len()).as_bytes()).await?;
        for arg in args {
            self.write(format!("${}\r\n", arg.len()).as_bytes()).await?;
            self.write(arg).await?;
            self.write(b"\r\n").await?;
        }
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), MigrateError> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            within(self.timeout, MigrateError::CannotWrite, self.stream.write_all(chunk)).await?;
        }
        Ok(())
    }

    /// Reads the next reply. Only `+OK` and integers are successes.
    pub async fn receive(&mut self) -> Result<Verdict, MigrateError> {
        within(self.timeout, MigrateError::CannotWrite, self.stream.flush()).await?;
        let mut line = Vec::new();
        within(
            self.timeout,
            MigrateError::CannotRead,
            (&mut self.stream).take(REPLY_BYTES_MAX).read_until(b'\n', &mut line),
        )
        .await?;
        match line.strip_suffix(b"\r\n") {
            Some(b"+OK" | [b':', ..]) => Ok(Ok(())),
            Some([b'-', error @ ..]) => Ok(Err(MigrateError::Target(String::from_utf8_lossy(error).into_owned()))),
            _ => Err(MigrateError::CannotRead),
        }
    }
}
