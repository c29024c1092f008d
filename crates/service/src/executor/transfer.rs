//! The commands that send data to other programs: MIGRATE and SYNC.
//!
//! Deliberately not here: the work itself (`migrate`, `ops::snapshot`).

use super::migrate;
use super::{Executor, Transport};
use crate::socket::End;
use config::redact::UserData;
use engine::migration::Migration;
use std::io::Read;
use std::sync::Arc;
use wire::reply::Reply;

/// Bytes of a snapshot that are in memory at a time.
const CHUNK_BYTES: u64 = 256 << 10;

impl Executor {
    /// Carries out MIGRATE. It runs to its end even if the client disconnects.
    pub(super) async fn migrate(&mut self, request: Migration, transport: &mut dyn Transport) -> Result<(), End> {
        let client = Arc::clone(&self.client);
        let _waiting = client.transferring();
        let task = net::tasks::spawn(migrate::run(Arc::clone(&self.server), self.session.db, request));
        let (result, written) = self.unless_killed(transport, task).await?.map_err(|_| End::Killed)?;
        self.session.written = self.session.written.max(written);
        self.session.revealed = self.session.revealed.max(written);
        self.request.redo.abandon();
        client.wait_in_command(env::monotonic_ns());
        match result {
            Ok(status) => Reply::new(&mut self.out, self.session.protocol).simple(status),
            Err(error) => self.reply_error(&error.to_string()),
        }
        Ok(())
    }

    /// Carries out SYNC. Returns `Some` after the file was sent, because the connection then ends.
    pub(super) async fn send_snapshot(&mut self, transport: &mut dyn Transport) -> Result<Option<End>, End> {
        if self.is_resident() && self.server.must_forward() {
            return Err(End::NotLeader);
        }
        if self.server.process.role.is_loading() {
            self.reply_error(&format!("LOADING {}", crate::role::NOT_LOADED));
            return Ok(None);
        }
        let client = Arc::clone(&self.client);
        let _waiting = client.transferring();
        let (_snapshot, mut file) = match self
            .unless_killed(transport, self.server.operations().write_rdb_file(self.server.shared_main()))
            .await?
        {
            Ok(written) => written,
            Err(error) => {
                tracing::error!(error = %UserData(&error), "cannot write an RDB file for SYNC");
                self.reply_error(&format!("ERR cannot write the snapshot: {error}"));
                return Ok(None);
            }
        };
        // The copy may end with writes that were not committed yet.
        self.depend_on_all_writes();
        self.out.extend_from_slice(format!("${}\r\n", file.metadata()?.len()).as_bytes());
        while !self.out.is_empty() {
            transport.flush(self).await?;
            let read = move || {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
                (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map(|_| (chunk, file))
            };
            (self.out, file) = net::tasks::spawn_blocking(read).await.map_err(|_| End::Killed)??;
        }
        Ok(Some(End::Closed))
    }
}
