//! Keeps a large answer in a file without a name, until the process has memory for it.
//!
//! A call says how large an answer its node can hold, but several calls count on the same memory. Their writes have happened when
//! the answers arrive, so an answer must not be dropped. Nor can it stay in the socket, because the answers of other clients follow it.

use budget::Promise;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// An answer is in its frame, and in the reply to its client.
const COPY_COUNT: usize = 2;
const PIECE_BYTES: usize = 1 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than a client may leave the reply to a write unread while the connections exceed their memory.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// An empty buffer for an answer of this size, if the process has memory for it and its copy.
///
/// It does not wait for other promises. Their owners may need the answers that follow this one on the connection.
pub(super) fn allocate(bytes: usize) -> Option<(Vec<u8>, Promise)> {
    let promise = Promise::ask_now(bytes.saturating_mul(COPY_COUNT))?;
    let mut body = Vec::new();
    body.try_reserve_exact(bytes).ok().map(|()| (body, promise))
}

/// Reduces the promise of [`allocate`] to the copy, once `body` is filled. A measurement shows the body from then on.
pub(super) fn promise_copy(body: &[u8], _replaced: Promise) -> Promise {
    Promise::keep(body.len())
}

/// The body of an answer, on disk.
pub struct ParkedAnswer {
    file: Arc<File>,
    bytes: usize,
}

impl ParkedAnswer {
    /// Copies all of `source` to a file in `dir`. Returns `None` if the disk refuses that; `source` is read to its end nevertheless.
    ///
    /// # Errors
    /// `source` has failed.
    pub async fn store(mut source: impl AsyncRead + Unpin, dir: &Path) -> io::Result<Option<ParkedAnswer>> {
        let dir = dir.to_owned();
        let mut file = spawn_blocking(move || tempfile::tempfile_in(dir)).await?;
        let mut bytes = 0;
        loop {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            if (&mut source).take(PIECE_BYTES as u64).read_to_end(&mut piece).await? == 0 {
                break;
            }
            bytes += piece.len();
            file = spawn_blocking(move || file.and_then(|mut file| file.write_all(&piece).map(|()| file))).await?;
        }
        let file =
            file.inspect_err(|error| tracing::warn!(bytes, %error, "no memory or disk for another node's reply"));
        Ok(file.ok().map(|file| ParkedAnswer { file: Arc::new(file), bytes }))
    }

    /// Waits for memory, and reads the body. The promise is for its copy. Returns `None` if the disk fails, or if the wait is too long.
    pub async fn load(self) -> Option<(Vec<u8>, Promise)> {
        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            let (file, bytes) = (Arc::clone(&self.file), self.bytes);
            if let Some(read) = spawn_blocking(move || read_if_room(&file, bytes)).await.ok()? {
                return read.ok();
            }
            sleep(RETRY_INTERVAL).await;
        }
        None
    }
}

fn read_if_room(mut file: &File, bytes: usize) -> Option<io::Result<(Vec<u8>, Promise)>> {
    let (mut body, promise) = allocate(bytes)?;
    body.resize(bytes, 0);
    let read = file.rewind().and_then(|()| file.read_exact(&mut body));
    let promise = promise_copy(&body, promise);
    Some(read.map(|()| (body, promise)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_source_is_read_to_its_end_whether_or_not_the_disk_takes_it() {
        let dir = tempfile::tempdir().unwrap();
        let body: Vec<u8> = (0..=250).cycle().take(2 * PIECE_BYTES + 7).collect();
        let parked = ParkedAnswer::store(&body[..], dir.path()).await.unwrap().unwrap();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0, "a crash leaves no file behind");
        assert!(parked.load().await.unwrap().0 == body);

        let mut source = &body[..];
        assert!(ParkedAnswer::store(&mut source, &dir.path().join("missing")).await.unwrap().is_none());
        assert!(source.is_empty());
    }
}
