//! Many byte streams, called *channels*, over one connection. What they send at about the same time shares a system call.
//!
//! ```text
//! frame   channel:u64 kind:u8 bytes:u32 payload          big-endian
//! ```
//!
//! # Invariants
//! - The connection is always read. A channel has at most `WINDOW_BYTES` unread, so one that is not read delays no other.
//! - A channel's bytes arrive in order. After the connection has failed, those that had arrived can still be read.

use crate::stream::{Stream, poll_read_into};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

const HEADER_BYTES: usize = 13;
/// Longest payload.
const DATA_BYTES_MAX: usize = 64 << 10;
/// Bytes that a channel may send before the other side has read them: about as many as a TCP connection buffers.
const WINDOW_BYTES: usize = 4 << 20;
/// Once this many bytes wait to be sent, the channels that have added to them wait. This limits how long a large reply delays small ones.
const UNSENT_BYTES_MAX: usize = 256 << 10;
/// The same for the other channels. It is higher, so that a busy channel cannot take all the room each time.
const UNSENT_BYTES_HARD_MAX: usize = 4 * UNSENT_BYTES_MAX;
/// Each channel may add this much to any write, so that a small reply does not queue behind large ones.
const SMALL_BYTES_MAX: usize = 2 << 10;

/// Memory that the empty input of a channel keeps.
const KEPT_BYTES_MAX: usize = 16 << 10;

crate::tags! {
    /// The kind of a frame. The numbers are sent between nodes: never reuse one.
    enum Kind {
        /// From the side that dialed: a new channel.
        Open = 1,
        /// The answer to `Open`.
        Accept = 2,
        Data = 3,
        /// `bytes:u32` have been read.
        Credit = 4,
        /// No more data follows.
        End = 5,
        /// No more data follows, and none is read.
        Close = 6,
    }
}

/// One end of a connection with channels.
#[derive(Default)]
pub struct Multiplexer(Mutex<State>);

#[derive(Default)]
struct State {
    channels: HashMap<u64, Slot, foldhash::fast::RandomState>,
    last_id: u64,
    unsent: Vec<u8>,
    /// Counts the writes that have begun, and those that have ended.
    writes_begun: u64,
    writes_ended: u64,
    writer: Option<Waker>,
    /// Channels that wait for the end of a write, oldest first, with the bytes that they would add.
    blocked: VecDeque<(u64, usize)>,
    /// The connection ends with its last channel.
    is_retired: bool,
    is_broken: bool,
}

/// The state of one channel.
struct Slot {
    input: VecDeque<u8>,
    input_memory: budget::Reservation,
    /// Bytes that may be sent.
    credit_bytes: usize,
    is_accepted: bool,
    /// The other side sends no more.
    has_ended: bool,
    /// The other side reads no more.
    is_closed: bool,
    /// It is in [`State::blocked`].
    is_blocked: bool,
    waker: Option<Waker>,
}

impl Slot {
    fn wait<T>(&mut self, ctx: &Context<'_>) -> Poll<T> {
        self.waker = Some(ctx.waker().clone());
        Poll::Pending
    }
}

impl State {
    fn queue(&mut self, id: u64, kind: Kind, payload: &[u8]) {
        if self.is_broken {
            return;
        }
        self.unsent.extend(id.to_be_bytes());
        self.unsent.push(kind as u8);
        self.unsent.extend((payload.len() as u32).to_be_bytes());
        self.unsent.extend_from_slice(payload);
        self.writer.take().into_iter().for_each(Waker::wake);
    }

    fn slot(&mut self, id: u64) -> &mut Slot {
        self.channels.get_mut(&id).expect("a slot lives as long as its channel")
    }

    fn block<T>(&mut self, id: u64, bytes: usize, ctx: &Context<'_>) -> Poll<T> {
        if !std::mem::replace(&mut self.slot(id).is_blocked, true) {
            self.blocked.push_back((id, bytes));
        }
        self.slot(id).wait(ctx)
    }

    /// Wakes as many channels as fill the next write.
    fn unblock(&mut self) {
        let mut woken_bytes = 0;
        while woken_bytes < UNSENT_BYTES_MAX
            && let Some((id, bytes)) = self.blocked.pop_front()
        {
            if let Some(slot) = self.channels.get_mut(&id) {
                (slot.is_blocked, woken_bytes) = (false, woken_bytes + bytes);
                slot.waker.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    /// Handles a frame for an existing channel. One for a channel that this side has closed is ignored. Returns whom to wake.
    fn deliver(&mut self, id: u64, kind: Kind, payload: &[u8]) -> io::Result<Option<Waker>> {
        let Some(slot) = self.channels.get_mut(&id) else { return Ok(None) };
        match (kind, <[u8; 4]>::try_from(payload)) {
            (Kind::Data, _) if slot.input.len() + payload.len() <= WINDOW_BYTES => {
                // The payload cannot be refused. Other clients may be evicted for it, and drop their channels.
                slot.input.extend(payload);
                slot.input_memory.force(slot.input.capacity() / 8 * 9);
            }
            (Kind::Credit, Ok(bytes)) => {
                slot.credit_bytes = slot.credit_bytes.saturating_add(u32::from_be_bytes(bytes) as usize);
            }
            (Kind::Accept, _) => slot.is_accepted = true,
            (Kind::End, _) => slot.has_ended = true,
            (Kind::Close, _) => (slot.has_ended, slot.is_closed) = (true, true),
            (Kind::Open | Kind::Data | Kind::Credit, _) => return Err(io::ErrorKind::InvalidData.into()),
        }
        Ok(slot.waker.take())
    }
}

impl Multiplexer {
    /// Serves the connection until it fails, or is retired and unused. `accept` gets the channels that the other side opens.
    pub async fn run(self: &Arc<Self>, stream: Stream, accept: impl Fn(Channel)) -> io::Result<()> {
        let (reader, writer) = tokio::io::split(stream);
        let ended = tokio::select! {
            ended = self.receive(reader, accept) => ended,
            // After a failed write, the last replies may still be readable.
            Ok(()) = self.send(writer) => Ok(()),
        };
        let state = &mut *self.0.lock();
        (state.is_broken, state.unsent) = (true, Vec::new());
        state.channels.values_mut().filter_map(|slot| slot.waker.take()).for_each(Waker::wake);
        ended
    }

    /// Opens a channel. It returns when the other side has answered, so nothing is sent to a node that has vanished.
    pub async fn open(self: &Arc<Self>) -> io::Result<Channel> {
        let channel = {
            let mut state = self.0.lock();
            state.last_id += 1;
            let id = state.last_id;
            self.add(&mut state, id, Kind::Open)
        };
        poll_fn(|ctx| {
            let mut state = self.0.lock();
            if state.is_broken {
                return Poll::Ready(Err(io::Error::from(io::ErrorKind::ConnectionReset)));
            }
            match state.slot(channel.id) {
                Slot { is_closed: true, .. } => Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())),
                Slot { is_accepted: true, .. } => Poll::Ready(Ok(())),
                slot => slot.wait(ctx),
            }
        })
        .await?;
        Ok(channel)
    }

    /// Whether channels can be opened.
    pub fn is_usable(&self) -> bool {
        let state = self.0.lock();
        !state.is_broken && !state.is_retired
    }

    /// Has the connection end with its last channel.
    pub fn retire(&self) {
        let mut state = self.0.lock();
        state.is_retired = true;
        state.writer.take().into_iter().for_each(Waker::wake);
    }

    fn add(self: &Arc<Self>, state: &mut State, id: u64, kind: Kind) -> Channel {
        let (input, credit_bytes, is_accepted) = (VecDeque::new(), WINDOW_BYTES, kind == Kind::Accept);
        let slot = Slot {
            input,
            input_memory: budget::Reservation::default(),
            credit_bytes,
            is_accepted,
            has_ended: false,
            is_closed: false,
            is_blocked: false,
            waker: None,
        };
        state.channels.insert(id, slot);
        state.queue(id, kind, &[]);
        Channel { multiplexer: Arc::clone(self), id, uncredited_bytes: 0, queued_write: 0, last_write: None }
    }

    async fn receive(self: &Arc<Self>, mut reader: impl AsyncRead + Unpin, accept: impl Fn(Channel)) -> io::Result<()> {
        let (mut input, mut opened, mut woken, mut turn_bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
        loop {
            input.reserve(DATA_BYTES_MAX);
            if poll_fn(|ctx| poll_read_into(Pin::new(&mut reader), ctx, &mut input)).await? == 0 {
                return Ok(());
            }
            let done = self.deliver_all(&input, &mut opened, &mut woken);
            // Without the lock, which these tasks need next, and which a channel takes when it is dropped.
            woken.drain(..).for_each(Waker::wake);
            turn_bytes += input.drain(..done?).len();
            opened.drain(..).for_each(&accept);
            // The same task sends.
            if UNSENT_BYTES_MAX <= turn_bytes {
                turn_bytes = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Handles the whole frames in `input`, and returns their length.
    fn deliver_all(
        self: &Arc<Self>,
        input: &[u8],
        opened: &mut Vec<Channel>,
        woken: &mut Vec<Waker>,
    ) -> io::Result<usize> {
        let (mut state, mut rest) = (self.0.lock(), input);
        while let Some((&[id @ .., kind, a, b, c, d], after)) = rest.split_first_chunk::<HEADER_BYTES>() {
            let (id, bytes) = (u64::from_be_bytes(id), u32::from_be_bytes([a, b, c, d]) as usize);
            let kind = Kind::decode(kind).filter(|_| bytes <= DATA_BYTES_MAX).ok_or(io::ErrorKind::InvalidData)?;
            let Some((payload, after)) = after.split_at_checked(bytes) else { break };
            if kind == Kind::Open && !state.channels.contains_key(&id) {
                opened.push(self.add(&mut state, id, Kind::Accept));
            } else {
                woken.extend(state.deliver(id, kind, payload)?);
            }
            rest = after;
        }
        Ok(input.len() - rest.len())
    }

    async fn send(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut out = Vec::new();
        while poll_fn(|ctx| self.poll_unsent(ctx)).await {
            // Other tasks that are ready may have frames, too.
            tokio::task::yield_now().await;
            {
                let mut state = self.0.lock();
                std::mem::swap(&mut out, &mut state.unsent);
                state.writes_begun += 1;
            }
            writer.write_all(&out).await?;
            writer.flush().await?;
            out.clear();
            let mut state = self.0.lock();
            state.writes_ended += 1;
            state.unblock();
        }
        Ok(())
    }

    /// Waits for frames to send. Returns false if there will be none.
    fn poll_unsent(&self, ctx: &Context<'_>) -> Poll<bool> {
        let mut state = self.0.lock();
        // The channels that were woken need not write, so even an empty write must wake the next ones.
        let has_work = !state.unsent.is_empty() || !state.blocked.is_empty();
        if has_work || (state.is_retired && state.channels.is_empty()) {
            return Poll::Ready(has_work);
        }
        state.writer = Some(ctx.waker().clone());
        Poll::Pending
    }
}

/// A byte stream of a [`Multiplexer`]. One task must do both its reading and its writing.
pub struct Channel {
    multiplexer: Arc<Multiplexer>,
    id: u64,
    uncredited_bytes: usize,
    /// The write that has the last data of this channel.
    queued_write: u64,
    /// After a shutdown, the write that has this channel's last bytes.
    last_write: Option<u64>,
}

impl Channel {
    /// Counts the unread bytes toward the memory of a client.
    pub(crate) fn charge_to(&self, memory: budget::Reservation) {
        self.multiplexer.0.lock().slot(self.id).input_memory = memory;
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "channel {}", self.id)
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let mut state = self.multiplexer.0.lock();
        state.channels.remove(&self.id);
        state.queue(self.id, Kind::Close, &[]);
    }
}

impl AsyncRead for Channel {
    fn poll_read(self: Pin<&mut Self>, ctx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let channel = self.get_mut();
        let mut state = channel.multiplexer.0.lock();
        let is_broken = state.is_broken;
        let slot = state.slot(channel.id);
        if slot.input.is_empty() {
            return match (slot.has_ended, is_broken) {
                (true, _) => Poll::Ready(Ok(())),
                (false, true) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                (false, false) => slot.wait(ctx),
            };
        }
        let (front, _) = slot.input.as_slices();
        let bytes = front.len().min(buffer.remaining());
        buffer.put_slice(&front[..bytes]);
        slot.input.drain(..bytes);
        if slot.input.is_empty() {
            // The next frame then starts at the front.
            slot.input.clear();
            slot.input.shrink_to(KEPT_BYTES_MAX);
            slot.input_memory.force(0);
        }
        channel.uncredited_bytes += bytes;
        if WINDOW_BYTES / 4 <= channel.uncredited_bytes {
            let credit = std::mem::take(&mut channel.uncredited_bytes) as u32;
            state.queue(channel.id, Kind::Credit, &credit.to_be_bytes());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Channel {
    fn poll_write(mut self: Pin<&mut Self>, ctx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.multiplexer.0.lock();
        let next_write = state.writes_begun + 1;
        let unsent_bytes_max = match bytes.len() {
            _ if self.queued_write == next_write => UNSENT_BYTES_MAX,
            ..=SMALL_BYTES_MAX => usize::MAX,
            _ => UNSENT_BYTES_HARD_MAX,
        };
        let (is_broken, is_full) = (state.is_broken, unsent_bytes_max <= state.unsent.len());
        let slot = state.slot(self.id);
        if is_broken || slot.is_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if slot.credit_bytes == 0 {
            return slot.wait(ctx);
        }
        let count = bytes.len().min(slot.credit_bytes).min(DATA_BYTES_MAX);
        if is_full {
            return state.block(self.id, count, ctx);
        }
        slot.credit_bytes -= count;
        state.queue(self.id, Kind::Data, &bytes[..count]);
        drop(state);
        self.queued_write = next_write;
        Poll::Ready(Ok(count))
    }

    /// What was written is sent without further calls.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Waits until the system has the last bytes, because the process may end next.
    fn poll_shutdown(self: Pin<&mut Self>, ctx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let channel = self.get_mut();
        let mut state = channel.multiplexer.0.lock();
        let last_write = *channel.last_write.get_or_insert_with(|| {
            state.queue(channel.id, Kind::End, &[]);
            state.writes_begun + 1
        });
        if last_write <= state.writes_ended {
            return Poll::Ready(Ok(()));
        }
        if state.is_broken {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        state.block(channel.id, 0, ctx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;
    use tokio::net::UnixStream;
    use tokio::sync::mpsc;
    use tokio::task::JoinHandle;

    /// The side that opens channels, the channels of the other side, and that side's task.
    fn connect() -> (Arc<Multiplexer>, mpsc::UnboundedReceiver<Channel>, JoinHandle<io::Result<()>>) {
        let ((one, other), (sender, accepted)) = (UnixStream::pair().unwrap(), mpsc::unbounded_channel());
        let dialed = Arc::<Multiplexer>::default();
        let own = Arc::clone(&dialed);
        tokio::spawn(async move { own.run(Stream::Unix(one), drop).await });
        let accept = move |channel| sender.send(channel).unwrap();
        let task = tokio::spawn(async move { Arc::<Multiplexer>::default().run(Stream::Unix(other), accept).await });
        (dialed, accepted, task)
    }

    #[tokio::test]
    async fn a_channel_that_is_not_read_delays_no_other_and_loses_nothing() {
        let (dialed, mut accepted, _task) = connect();
        let (mut large, mut small) = (dialed.open().await.unwrap(), dialed.open().await.unwrap());
        let (mut large_end, mut small_end) = (accepted.recv().await.unwrap(), accepted.recv().await.unwrap());
        let bytes: Vec<u8> = (0..5 * WINDOW_BYTES).map(|index| (index % 251) as u8).collect();
        large.write_all(&bytes[..WINDOW_BYTES]).await.unwrap();
        assert!(Pin::new(&mut large).poll_write(&mut Context::from_waker(Waker::noop()), b"x").is_pending());
        small.write_u8(7).await.unwrap();
        assert_eq!(small_end.read_u8().await.unwrap(), 7);
        let mut received = Vec::new();
        let write = async {
            large.write_all(&bytes[WINDOW_BYTES..]).await?;
            large.shutdown().await
        };
        tokio::try_join!(write, large_end.read_to_end(&mut received)).unwrap();
        assert!(received == bytes);
    }

    #[tokio::test]
    async fn a_small_write_passes_blocked_channels_and_those_that_gave_up_stop_no_other() {
        let (dialed, _accepted, _task) = connect();
        let (mut channels, bytes) = (Vec::new(), vec![0; DATA_BYTES_MAX]);
        for _ in 0..50 {
            channels.push(dialed.open().await.unwrap());
        }
        let mut ctx = Context::from_waker(Waker::noop());
        let written: Vec<_> =
            channels.iter_mut().map(|channel| Pin::new(channel).poll_write(&mut ctx, &bytes)).collect();
        assert!(written[48].is_pending() && Pin::new(&mut channels[48]).poll_write(&mut ctx, b"x").is_ready());
        channels[49].write_all(&bytes).await.unwrap();
    }

    #[tokio::test]
    async fn the_last_bytes_of_a_closed_channel_arrive_and_writing_to_it_fails() {
        let (dialed, mut accepted, _task) = connect();
        let mut channel = dialed.open().await.unwrap();
        accepted.recv().await.unwrap().write_all(b"last").await.unwrap();
        let mut received = Vec::new();
        channel.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"last");
        assert!(channel.write_all(b"more").await.is_err());
    }

    #[tokio::test]
    async fn a_broken_connection_fails_its_channels() {
        let (dialed, mut accepted, task) = connect();
        let (mut channel, _end) = (dialed.open().await.unwrap(), accepted.recv().await.unwrap());
        task.abort();
        assert_eq!(channel.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert!(!dialed.is_usable() && dialed.open().await.is_err());
    }

    #[tokio::test]
    async fn a_failed_write_discards_nothing_that_is_still_to_be_read() {
        let (one, mut other) = UnixStream::pair().unwrap();
        socket2::SockRef::from(&one).shutdown(std::net::Shutdown::Write).unwrap();
        let multiplexer = Arc::<Multiplexer>::default();
        let mut channel = multiplexer.add(&mut multiplexer.0.lock(), 1, Kind::Open);
        let own = Arc::clone(&multiplexer);
        tokio::spawn(async move { own.run(Stream::Unix(one), drop).await });
        while multiplexer.0.lock().writes_begun == 0 {
            tokio::task::yield_now().await;
        }
        tokio::task::yield_now().await;
        other.write_all(&[0, 0, 0, 0, 0, 0, 0, 1, Kind::Data as u8, 0, 0, 0, 1, 7]).await.unwrap();
        assert_eq!(channel.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_retired_connection_ends_with_its_last_channel() {
        let (dialed, mut accepted, task) = connect();
        let (mut channel, mut end) = (dialed.open().await.unwrap(), accepted.recv().await.unwrap());
        dialed.retire();
        channel.write_u8(1).await.unwrap();
        assert_eq!(end.read_u8().await.unwrap(), 1);
        drop(channel);
        task.await.unwrap().unwrap();
    }
}
