//! Carries out PSYNC: sends what the link yields, and passes on the replica's acknowledgements.
//!
//! Deliberately not here: what is sent, and when it may leave (`ops::psync`).

use super::{Executor, Transport};
use crate::hooks::{LinkEnd, ReplicaLink};
use crate::socket::End;
use base::number::parse_u64;
use config::redact::UserData;
use engine::role::ReplicaRequest;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A refusal is delayed, because a replica connects again at once.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// No line of an acknowledgement is longer.
const LINE_BYTES_MAX: usize = 64;

/// Finds the offsets of `REPLCONF ACK offset`. A replica sends nothing else that matters.
#[derive(Default)]
struct Acknowledgements {
    input: Vec<u8>,
    follows_ack: bool,
}

impl Acknowledgements {
    /// Consumes the complete lines, and returns the last offset in them.
    fn take(&mut self) -> Option<u64> {
        let (mut offset, mut done) = (None, 0);
        for line in self.input.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
            done += line.len();
            if !line.starts_with(b"$") {
                let word = line.trim_ascii();
                let follows_ack = std::mem::replace(&mut self.follows_ack, word.eq_ignore_ascii_case(b"ack"));
                offset = parse_u64(word).filter(|_| follows_ack).or(offset);
            }
        }
        self.input.drain(..done.max(self.input.len().saturating_sub(LINE_BYTES_MAX)));
        offset
    }
}

impl Executor {
    /// Returns `Some` if the link has begun, because the connection then ends with it.
    pub(super) async fn serve_replica(
        &mut self,
        request: &ReplicaRequest,
        transport: &mut dyn Transport,
    ) -> Result<Option<End>, End> {
        if self.is_resident() && self.server.must_forward() {
            return Err(End::NotLeader);
        }
        if self.server.process.role.is_loading() {
            self.reply_error(&format!("LOADING {}", crate::role::NOT_LOADED));
            return Ok(None);
        }
        let client = Arc::clone(&self.client);
        let _waiting = client.transferring();
        let host = client.address().parse::<SocketAddr>().map(|address| address.ip().to_canonical().to_string());
        let address = format!("ip={},port={}", host.unwrap_or_default(), self.session.replica.unwrap_or_default().port);
        let (why, has_begun) = match self.server.operations().link_replica(
            self.server.shared_main(),
            request,
            (client.id(), address.clone()),
        ) {
            Ok(mut link) => (self.run_link(&mut *link, transport).await?, link.has_begun()),
            Err(why) => (why, false),
        };
        if has_begun {
            tracing::warn!(replica = address, "a Redis replica is disconnected: {}", UserData(&why));
            self.out.clear();
            return Ok(Some(End::Closed));
        }
        self.unless_killed(transport, tokio::time::sleep(REFUSAL_DELAY)).await?;
        // After any other error, Redis tries SYNC.
        self.reply_error(&format!("NOMASTERLINK {why}"));
        Ok(None)
    }

    async fn run_link(&mut self, link: &mut dyn ReplicaLink, transport: &mut dyn Transport) -> Result<LinkEnd, End> {
        let (mut acknowledgements, mut bytes, mut cut_off) = (Acknowledgements::default(), Vec::new(), link.cut_off());
        loop {
            let step = async {
                if let Err(why) = self.unless_killed(transport, link.next(&mut bytes)).await? {
                    return Ok(Some(why));
                }
                self.out.append(&mut bytes);
                transport.flush(self).await?;
                transport.take_input(&mut acknowledgements.input).await.map(|()| None)
            };
            let ended = tokio::select! {
                biased;
                why = &mut cut_off => Some(why),
                ended = step => ended?,
            };
            if let Some(why) = ended {
                return Ok(why);
            }
            acknowledgements.take().into_iter().for_each(|offset| link.acknowledge(offset));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_offset_is_found_wherever_the_input_is_cut() {
        let input = b"\n*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n7\r\n*5\r\n$8\r\nreplconf\r\n$3\r\nack\r\n$2\r\n42\r\n$4\r\nFACK\r\n$1\r\n0\r\n";
        for cut in 0..input.len() {
            let (mut acknowledgements, mut last) = (Acknowledgements::default(), None);
            for part in [&input[..cut], &input[cut..]] {
                acknowledgements.input.extend_from_slice(part);
                last = acknowledgements.take().or(last);
            }
            assert_eq!((last, acknowledgements.input.len()), (Some(42), 0));
        }
    }
}
