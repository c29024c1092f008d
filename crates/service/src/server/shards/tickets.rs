//! The calls with tickets that a leader is running or resolving. `receipts.rs` has what it does with them.

use engine::receipts::{CallId, Fence};
use parking_lot::Mutex;
use routing::call::Answer;
use routing::ticket::Ticket;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The calls with tickets in one replica.
#[derive(Default)]
pub(crate) struct Tickets {
    pub(super) running: Mutex<Running>,
    /// The calls that wait for the next reading of the log.
    pub(super) unread: Mutex<Vec<(Ticket, oneshot::Sender<Answer>)>>,
    /// Held while the log is read. A failover loses many answers at once, and they share a reading.
    pub(super) reading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct Running {
    /// See [`Horizon::fence`](routing::ticket::Horizon::fence).
    pub(super) fence: u64,
    pub(super) calls: BTreeMap<CallId, Arc<Fence>>,
}

/// Keeps a call among the running ones.
pub struct Admission<'s> {
    pub(super) tickets: &'s Tickets,
    pub(super) call: CallId,
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.tickets.running.lock().calls.remove(&self.call);
    }
}
