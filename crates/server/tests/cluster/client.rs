//! A RESP client on the Unix socket of a node.

use std::io;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use wire::reply::{Protocol, Reply};
use wire::value::{Decoded, Value};

/// One connection.
pub struct Client {
    stream: UnixStream,
    input: Vec<u8>,
    /// The threads of a crashed node run on for a while. Their replies do not count.
    has_crashed: watch::Receiver<bool>,
}

impl Client {
    pub async fn connect(socket: &Path, has_crashed: watch::Receiver<bool>) -> io::Result<Client> {
        Ok(Client { stream: UnixStream::connect(socket).await?, input: Vec::new(), has_crashed })
    }

    /// Sends a command, and waits for its reply.
    pub async fn call(&mut self, words: &[&str]) -> io::Result<Value> {
        self.send(&[words.to_vec()]).await?;
        self.read().await
    }

    /// Sends commands with one write.
    pub async fn send(&mut self, commands: &[Vec<&str>]) -> io::Result<()> {
        let mut request = Vec::new();
        for words in commands {
            Value::Array(words.iter().map(|word| Value::Bulk(word.as_bytes().to_vec())).collect())
                .encode(&mut Reply::new(&mut request, Protocol::Resp2));
        }
        self.stream.write_all(&request).await
    }

    /// Waits for the next reply.
    pub async fn read(&mut self) -> io::Result<Value> {
        loop {
            if let Decoded::Value { value, bytes } = Value::decode(&self.input).expect("a node speaks RESP") {
                self.input.drain(..bytes);
                return Ok(value);
            }
            let read_bytes = tokio::select! {
                read = self.stream.read_buf(&mut self.input) => read?,
                _ = self.has_crashed.wait_for(|has_crashed| *has_crashed) => 0,
            };
            if read_bytes == 0 || *self.has_crashed.borrow() {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
        }
    }

    /// As [`Client::call`], while there is no fault.
    pub async fn must(&mut self, words: &[&str]) -> Value {
        match self.call(words).await {
            Ok(Value::Error(text)) => panic!("{words:?}: {}", String::from_utf8_lossy(&text)),
            reply => reply.unwrap_or_else(|error| panic!("{words:?}: {error}")),
        }
    }

    /// The ID by which the steps of its requests are known on every node.
    pub async fn id(&mut self) -> u64 {
        self.must(&["CLIENT", "ID"]).await.integer() as u64
    }
}
