//! NATS JetStream: a stream that keeps each message until it is acknowledged, and workers that pull from it.
//!
//! ```text
//! PUB subject inbox? bytes␍␊ payload␍␊        ─►
//! MSG subject number inbox? bytes␍␊ payload␍␊ ◄─   to who has sent SUB subject number
//! HMSG … head-bytes bytes␍␊ head payload␍␊    ◄─   the same with headers, here only the end of a request for messages
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use super::wire::Wire;
use super::{Consumer, PATIENCE, Producer};
use crate::error::Error;

const STREAM: &str = r#"{"name":"jobs","subjects":["jobs"],"retention":"workqueue","storage":"file","num_replicas":1}"#;
const WORKERS: &str = r#"{"stream_name":"jobs","config":{"durable_name":"workers","deliver_policy":"all","ack_policy":"explicit","ack_wait":30000000000,"max_ack_pending":1000000,"max_waiting":10000,"replay_policy":"instant"}}"#;

/// A message: whether it is a status, the subject for its answer, and its length on the wire.
struct Message<'w> {
    is_status: bool,
    answer_to: Option<&'w str>,
    payload: &'w [u8],
    bytes: usize,
}

fn publish(wire: &mut Wire, subject: &str, answer_to: &str, payload: &[u8]) {
    wire.out.extend_from_slice(format!("PUB {subject} {answer_to} {}\r\n", payload.len()).as_bytes());
    wire.out.extend_from_slice(payload);
    wire.out.extend_from_slice(b"\r\n");
}

/// The next message that has arrived whole. Answers PING, which comes now and then.
fn message(wire: &mut Wire) -> Result<Option<Message<'_>>, Error> {
    while let Some((line, bytes)) = wire.line() {
        match line {
            b"PING" => {
                wire.take(bytes);
                wire.out.extend_from_slice(b"PONG\r\n");
                wire.flush()?;
            }
            line if line.starts_with(b"INFO ") || line == b"PONG" => wire.take(bytes),
            line if line.starts_with(b"MSG ") || line.starts_with(b"HMSG ") => break,
            line => return Err(Error::Refused { reply: String::from_utf8_lossy(line).into_owned() }),
        }
    }
    let Some((line, line_bytes)) = wire.line() else { return Ok(None) };
    let words: Vec<&str> = std::str::from_utf8(line).unwrap_or_default().split_ascii_whitespace().collect();
    let is_status = words[0] == "HMSG";
    let payload_bytes = words.last().and_then(|text| text.parse::<usize>().ok()).unwrap_or(0);
    let answer_to = if !is_status && words.len() == 5 { Some(words[3]) } else { None };
    let payload = wire.arrived().get(line_bytes..line_bytes + payload_bytes);
    let bytes = line_bytes + payload_bytes + 2;
    Ok(payload.filter(|_| bytes <= wire.arrived().len()).map(|payload| Message {
        is_status,
        answer_to,
        payload,
        bytes,
    }))
}

/// Asks for messages to a subject that only this connection has, and returns it.
fn subscribe(wire: &mut Wire) -> String {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let inbox = format!("_INBOX.{number}");
    wire.out.extend_from_slice(format!("SUB {inbox} {number}\r\n").as_bytes());
    inbox
}

/// Connects, and creates the stream and its consumer unless they are there.
pub fn open(mut wire: Wire) -> Result<Wire, Error> {
    wire.out.extend_from_slice(b"CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n");
    let inbox = subscribe(&mut wire);
    let consumer = "$JS.API.CONSUMER.DURABLE.CREATE.jobs.workers";
    for (subject, payload) in [("$JS.API.STREAM.CREATE.jobs", STREAM), (consumer, WORKERS)] {
        publish(&mut wire, subject, &inbox, payload.as_bytes());
        wire.flush()?;
        loop {
            if let Some(Message { is_status, payload, bytes, .. }) = message(&mut wire)? {
                let reply = String::from_utf8_lossy(payload).into_owned();
                wire.take(bytes);
                if is_status || reply.contains("\"error\"") {
                    return Err(Error::Refused { reply });
                }
                break;
            }
            wire.wait()?;
        }
    }
    Ok(wire)
}

/// Publishes to the stream, which answers when it has the message.
pub struct Publishes {
    wire: Wire,
    inbox: String,
}

impl Publishes {
    /// On a connection that [`open`] returned.
    pub fn new(mut wire: Wire) -> Publishes {
        let inbox = subscribe(&mut wire);
        Publishes { wire, inbox }
    }
}

impl Producer for Publishes {
    fn send(&mut self, count: usize, body: &[u8]) -> Result<(), Error> {
        (0..count).for_each(|_| publish(&mut self.wire, "jobs", &self.inbox, body));
        self.wire.flush()
    }

    fn confirmed(&mut self) -> Result<usize, Error> {
        let mut count = 0;
        while let Some(Message { is_status, payload, bytes, .. }) = message(&mut self.wire)? {
            if is_status || !payload.starts_with(b"{\"stream\"") {
                return Err(Error::Refused { reply: String::from_utf8_lossy(payload).into_owned() });
            }
            self.wire.take(bytes);
            count += 1;
        }
        if count == 0 {
            self.wire.wait()?;
        }
        Ok(count)
    }
}

/// Asks for up to so many messages, and acknowledges each.
pub struct Pulls {
    wire: Wire,
    inbox: String,
    in_flight: usize,
    /// Messages that may still come for the last request.
    missing: usize,
}

impl Pulls {
    /// On a connection that [`open`] returned.
    pub fn new(mut wire: Wire, in_flight: usize) -> Pulls {
        let inbox = subscribe(&mut wire);
        Pulls { wire, inbox, in_flight, missing: 0 }
    }

    fn ask_if_done(&mut self) -> Result<(), Error> {
        if self.missing == 0 {
            let expires_ns = PATIENCE.as_nanos() / 2;
            let request = format!("{{\"batch\":{},\"expires\":{expires_ns}}}", self.in_flight);
            publish(&mut self.wire, "$JS.API.CONSUMER.MSG.NEXT.jobs.workers", &self.inbox, request.as_bytes());
            self.missing = self.in_flight;
        }
        self.wire.flush()
    }
}

impl Consumer for Pulls {
    fn take(&mut self) -> Result<usize, Error> {
        self.ask_if_done()?;
        if !self.wire.wait()? {
            // The request has expired by now, but its status may never come.
            self.missing = 0;
            return Ok(0);
        }
        let mut done = 0;
        while let Some(Message { is_status, answer_to, bytes, .. }) = message(&mut self.wire)? {
            // A request ends with a status if fewer messages came.
            let answer_to = answer_to.map(str::to_owned);
            self.wire.take(bytes);
            self.missing = if is_status { 0 } else { self.missing.saturating_sub(1) };
            if let Some(subject) = answer_to {
                self.wire.out.extend_from_slice(format!("PUB {subject} 0\r\n\r\n").as_bytes());
                done += 1;
            }
        }
        self.ask_if_done()?;
        Ok(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::read_to_string;
    use std::net::TcpListener;

    #[test]
    fn a_request_that_expires_without_a_status_is_repeated() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut pulls = Pulls::new(Wire::open(silent.local_addr().unwrap().port(), PATIENCE).unwrap(), 1);
        assert_eq!([pulls.take().unwrap(), pulls.take().unwrap()], [0, 0]);
        drop(pulls);
        assert_eq!(read_to_string(silent.accept().unwrap().0).unwrap().matches("MSG.NEXT").count(), 2);
    }
}
