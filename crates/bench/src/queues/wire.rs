//! A blocking connection to a queue server, for load. Bytes that have arrived stay until they are taken.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use crate::error::Error;

const INPUT_BYTES: usize = 256 << 10;

/// A blocking TCP connection with a send buffer and a receive buffer.
pub struct Wire {
    stream: TcpStream,
    /// What is sent with the next [`Wire::flush`].
    pub out: Vec<u8>,
    input: Vec<u8>,
    start: usize,
    end: usize,
}

impl Wire {
    /// Connects to `port` of the loopback address. A read waits no longer than `patience`.
    pub fn open(port: u16, patience: Duration) -> Result<Wire, Error> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(Error::io("connect"))?;
        stream.set_nodelay(true).map_err(Error::io("set nodelay"))?;
        stream.set_read_timeout(Some(patience)).map_err(Error::io("limit the time of reads"))?;
        Ok(Wire { stream, out: Vec::new(), input: vec![0; INPUT_BYTES], start: 0, end: 0 })
    }

    /// Sends what is in `out`.
    pub fn flush(&mut self) -> Result<(), Error> {
        self.stream.write_all(&self.out).map_err(Error::io("send"))?;
        self.out.clear();
        Ok(())
    }

    /// What has arrived and was not taken.
    pub fn arrived(&self) -> &[u8] {
        &self.input[self.start..self.end]
    }

    /// Takes bytes from the front.
    pub fn take(&mut self, bytes: usize) {
        self.start += bytes;
    }

    /// Waits for more bytes. Returns false if none came in time.
    pub fn wait(&mut self) -> Result<bool, Error> {
        self.input.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        if self.end == self.input.len() {
            self.input.resize(self.input.len() * 2, 0);
        }
        match self.stream.read(&mut self.input[self.end..]) {
            Ok(0) => Err(Error::Closed),
            Ok(count) => {
                self.end += count;
                Ok(true)
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Ok(false),
            Err(source) => Err(Error::Io { op: "receive", source }),
        }
    }

    /// The next line, without its end, and how many bytes it has with it.
    pub fn line(&self) -> Option<(&[u8], usize)> {
        let arrived = self.arrived();
        let end = memchr::memchr(b'\n', arrived)?;
        Some((arrived[..end].strip_suffix(b"\r").unwrap_or(&arrived[..end]), end + 1))
    }
}
