//! Passes invalidations to a client of another node, which CLIENT TRACKING REDIRECT has named.
//!
//! ```text
//! request   client is_all:u8 key*        without keys and `is_all`, it only asks for the client
//! answer    1 if that client is connected
//! ```
//! Invariant: if a request is lost, the next one invalidates all keys.

use crate::shards::ShardManager;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use clients::ClientRegistry;
use engine::messages::channels::{Delivery, Receiver};
use journal::Position;
use net::rpc::Kind;
use parking_lot::Mutex;
use service::Server;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// With more bytes of keys waiting, all keys are invalidated instead.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// How often the client is asked for while there are no invalidations, and the pause after a failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Waiting {
    keys: Vec<u8>,
    is_all: bool,
}

#[derive(Default)]
struct RemoteClient {
    waiting: Mutex<Waiting>,
    added: Notify,
    is_gone: AtomicBool,
}

impl Receiver for RemoteClient {
    /// It subscribes on its own node.
    fn receive(&self, _: &Delivery<'_>) {}

    /// An invalidation may precede the commit, because a read waits for that.
    fn invalidate(&self, keys: Option<&[&[u8]]>, _: bool, _: Position) {
        let waiting = &mut *self.waiting.lock();
        match keys.filter(|_| waiting.keys.len() < WAITING_BYTES_MAX) {
            Some(keys) => keys.iter().for_each(|key| put_bytes(&mut waiting.keys, key)),
            None => *waiting = Waiting { keys: Vec::new(), is_all: true },
        }
        self.added.notify_one();
    }

    /// It tracks keys on its own node.
    fn redirection_broke(&self, _: u64) {}

    fn is_closing(&self) -> bool {
        self.is_gone.load(Ordering::Relaxed)
    }
}

/// See [`Router::remote_receiver`](service::hooks::Router::remote_receiver).
pub(in crate::shards) async fn open(server: Arc<Server>, client: u64) -> Option<Arc<dyn Receiver>> {
    server.node.cluster.as_ref()?.members().get(ClientRegistry::member_of(client))?;
    send(&server, client, &Waiting::default()).await.filter(|is_connected| *is_connected)?;
    let remote = Arc::<RemoteClient>::default();
    net::tasks::spawn(keep_sending(server, client, Arc::downgrade(&remote)));
    Some(remote)
}

async fn keep_sending(server: Arc<Server>, client: u64, remote: Weak<RemoteClient>) {
    while let Some(remote) = remote.upgrade() {
        let _ = timeout(CHECK_INTERVAL, remote.added.notified()).await; // Either ends the pause.
        let waiting = std::mem::take(&mut *remote.waiting.lock());
        match send(&server, client, &waiting).await {
            Some(true) => {}
            Some(false) => return remote.is_gone.store(true, Ordering::Relaxed),
            None => {
                remote.invalidate(None, true, Position::ZERO);
                sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Returns whether the client is connected; `None` if its node does not answer.
async fn send(server: &Server, client: u64, waiting: &Waiting) -> Option<bool> {
    let mut request = Vec::new();
    put_varint(&mut request, client);
    request.push(waiting.is_all.into());
    request.extend_from_slice(&waiting.keys);
    let asked = ShardManager::of(server).ask(ClientRegistry::member_of(client).0, Kind::Invalidations, request);
    Some(timeout(ANSWER_TIME_MAX, asked).await.ok()?.ok()? == [1])
}

/// Answers the request of another node.
pub(crate) fn answer(server: &Server, request: &[u8]) -> Result<Vec<u8>, Truncated> {
    let mut reader = Reader::new(request);
    let Some(receiver) = server.clients.receiver(reader.varint()?) else { return Ok(vec![0]) };
    if reader.u8()? == 1 {
        receiver.invalidate(None, true, Position::ZERO);
    }
    while !reader.is_empty() {
        receiver.invalidate(Some(&[reader.bytes()?]), true, Position::ZERO);
    }
    Ok(vec![1])
}
