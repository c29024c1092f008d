//! Reads and writes the frames of [requests](super), many at a time.
//!
//! Invariant: frames are written in the order in which they were added.

use super::Kind;
use super::parked::{self, ParkedAnswer};
use base::{Reader, Truncated};
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Notify;

/// Bytes of one read. A larger body is written from a buffer of its own.
const BUFFER_BYTES: usize = 64 << 10;
const HEAD_BYTES: usize = 17;

fn put_head(out: &mut Vec<u8>, bytes: usize, id: u64, kind: Kind) {
    out.extend_from_slice(&(bytes as u64).to_le_bytes());
    out.extend_from_slice(&id.to_le_bytes());
    out.push(kind as u8);
}

/// The size of the body, the ID and the kind.
fn read_head(bytes: &[u8]) -> Result<(u64, u64, u8), Truncated> {
    let mut reader = Reader::new(bytes);
    Ok((reader.u64()?, reader.u64()?, reader.u8()?))
}

type Pieces = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// The body of a frame.
pub struct Body {
    start: Vec<u8>,
    /// The size of the remaining bytes, and their source.
    rest: Option<(usize, Pieces)>,
}

impl From<Vec<u8>> for Body {
    fn from(start: Vec<u8>) -> Body {
        Body { start, rest: None }
    }
}

impl Body {
    /// A body that continues after `start` with `pieces`, which have `bytes` together. Each is made when the previous one is written.
    pub fn in_pieces(start: Vec<u8>, bytes: usize, pieces: impl Iterator<Item = Vec<u8>> + Send + 'static) -> Body {
        Body { start, rest: Some((bytes, Box::new(pieces))) }
    }
}

#[derive(Default)]
struct Buffers {
    /// These are written before `last`.
    earlier: Vec<Body>,
    last: Vec<u8>,
}

/// The frames that wait to be written.
#[derive(Default)]
pub(super) struct Outgoing {
    buffers: Mutex<Buffers>,
    added: Notify,
    is_closed: AtomicBool,
}

impl Outgoing {
    /// Adds a frame whose body of about `bytes` is appended by `put`.
    pub(super) fn add(&self, id: u64, kind: Kind, bytes: usize, put: impl FnOnce(&mut Vec<u8>)) {
        if BUFFER_BYTES < bytes {
            let mut body = Vec::with_capacity(bytes + BUFFER_BYTES / 16);
            put(&mut body);
            return self.add_owned(id, kind, body.into());
        }
        self.change(|Buffers { last, .. }| {
            let start = last.len();
            put_head(last, 0, id, kind);
            put(last);
            let bytes = (last.len() - start - HEAD_BYTES) as u64;
            last[start..start + size_of::<u64>()].copy_from_slice(&bytes.to_le_bytes());
        });
    }

    pub(super) fn add_owned(&self, id: u64, kind: Kind, body: Body) {
        self.change(|Buffers { earlier, last }| {
            put_head(last, body.start.len() + body.rest.as_ref().map_or(0, |(bytes, _)| *bytes), id, kind);
            if BUFFER_BYTES < body.start.len() || body.rest.is_some() {
                earlier.extend([std::mem::take(last).into(), body]);
            } else {
                last.extend_from_slice(&body.start);
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Buffers)) {
        if self.is_closed() {
            return;
        }
        let mut buffers = self.buffers.lock();
        let is_first = buffers.last.is_empty();
        change(&mut buffers);
        drop(buffers);
        if is_first {
            self.added.notify_one();
        }
    }

    /// Discards these frames and all later ones.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        *self.buffers.lock() = Buffers::default();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Writes the frames as they are added, until that fails.
    pub(super) async fn write_to(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut taken = Buffers::default();
        loop {
            self.added.notified().await;
            // Other tasks that are ready may have frames, too.
            tokio::task::yield_now().await;
            std::mem::swap(&mut taken, &mut *self.buffers.lock());
            for Body { start, rest } in taken.earlier.drain(..) {
                writer.write_all(&start).await?;
                let Some((mut missing_bytes, pieces)) = rest else { continue };
                for piece in pieces {
                    missing_bytes -= piece.len();
                    writer.write_all(&piece).await?;
                }
                assert!(missing_bytes == 0, "a body has the size that its head announces");
            }
            writer.write_all(&taken.last).await?;
            writer.flush().await?;
            taken.last.clear();
            taken.last.shrink_to(4 * BUFFER_BYTES);
        }
    }
}

/// The body of an answer.
pub(super) enum Received {
    /// A large one has the promise of memory for its copy.
    InMemory(Vec<u8>, Option<budget::Promise>),
    Parked(ParkedAnswer),
    /// Neither the memory nor the disk had room for it.
    Dropped,
}

pub(super) struct FrameReader<R>(BufReader<R>);

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(reader: R) -> Self {
        FrameReader(BufReader::with_capacity(BUFFER_BYTES, reader))
    }

    /// Waits for a frame. Calls `each` with its ID, kind and body, and with those of the frames that have arrived with it.
    pub(super) async fn read(&mut self, mut each: impl FnMut(u64, u8, Vec<u8>)) -> io::Result<()> {
        let (bytes, id, kind) = self.read_head().await?;
        each(id, kind, self.read_body(bytes).await?);
        self.take_buffered(each);
        Ok(())
    }

    /// As [`FrameReader::read`], for answers. One for which the process has no memory is parked in `dir`.
    pub(super) async fn read_answers(&mut self, dir: &Path, mut each: impl FnMut(u64, Received)) -> io::Result<()> {
        let (bytes, id, _) = self.read_head().await?;
        if bytes <= budget::UNMEASURED_BYTES_MAX as u64 {
            each(id, Received::InMemory(self.read_body(bytes).await?, None));
        } else {
            each(id, Box::pin(self.read_large_answer(bytes, dir)).await?);
        }
        self.take_buffered(|id, _, body| each(id, Received::InMemory(body, None)));
        Ok(())
    }

    async fn read_head(&mut self) -> io::Result<(u64, u64, u8)> {
        let mut head = [0; HEAD_BYTES];
        self.0.read_exact(&mut head).await?;
        Ok(read_head(&head).expect("the head is complete"))
    }

    async fn read_body(&mut self, bytes: u64) -> io::Result<Vec<u8>> {
        let mut body = vec![0; bytes.min(BUFFER_BYTES as u64) as usize];
        self.0.read_exact(&mut body).await?;
        let rest = bytes - body.len() as u64;
        if 0 < rest && ((&mut self.0).take(rest).read_to_end(&mut body).await? as u64) < rest {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(body)
    }

    fn take_buffered(&mut self, mut each: impl FnMut(u64, u8, Vec<u8>)) {
        while let Ok((bytes, id, kind)) = read_head(self.0.buffer())
            && let Some(body) = self.0.buffer()[HEAD_BYTES..].get(..bytes as usize)
        {
            each(id, kind, body.to_vec());
            self.0.consume(HEAD_BYTES + bytes as usize);
        }
    }

    async fn read_large_answer(&mut self, bytes: u64, dir: &Path) -> io::Result<Received> {
        let mut source = (&mut self.0).take(bytes);
        let received = if let Some((mut body, promise)) = parked::allocate(bytes as usize) {
            while 0 < source.limit() && 0 < source.read_buf(&mut body).await? {}
            let promise = parked::promise_copy(&body, promise);
            Received::InMemory(body, Some(promise))
        } else {
            ParkedAnswer::store(&mut source, dir).await?.map_or(Received::Dropped, Received::Parked)
        };
        if 0 < source.limit() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(received) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn small_and_large_frames_arrive_in_order_however_they_are_cut() {
        let sizes = [0, 5, BUFFER_BYTES + 1, 3 * BUFFER_BYTES, 1, BUFFER_BYTES, 0];
        let sent: Vec<(u64, Vec<u8>)> = (0..).zip(sizes).map(|(id, bytes)| (id, vec![id as u8; bytes])).collect();
        for pipe_bytes in [13, 1 << 20] {
            let (writer, reader) = tokio::io::duplex(pipe_bytes);
            let outgoing = Outgoing::default();
            for (id, body) in &sent {
                if id % 2 == 0 {
                    outgoing.add(*id, Kind::Call, body.len(), |out| out.extend_from_slice(body));
                } else {
                    let pieces: Vec<_> = body[1..].chunks(1000).map(<[u8]>::to_vec).collect();
                    let body = Body::in_pieces(body[..1].to_vec(), body.len() - 1, pieces.into_iter());
                    outgoing.add_owned(*id, Kind::Call, body);
                }
            }
            let mut reader = FrameReader::new(reader);
            let mut received = Vec::new();
            let receive = async {
                while received.len() < sent.len() {
                    reader.read(|id, _, body| received.push((id, body))).await.unwrap();
                }
            };
            tokio::select! {
                () = receive => {}
                ended = outgoing.write_to(writer) => panic!("{ended:?}"),
            }
            assert!(received == sent);
        }
    }

    #[tokio::test]
    async fn an_answer_does_not_get_the_memory_for_the_copy_of_another() {
        const BYTES: usize = 8 * budget::UNMEASURED_BYTES_MAX;
        budget::on_large_allocation(|bytes, _| bytes < 3 * BYTES);
        let dir = tempfile::tempdir().unwrap();
        let body = vec![7; BYTES];
        let receive = async || {
            let mut reader = FrameReader::new(&body[..]);
            reader.read_large_answer(BYTES as u64, dir.path()).await.unwrap()
        };
        let first = receive().await;
        assert!(matches!(&first, Received::InMemory(read, _) if *read == body));
        let Received::Parked(second) = receive().await else { panic!("the first answer is not copied yet") };
        drop(first);
        let second = second.load().await.unwrap();
        assert!(second.0 == body);
        assert!(budget::Promise::ask(2 * BYTES).is_none(), "the second answer is not copied yet");
        assert!(budget::Promise::ask(BYTES).is_some(), "a body that is in memory is no longer promised");
    }
}
