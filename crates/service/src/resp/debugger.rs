//! Debugging a script: passes bytes between the client and the thread on which the script runs.
//!
//! ```text
//! client ──► connection's task ──► thread: Lua pauses or runs a line ──► lines of text ──► task ──► gate ──► client
//! ```
//!
//! A script that waits for a person must not block a thread of the runtime, so it gets a thread of its own. The
//! connection's task keeps reading and writing the socket. The script holds no lock while it waits
//! (`engine/src/scripts/debug.rs`).
//!
//! Deliberately not here: the debugger's commands, and how the script's commands run.
//!
//!
//! Invariants:
//! - If the client disconnects, its channels close and the script runs on without it.
//! - The client's bytes are read at any time, so a disconnect is noticed.
//! - In SYNC mode other clients are held back exactly as long as the script's thread lives.
//! - Lines pass the gate as replies do.

use super::output::flush;
use crate::Server;
use crate::executor::{Executor, NestedObserver};
use crate::socket::{End, Socket};
use clients::Client;
use engine::run::Engine;
use engine::table;
use engine::{DebugLine, DebugMode, Debugging, Session};
use journal::Position;
use net::stream::READ_BYTES;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, ready};
use tokio::sync::mpsc;

/// Bytes from the client that may wait for the script. A client that sends more is not waiting for answers, and is
/// disconnected.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Memory counted for each waiting read beside its bytes.
const READ_OVERHEAD_BYTES: usize = 64;
/// Stack of a script's thread. Lua nests C functions 200 deep, with buffers of several KiB each, and once more for code
/// that the client runs while the script pauses.
const STACK_BYTES: usize = 16 << 20;
/// Answers that may wait for the client.
const REPLIES_COUNT_MAX: usize = 4;

/// Output of the script's thread for the client.
struct ScriptOutput {
    bytes: Vec<u8>,
    revealed: Position,
}

/// The thread's end of the channels.
struct ScriptChannel {
    to_client: mpsc::Sender<ScriptOutput>,
    from_client: mpsc::UnboundedReceiver<Vec<u8>>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl DebugLine for ScriptChannel {
    fn send(&mut self, bytes: &[u8], revealed: Position) {
        // A disconnect is noticed when the script next waits for the client.
        drop(self.to_client.blocking_send(ScriptOutput { bytes: bytes.to_vec(), revealed }));
    }

    fn receive(&mut self) -> Option<Vec<u8>> {
        let bytes = self.from_client.blocking_recv()?;
        self.waiting_bytes.fetch_sub(bytes.len() + READ_OVERHEAD_BYTES, Ordering::Relaxed);
        Some(bytes)
    }

    fn is_gone(&self) -> bool {
        self.to_client.is_closed()
    }
}

/// Holds other clients back until it is dropped.
struct ExclusiveGuard(Arc<Server>);

impl ExclusiveGuard {
    fn of(server: &Arc<Server>) -> ExclusiveGuard {
        server.clients.set_debug_pause(true);
        ExclusiveGuard(Arc::clone(server))
    }
}

impl Drop for ExclusiveGuard {
    fn drop(&mut self) {
        self.0.clients.set_debug_pause(false);
    }
}

/// Runs a debugging session to its end on this thread.
fn run(
    server: &Server,
    client: &Client,
    mut session: Session,
    debugging: &Debugging,
    line: ScriptChannel,
    alone: Option<ExclusiveGuard>,
) {
    tracing::info!(client = client.id(), mode = ?debugging.mode, "script debugging session started");
    let to_client = line.to_client.clone();
    let observer = NestedObserver::new(server, client);
    let (keyspace, journal) = (&server.node.keyspace, &server.node.journal);
    let engine = Engine { table: table(), keyspace, journal, host: server.host(), observer: &observer };
    let mut debugged = debugging.run(engine, &mut session, &|| server.node.moment(), Box::new(line));
    drop(alone);
    server.node.discard(std::mem::take(&mut debugged.scratch.garbage));
    server.node.serve_blocked(std::mem::take(&mut debugged.scratch.ready));
    tracing::info!(client = client.id(), "script debugging session ended");
    drop(to_client.blocking_send(ScriptOutput { bytes: debugged.reply, revealed: debugged.revealed }));
}

/// Runs a script under the debugger, with this connection's client in control. Afterwards the connection ends.
pub(super) async fn debug(
    executor: &mut Executor,
    socket: &mut Socket,
    debugging: &Debugging,
) -> Result<Option<End>, End> {
    let Some(counted) = executor.server.host().scripts().begin_debugging() else {
        executor.reply_error("ERR too many scripts are debugged");
        return Ok(None);
    };
    let (to_client, mut told) = mpsc::channel(REPLIES_COUNT_MAX);
    let (to_script, from_client) = mpsc::unbounded_channel();
    let waiting_bytes = Arc::new(AtomicUsize::new(0));
    let line = ScriptChannel { to_client, from_client, waiting_bytes: Arc::clone(&waiting_bytes) };
    let (server, client) = (Arc::clone(&executor.server), Arc::clone(&executor.client));
    let (session, debugging) = (executor.session.clone(), debugging.clone());
    let alone = (debugging.mode == DebugMode::Sync).then(|| ExclusiveGuard::of(&server));
    let thread = std::thread::Builder::new().name("debugged".to_owned()).stack_size(STACK_BYTES).spawn(move || {
        run(&server, &client, session, &debugging, line, alone);
        // The process waits for this thread to finish, so the server's state must be dropped first.
        drop((server, client));
        drop(counted);
    });
    if let Err(error) = thread {
        tracing::error!(%error, "cannot start a thread for the script debugger");
        executor.reply_error("ERR there is no thread for a debugged script");
        return Ok(None);
    }
    let client = Arc::clone(&executor.client);
    let _debugging = client.debugging();
    while let Some(ScriptOutput { bytes, revealed }) = relay(socket, &to_script, &waiting_bytes, &mut told).await? {
        let mut token = executor.commit_token();
        token.revealed = revealed;
        executor.depend_on(token);
        executor.out.extend_from_slice(&bytes);
        flush(executor, socket).await?;
    }
    executor.client.close();
    Ok(Some(End::Closed))
}

/// Passes the client's bytes to the script until there is output for the client. Returns `None` when the script has
/// finished.
async fn relay(
    socket: &mut Socket,
    to_script: &mpsc::UnboundedSender<Vec<u8>>,
    waiting_bytes: &AtomicUsize,
    told: &mut mpsc::Receiver<ScriptOutput>,
) -> Result<Option<ScriptOutput>, End> {
    poll_fn(|ctx| {
        if socket.client.is_killed(ctx) {
            return Poll::Ready(Err(End::Killed));
        }
        loop {
            if let Poll::Ready(told) = told.poll_recv(ctx) {
                return Poll::Ready(Ok(told));
            }
            let mut bytes = Vec::with_capacity(READ_BYTES);
            let count = ready!(socket.poll_receive(ctx, &mut bytes))?;
            if count == 0 {
                return Poll::Ready(Err(End::Closed));
            }
            bytes.shrink_to_fit();
            let more = count + READ_OVERHEAD_BYTES;
            if WAITING_BYTES_MAX < waiting_bytes.fetch_add(more, Ordering::Relaxed) + more {
                return Poll::Ready(Err(End::OverLimit));
            }
            // If the script has finished, `told` says so.
            drop(to_script.send(bytes));
        }
    })
    .await
}
