//! Blocking clients: one command, one reply. For control (PING, DBSIZE, BGSAVE), never for load.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use crate::error::Error;
use crate::resp::{self, Reply};

/// Bytes requested from the socket at a time.
const READ_BYTES: usize = 64 << 10;

/// What `port` answers to a GET of `path`, head included.
pub fn http_get(port: u16, path: &str) -> Result<String, Error> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(Error::io("connect"))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).map_err(Error::io("send a request"))?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).map_err(Error::io("read an answer"))?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// One blocking connection to a server on this machine.
pub struct Client {
    stream: TcpStream,
    input: Vec<u8>,
    /// Bytes at the start of `input` that have been processed.
    taken: usize,
}

impl Client {
    /// Connects to `port` of the loopback address.
    pub fn connect(port: u16) -> Result<Self, Error> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(Error::io("connect"))?;
        stream.set_nodelay(true).map_err(Error::io("set nodelay"))?;
        Ok(Self { stream, input: Vec::new(), taken: 0 })
    }

    /// Sends the words of `command` and waits for the reply, which may be an error.
    pub fn call(&mut self, command: &str) -> Result<Reply, Error> {
        let args: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
        let mut out = Vec::new();
        resp::encode(&args, &mut out);
        self.send(&out)?;
        self.receive()
    }

    /// Sends encoded commands, and does not wait for their replies.
    pub fn send(&mut self, commands: &[u8]) -> Result<(), Error> {
        self.stream.write_all(commands).map_err(Error::io("send a command"))
    }

    /// As [`Client::call`], for commands whose reply is an integer.
    pub fn call_integer(&mut self, command: &str) -> Result<i64, Error> {
        match self.call(command)? {
            Reply::Integer(number) => Ok(number),
            Reply::Error(reply) => Err(Error::Refused { reply }),
            reply => Err(Error::WrongAnswer { detail: format!("{command} answered {reply:?}") }),
        }
    }

    /// Waits for the next reply.
    pub fn receive(&mut self) -> Result<Reply, Error> {
        let reply = self.receive_item(resp::read)?;
        // The elements are read one by one. To parse a long array again after each read would take quadratic time.
        let mut elements_left = resp::element_count(&reply);
        while 0 < elements_left {
            elements_left = elements_left - 1 + self.receive_item(resp::elements_announced)?;
        }
        if self.taken == self.input.len() {
            self.input.clear();
            self.taken = 0;
        }
        Ok(reply)
    }

    /// Reads the next reply with `look`. For an array, this is only its header.
    fn receive_item<T>(&mut self, look: fn(&[u8]) -> Result<T, Error>) -> Result<T, Error> {
        loop {
            let rest = &self.input[self.taken..];
            if let Some(bytes) = resp::item_bytes(rest)? {
                let seen = look(&rest[..bytes])?;
                self.taken += bytes;
                return Ok(seen);
            }
            self.input.drain(..self.taken);
            self.taken = 0;
            let filled = self.input.len();
            self.input.resize(filled + READ_BYTES, 0);
            let count = self.stream.read(&mut self.input[filled..]).map_err(Error::io("read a reply"))?;
            self.input.truncate(filled + count);
            if count == 0 {
                return Err(Error::Closed);
            }
        }
    }
}
