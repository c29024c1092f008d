//! Resolves the `$` of a blocking XREAD once, before its first call.
//!
//! The call is repeated after a failover, a move or a split. If the shard resolved `$` each time, the client would miss the
//! entries that were added in between.

use super::Dispatcher;
use super::calls::{Attempt, attempt_of};
use super::replies::decode;
use crate::socket::End;
use engine::Flags;
use engine::route::Dispatch;
use engine::run::Resolved;
use routing::call::Call;
use wire::args::Args;
use wire::value::Value;

/// The arguments `$` of a command. Empty for all commands but a blocking XREAD.
#[derive(Default)]
pub(super) struct LastIds {
    /// The positions of each key and of its `$`, until the ID is known.
    open: Vec<(usize, usize)>,
    /// The position of each `$` with its ID, ascending.
    known: Vec<(usize, Vec<u8>)>,
}

impl LastIds {
    pub(super) fn of(resolved: &Resolved, args: &Args<'_>) -> LastIds {
        if resolved.spec.route.dispatch != Dispatch::StreamRead {
            return LastIds::default();
        }
        let mut keys = Vec::new();
        resolved.spec.keys.each(args, |position| keys.push(position));
        let blocks = args.iter().take(keys.first().copied().unwrap_or(0)).any(|arg| arg.eq_ignore_ascii_case(b"BLOCK"));
        let pairs = keys.iter().map(|key| (*key, key + keys.len()));
        let open = pairs.filter(|(_, id)| blocks && args.nth(*id) == Some(b"$")).collect();
        LastIds { open, known: Vec::new() }
    }

    /// Whether [`LastIds::replace`] changes nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// The arguments, with the known IDs in place of `$`.
    pub(super) fn replace<'a>(&'a self, args: &'a Args<'_>) -> impl ExactSizeIterator<Item = &'a [u8]> {
        (0..args.count()).map(|position| match self.known.binary_search_by_key(&position, |(at, _)| *at) {
            Ok(index) => &self.known[index].1[..],
            Err(_) => args.at(position),
        })
    }
}

/// The last ID in a reply of XINFO STREAM. `None` for a key of another type, which XREAD itself refuses.
fn last_id(info: &Value) -> Option<Vec<u8>> {
    match info {
        Value::Error(text) if text.starts_with(b"ERR no such key") => Some(b"0-0".to_vec()),
        _ => info.field("last-generated-id").map(Value::to_bytes),
    }
}

impl Dispatcher<'_> {
    /// Asks for the IDs that are not known yet. The inner error is a shard that has refused.
    pub(super) async fn resolve_last_ids(
        &mut self,
        ids: &mut LastIds,
        args: &Args<'_>,
    ) -> Result<Result<(), u32>, End> {
        if ids.open.is_empty() {
            return Ok(Ok(()));
        }
        let map = self.executor.server.shards().map();
        let ask = |(key, _): &(usize, usize)| {
            let shard = map.locate(self.executor.session.db, base::slot::slot_of(args.at(*key)));
            // As the server itself, because the client's user may lack the permission for XINFO.
            let mut call =
                Call { user: Vec::new(), is_resp3: true, is_listed: false, ..self.new_call(shard, Flags::READONLY) };
            Call::put_command(&mut call.commands, "xinfo", [b"STREAM", args.at(*key)].into_iter());
            call
        };
        let (calls, mut known): (Vec<Call>, _) = (ids.open.iter().map(ask).collect(), Vec::new());
        for ((called, call), (_, position)) in self.call_each(&calls).await?.into_iter().zip(&calls).zip(&ids.open) {
            let Attempt::Replied(reply) = attempt_of(called, Flags::READONLY)? else { return Ok(Err(call.shard)) };
            known.extend(last_id(&decode(&reply)?).map(|id| (*position, id)));
        }
        *ids = LastIds { open: Vec::new(), known };
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing::fixtures::{Command, bulk, error, line_of};

    fn open_of(line: &str) -> Vec<(usize, usize)> {
        let command = Command::new(line);
        LastIds::of(&command.resolved(), &command.args()).open
    }

    #[test]
    fn only_the_dollar_ids_of_a_blocking_xread_are_resolved() {
        assert_eq!(open_of("XREAD block 0 STREAMS $ b c 5-1 $ $"), [(5, 8), (6, 9)]);
        assert_eq!(open_of("XREAD STREAMS BLOCK $"), []);
        assert_eq!(open_of("XREADGROUP GROUP g c BLOCK 0 STREAMS a $"), []);
    }

    #[test]
    fn known_ids_replace_their_dollars() {
        let command = Command::new("XREAD BLOCK 0 STREAMS a b $ $");
        let ids = LastIds { open: Vec::new(), known: vec![(7, b"9-3".to_vec())] };
        assert_eq!(line_of(ids.replace(&command.args())), "XREAD BLOCK 0 STREAMS a b $ 9-3");
    }

    #[test]
    fn a_missing_stream_is_read_from_its_beginning() {
        assert_eq!(last_id(&Value::Map(vec![(bulk("last-generated-id"), bulk("9-3"))])), Some(b"9-3".to_vec()));
        assert_eq!(last_id(&error("ERR no such key")), Some(b"0-0".to_vec()));
        assert_eq!(last_id(&error("WRONGTYPE")), None);
    }
}
