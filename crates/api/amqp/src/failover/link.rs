//! The messages between a proxy and its session.
//!
//! ```text
//! message      kind:u8 body:bytes
//!
//! 1 open       id attempt secret db frame_max channel_max blocked cancel (user vhost properties):bytes    the connection's settings
//!              offset may_have_written entry*                                                             where the session begins
//! 2 input      the client's frames
//! 3 progress   received unsent wants_report is_stopping is_idle      an earlier release neither sends nor reads the last two
//! 4 close
//!
//! 5 report     handled is_closing wants_progress count (channel offset)* entries:bytes output
//! 6 end        close_mode:u8
//! ```
//!
//! Numbers and flags are varints. An *offset* counts the client's bytes after connection.open. `mirror.rs` defines the entries.

use crate::closing::CloseMode;
use base::codec::{put_bytes, put_varint};
use base::{DB_COUNT, DbId, Reader, Truncated};
use service::protocol::LinkStream;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};

/// How often a proxy asks for a report. That shows the session that it is alive, and keeps the ticket recent.
pub const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The least room for a read.
const READ_BYTES_MIN: usize = 4 << 10;
/// Bytes that are read before the messages are handled.
const TURN_BYTES_MAX: usize = 256 << 10;
/// Memory that an empty buffer keeps.
const IDLE_BYTES_MAX: usize = 16 << 10;
/// No message is larger, because a journal record is smaller.
const MESSAGE_BYTES_MAX: usize = u32::MAX as usize;

/// What the handshake has settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Identifies the connection in the cluster.
    pub id: u64,
    /// Counts its links.
    pub attempt: u64,
    /// The secret part of its direct reply-to addresses.
    pub reply_secret: u64,
    /// The database of its virtual host.
    pub db: DbId,
    /// The negotiated frame size.
    pub frame_bytes_max: usize,
    /// The highest channel number.
    pub channel_max: u16,
    /// The client understands connection.blocked.
    pub supports_blocked: bool,
    /// The client understands basic.cancel from the server.
    pub supports_cancel: bool,
    /// The login name.
    pub user: String,
    /// The name of the virtual host.
    pub vhost: Vec<u8>,
    /// The client properties, as an encoded field table.
    pub properties: Vec<u8>,
}

/// The first message of a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// The connection's settings.
    pub settings: Settings,
    /// The offset at which the input continues.
    pub offset: u64,
    /// The previous session may have handled some of that input.
    pub may_have_written: bool,
    /// The entries of the mirror. A new connection has none.
    pub entries: Vec<u8>,
}

/// How far a proxy has come with the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The output that has arrived on this link.
    pub received_bytes: u64,
    /// The output that the client has not accepted yet.
    pub unsent_bytes: u64,
    /// The proxy's node stops. All input so far has been sent, unless a barrier holds it back.
    pub is_stopping: bool,
    /// It stops, and the client has been silent for a while. A session that has just begun cannot know that.
    pub is_idle: bool,
}

impl Progress {
    /// The output that the client may not have accepted, once the session has sent `sent_bytes`.
    pub fn unread_bytes(self, sent_bytes: u64) -> u64 {
        sent_bytes.saturating_sub(self.received_bytes).saturating_add(self.unsent_bytes)
    }
}

/// What a session has done since its previous report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report<'r> {
    /// The offset up to which it has handled the input.
    pub handled: u64,
    /// The connection is closing, so no other session may continue it.
    pub is_closing: bool,
    /// The proxy must confirm this report at once.
    pub wants_progress: bool,
    /// The channels with messages that are not stored yet, in order. Each has the offset after the first such basic.publish.
    pub unstored: Vec<(u16, u64)>,
    /// The changes to the mirror.
    pub entries: &'r [u8],
    /// Whole frames for the client.
    pub output: &'r [u8],
}

/// A message on a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'m> {
    /// Begins a session.
    Open(Box<Opening>),
    /// The client's next bytes.
    Input(&'m [u8]),
    /// The proxy's progress, and whether it wants a report on the input so far.
    Progress(Progress, bool),
    /// The client has disconnected.
    Close,
    /// The session's progress.
    Report(Report<'m>),
    /// The session has ended the connection.
    End(CloseMode),
}

/// Appends varints.
pub fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        put_varint(out, number);
    }
}

/// Reads a varint that must fit `T`.
pub fn read_number<T: TryFrom<u64>>(reader: &mut Reader<'_>) -> Result<T, Truncated> {
    T::try_from(reader.varint()?).map_err(|_| Truncated)
}

/// Reads a varint as a flag.
pub fn read_flag(reader: &mut Reader<'_>) -> Result<bool, Truncated> {
    Ok(reader.varint()? != 0)
}

impl Settings {
    fn put(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.id, self.attempt, self.reply_secret, self.db.0.into(), self.frame_bytes_max as u64]);
        put_numbers(out, [self.channel_max.into(), self.supports_blocked.into(), self.supports_cancel.into()]);
        for text in [self.user.as_bytes(), &self.vhost, &self.properties] {
            put_bytes(out, text);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Settings, Truncated> {
        let settings = Settings {
            id: reader.varint()?,
            attempt: reader.varint()?,
            reply_secret: reader.varint()?,
            db: DbId(read_number(reader)?),
            frame_bytes_max: read_number(reader)?,
            channel_max: read_number(reader)?,
            supports_blocked: read_flag(reader)?,
            supports_cancel: read_flag(reader)?,
            user: String::from_utf8_lossy(reader.bytes()?).into_owned(),
            vhost: reader.bytes()?.to_vec(),
            properties: reader.bytes()?.to_vec(),
        };
        let is_valid =
            usize::from(settings.db.0) < DB_COUNT && wire::amqp::FRAME_OVERHEAD_BYTES < settings.frame_bytes_max;
        if is_valid { Ok(settings) } else { Err(Truncated) }
    }
}

impl<'m> Message<'m> {
    /// Appends it. The kinds are sent between nodes: never reuse one.
    fn put(&self, out: &mut Vec<u8>) {
        let mut head = Vec::new();
        let (kind, tail): (u8, &[u8]) = match self {
            Message::Open(opening) => {
                opening.settings.put(&mut head);
                put_numbers(&mut head, [opening.offset, opening.may_have_written.into()]);
                (1, &opening.entries)
            }
            Message::Input(bytes) => (2, bytes),
            Message::Progress(progress, wants_report) => {
                put_numbers(&mut head, [progress.received_bytes, progress.unsent_bytes, (*wants_report).into()]);
                put_numbers(&mut head, [progress.is_stopping.into(), progress.is_idle.into()]);
                (3, &[])
            }
            Message::Close => (4, &[]),
            Message::Report(report) => {
                put_numbers(&mut head, [report.handled, report.is_closing.into(), report.wants_progress.into()]);
                put_varint(&mut head, report.unstored.len() as u64);
                for (channel, offset) in &report.unstored {
                    put_numbers(&mut head, [(*channel).into(), *offset]);
                }
                put_bytes(&mut head, report.entries);
                (5, report.output)
            }
            Message::End(close_mode) => {
                head.push(*close_mode as u8);
                (6, &[])
            }
        };
        out.push(kind);
        put_varint(out, (head.len() + tail.len()) as u64);
        out.extend_from_slice(&head);
        out.extend_from_slice(tail);
    }

    fn decode(kind: u8, body: &'m [u8]) -> Result<Message<'m>, Truncated> {
        let reader = &mut Reader::new(body);
        Ok(match kind {
            1 => Message::Open(Box::new(Opening {
                settings: Settings::read(reader)?,
                offset: read_number::<i64>(reader)? as u64,
                may_have_written: read_flag(reader)?,
                entries: reader.rest().to_vec(),
            })),
            2 => Message::Input(body),
            3 => {
                let (received_bytes, unsent_bytes) = (reader.varint()?, reader.varint()?);
                let wants_report = read_flag(reader)?;
                let is_stopping = !reader.is_empty() && read_flag(reader)?;
                let is_idle = !reader.is_empty() && read_flag(reader)?;
                Message::Progress(Progress { received_bytes, unsent_bytes, is_stopping, is_idle }, wants_report)
            }
            4 => Message::Close,
            5 => Message::Report(Report {
                handled: reader.varint()?,
                is_closing: read_flag(reader)?,
                wants_progress: read_flag(reader)?,
                unstored: (0..reader.varint()?)
                    .map(|_| Ok((read_number(reader)?, reader.varint()?)))
                    .collect::<Result<_, Truncated>>()?,
                entries: reader.bytes()?,
                output: reader.rest(),
            }),
            6 => {
                let all = [CloseMode::Abrupt, CloseMode::ByClient, CloseMode::ByServer];
                Message::End(*all.get(usize::from(reader.u8()?)).ok_or(Truncated)?)
            }
            _ => return Err(Truncated),
        })
    }
}

/// One end of a link. Sending never blocks; each side limits what it has outstanding.
pub struct Link {
    stream: Box<dyn LinkStream>,
    inbox: Vec<u8>,
    taken_bytes: usize,
    outbox: Vec<u8>,
    sent_bytes: usize,
    is_broken: bool,
}

/// Removes the first `used_bytes` of a buffer, once moving the rest costs less than they have.
fn compact(buffer: &mut Vec<u8>, used_bytes: &mut usize) {
    if buffer.len() <= 2 * *used_bytes {
        buffer.drain(..std::mem::take(used_bytes));
    }
    if buffer.is_empty() {
        buffer.shrink_to(IDLE_BYTES_MAX);
    }
}

impl Link {
    /// A link on which nothing has been sent.
    pub fn new(stream: Box<dyn LinkStream>) -> Link {
        Link { stream, inbox: Vec::new(), taken_bytes: 0, outbox: Vec::new(), sent_bytes: 0, is_broken: false }
    }

    /// Queues a message. It leaves while the link is polled.
    pub fn send(&mut self, message: &Message<'_>) {
        message.put(&mut self.outbox);
    }

    /// The bytes that are queued.
    pub fn queued_bytes(&self) -> usize {
        self.outbox.len() - self.sent_bytes
    }

    /// Removes the next message that has arrived completely.
    pub fn take(&mut self) -> Result<Option<Message<'_>>, Truncated> {
        let mut reader = Reader::new(&self.inbox[self.taken_bytes..]);
        let Ok(kind) = reader.u8() else { return Ok(None) };
        let Ok(body) = reader.bytes() else {
            return if MESSAGE_BYTES_MAX <= reader.rest().len() { Err(Truncated) } else { Ok(None) };
        };
        self.taken_bytes = self.inbox.len() - reader.rest().len();
        Message::decode(kind, body).map(Some)
    }

    /// Sends the queued messages. It is ready when they have left, or cannot.
    pub fn poll_send(&mut self, ctx: &mut Context<'_>) -> Poll<()> {
        while !self.is_broken && self.queued_bytes() != 0 {
            match ready!(Pin::new(&mut self.stream).poll_write(ctx, &self.outbox[self.sent_bytes..])) {
                Ok(0) | Err(_) => self.is_broken = true,
                Ok(count) => self.sent_bytes += count,
            }
            compact(&mut self.outbox, &mut self.sent_bytes);
        }
        self.is_broken |= ready!(Pin::new(&mut self.stream).poll_flush(ctx)).is_err();
        Poll::Ready(())
    }

    /// Sends and receives. It is ready when bytes have arrived, and fails only after the last ones.
    pub fn poll_exchange(&mut self, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        _ = self.poll_send(ctx);
        compact(&mut self.inbox, &mut self.taken_bytes);
        let before = self.inbox.len();
        while self.inbox.len() < before + TURN_BYTES_MAX {
            self.inbox.reserve(READ_BYTES_MIN);
            let Poll::Ready(read) = pin!(self.stream.read_buf(&mut self.inbox)).poll(ctx) else { break };
            if matches!(read, Ok(0) | Err(_)) {
                self.is_broken = true;
                break;
            }
        }
        if before < self.inbox.len() {
            Poll::Ready(Ok(()))
        } else if self.is_broken {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        } else {
            Poll::Pending
        }
    }

    /// Waits for [`Link::poll_exchange`]. It can be cancelled.
    pub async fn exchange(&mut self) -> io::Result<()> {
        poll_fn(|ctx| self.poll_exchange(ctx)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_taken_only_when_it_is_complete() {
        let settings = Settings {
            id: u64::MAX,
            attempt: 2,
            reply_secret: 77,
            db: DbId(3),
            frame_bytes_max: 4096,
            channel_max: 2047,
            supports_blocked: true,
            supports_cancel: false,
            user: "ann".to_owned(),
            vhost: b"shop".to_vec(),
            properties: vec![7; 200],
        };
        let unstored = vec![(1, 300), (9, 20)];
        let messages = [
            Message::Open(Box::new(Opening { settings, offset: 1 << 40, may_have_written: true, entries: vec![1] })),
            Message::Input(b"frames"),
            Message::Progress(
                Progress { received_bytes: 500, unsent_bytes: 3, is_stopping: true, is_idle: true },
                true,
            ),
            Message::Close,
            Message::Report(Report {
                handled: 400,
                is_closing: false,
                wants_progress: true,
                unstored,
                entries: b"e",
                output: b"o",
            }),
            Message::End(CloseMode::ByServer),
        ];
        let mut link = Link::new(Box::new(tokio::io::empty()));
        for message in messages {
            link.send(&message);
            for byte in std::mem::take(&mut link.outbox) {
                assert_eq!(link.take(), Ok(None));
                link.inbox.push(byte);
            }
            assert_eq!(link.take(), Ok(Some(message)));
        }
        link.inbox.extend([99, 0]);
        assert_eq!(link.take(), Err(Truncated));
    }
}
