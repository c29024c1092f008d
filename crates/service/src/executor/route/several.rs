//! Commands for several shards: divides their keys, sends them to each shard, or follows a cursor. Each shard is atomic by itself.
//!
//! Invariant: a command for a whole shard names the share that it expects. So if a shard splits meanwhile, every key is still
//! covered exactly once.

use super::calls::{Attempt, Retries, attempt_of};
use crate::cluster::shards::Call;
use crate::executor::{Executor, Transport};
use crate::socket::End;
use base::number::parse_u64;
use base::slot::{SLOT_COUNT, slot_of};
use base::{DbId, PartitionId};
use commands::Flags;
use commands::engine::run::Resolved;
use commands::server::memory::PREFIXES_SHOWN;
use keyspace::Share;
use keyspace::table::CURSOR_BITS;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use wire::args::Args;
use wire::reply::Reply;
use wire::value::{Decoded, Value};

/// How long a command that needs only some shards waits for the others.
const OPTIONAL_WAIT_MAX: Duration = Duration::from_millis(300);

/// How the replies of several shards become one. Except with `Any`, the first error is the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Merge {
    /// They are all the same.
    Same,
    /// As `Same`, but shards without a leader are left out. They lose their scripts with a new leader anyway.
    Reachable,
    /// Any that is no error, of the shards with a leader.
    Any,
    /// A random one that is not null.
    Random,
    Sum,
    /// The smallest number, or the smallest in each position of an array.
    Least,
    /// All elements.
    Joined,
    /// The sums of MEMORY PREFIXES.
    Prefixes,
    /// The totals and the tables of HUSTDB TABLES.
    Tables,
}

impl Merge {
    /// The merge of a command on a whole database.
    pub(super) fn of(name: &str, subcommand: &str) -> Option<Merge> {
        match (name, subcommand) {
            ("dbsize", _) => Some(Merge::Sum),
            ("flushdb", _) => Some(Merge::Same),
            ("hustdb", "tables") => Some(Merge::Tables),
            ("keys", _) => Some(Merge::Joined),
            ("randomkey", _) => Some(Merge::Random),
            ("memory", "prefixes") => Some(Merge::Prefixes),
            _ => None,
        }
    }

    fn apply(self, mut values: Vec<Value>, random: u64) -> Value {
        let is_error = |value: &Value| matches!(value, Value::Error(_) | Value::BulkError(_));
        let chosen = match self {
            // SCRIPT KILL says NOTBUSY on all shards but one.
            Merge::Any => {
                let is_idle = |value: &Value| matches!(value, Value::Error(text) if text.starts_with(b"NOTBUSY"));
                (0..values.len()).min_by_key(|index| (is_error(&values[*index]), is_idle(&values[*index])))
            }
            _ => values.iter().position(is_error),
        };
        match (chosen, self) {
            (Some(index), _) => values.swap_remove(index),
            (None, Merge::Sum) => Value::Integer(values.iter().map(Value::integer).sum()),
            (None, Merge::Joined) => Value::Array(values.into_iter().flat_map(into_elements).collect()),
            (None, Merge::Prefixes) => sum_prefixes(values),
            (None, Merge::Tables) => super::hustdb::add_tables(values),
            (None, Merge::Least) => values.into_iter().reduce(least).unwrap_or(Value::Null),
            (None, _) => {
                values.retain(|value| *value != Value::Null);
                let index = (random as usize).checked_rem(values.len());
                index.map_or(Value::Null, |index| values.swap_remove(index))
            }
        }
    }
}

pub(super) fn into_elements(value: Value) -> Vec<Value> {
    if let Value::Array(elements) = value { elements } else { Vec::new() }
}

/// Adds up rows of a prefix, a key count and bytes. The largest come first.
fn sum_prefixes(values: Vec<Value>) -> Value {
    let mut sums = BTreeMap::<Vec<u8>, (i64, i64)>::new();
    for row in values.into_iter().flat_map(into_elements) {
        if let [Value::Bulk(prefix), key_count, bytes] = row.elements() {
            let sum = sums.entry(prefix.clone()).or_default();
            *sum = (sum.0 + key_count.integer(), sum.1 + bytes.integer());
        }
    }
    let mut rows = sums.into_iter().collect::<Vec<_>>();
    rows.sort_by_key(|(_, (_, bytes))| Reverse(*bytes));
    let row = |(prefix, (key_count, bytes))| {
        Value::Array(vec![Value::Bulk(prefix), Value::Integer(key_count), Value::Integer(bytes)])
    };
    Value::Array(rows.into_iter().map(row).collect())
}

/// The COUNT of MEMORY PREFIXES.
fn shown_prefix_count(args: &Args<'_>) -> usize {
    let at = (2..args.count()).step_by(2).rfind(|at| args.at(*at).eq_ignore_ascii_case(b"COUNT"));
    at.and_then(|at| parse_u64(args.nth(at + 1)?)).map_or(PREFIXES_SHOWN, |count| count as usize)
}

fn least(one: Value, other: Value) -> Value {
    match (one, other) {
        (Value::Array(one), Value::Array(other)) => {
            Value::Array(one.into_iter().zip(other).map(|(a, b)| least(a, b)).collect())
        }
        (one, other) => Value::Integer(one.integer().min(other.integer())),
    }
}

/// Decodes a reply of another node.
pub(super) fn decode(reply: &[u8]) -> Result<Value, End> {
    match Value::decode(reply) {
        Ok(Decoded::Value { value, .. }) => Ok(value),
        _ => Err(End::Io),
    }
}

impl Executor {
    pub(super) fn encode(&self, value: &Value) -> Vec<u8> {
        let mut out = Vec::new();
        value.encode(&mut Reply::new(&mut out, self.session.protocol));
        out
    }

    /// Sends a command to each shard of a database, or of the cluster.
    pub(super) async fn ask_each(
        &mut self,
        db: Option<DbId>,
        merge: Merge,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Vec<u8>, End> {
        let (mut retries, flags) = (Retries::new(self), resolved.spec.flags);
        let limit = self.limit();
        let is_optional = matches!(merge, Merge::Reachable | Merge::Any);
        let is_read = matches!(merge, Merge::Sum | Merge::Joined | Merge::Random);
        let mut words: Vec<&[u8]> = args.iter().skip(1).collect();
        if merge == Merge::Prefixes && args.count().is_multiple_of(2) {
            // A prefix that is small in one shard can be large in the sum.
            words.extend([b"COUNT".as_slice(), b"1000000"]);
        }
        // Of the commands that write nothing, a repetition does no harm.
        let repeats = if flags.has(Flags::WRITE) { flags } else { Flags::READONLY };
        let (mut covered, mut values, mut missing): (Vec<Share>, _, _) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            let map = self.server.shards().map();
            let is_open = |share: &Share| {
                db.is_none_or(|db| share.has_db(db))
                    && limit.is_none_or(|limit| limit.contains(*share))
                    && !covered.iter().any(|done| done.contains(*share))
            };
            let open: Vec<(u32, Share)> =
                map.active().filter(|(shard, share)| is_open(share) && !(is_read && self.skips(*shard))).collect();
            let call = |(shard, share): &(u32, Share)| Call {
                expected_share: Some(*share),
                ..self.call_with(*shard, resolved, words.iter().copied())
            };
            let calls: Vec<Call> = open.iter().map(call).collect();
            let called = match self.call_all(&calls, flags.has(Flags::BLOCKING), transport).await? {
                Ok(called) => called,
                Err(how) => return Ok(self.unblocked_reply(how)),
            };
            let mut refused = Vec::new();
            for (called, (shard, share)) in called.into_iter().zip(open) {
                match attempt_of(called, repeats)? {
                    Attempt::Replied(reply) => values.push(decode(&reply)?),
                    Attempt::Again => match retries.exhausted(self, shard) {
                        _ if is_optional && !values.is_empty() && retries.has_failed_for(OPTIONAL_WAIT_MAX) => {}
                        Some(error) => missing.push((shard, error)),
                        None => {
                            refused.push(shard);
                            continue;
                        }
                    },
                }
                covered.push(share);
            }
            if refused.is_empty() {
                break;
            }
            retries.pause(self).await?;
        }
        if let Some((_, error)) = missing.first().filter(|_| !is_optional || values.is_empty()) {
            let others: Vec<String> = missing[1..].iter().map(|(shard, _)| shard.to_string()).collect();
            let others =
                if others.is_empty() { String::new() } else { format!(". Nor have shards {}", others.join(", ")) };
            let rest = if flags.has(Flags::WRITE) && !values.is_empty() {
                ". The command has run on all other shards"
            } else {
                ""
            };
            return Ok(self.error_reply(args, &commands::refuse!("{}{others}{rest}", error.reply())));
        }
        let mut merged = merge.apply(values, self.server.node.random());
        if let (Merge::Prefixes, Value::Array(rows)) = (merge, &mut merged) {
            rows.truncate(shown_prefix_count(args));
        }
        Ok(self.encode(&merged))
    }

    /// Divides the keys of a command among their shards.
    pub(super) async fn divide(
        &mut self,
        db: DbId,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Vec<u8>, End> {
        let (spec, mut retries, mut open) = (resolved.spec, Retries::new(self), Vec::new());
        let step = if spec.name == "mset" { 2 } else { 1 };
        spec.keys.each(args, |position| open.extend((position + step <= args.count()).then_some(position)));
        let rest = open.len() * step + 1;
        let has_result =
            spec.name == "ackjob" && rest + 2 == args.count() && args.at(rest).eq_ignore_ascii_case(b"RESULT");
        if rest < args.count() && !has_result {
            // The other arguments are malformed. The command says how, and then changes nothing.
            let ranges = crate::executor::calls::ranges_of(
                &args.iter().take(1).chain(args.iter().skip(rest)).collect::<Vec<_>>(),
            );
            let args = ranges.args(&[]);
            return match commands::engine::run::resolve(commands::groups::table(), &args) {
                Ok(resolved) => Box::pin(self.dispatch(&resolved, &args, transport)).await?.ok_or(End::Io),
                Err(error) => Ok(self.error_reply(&args, &error)),
            };
        }
        self.remember_reads(resolved, args);
        let (mut elements, mut values) = (BTreeMap::new(), Vec::new());
        while !open.is_empty() {
            let (map, mut parts) = (self.server.shards().map(), BTreeMap::<u32, Vec<usize>>::new());
            for position in std::mem::take(&mut open) {
                parts.entry(map.locate(db, slot_of(spec.keys.name_at(args, position)))).or_default().push(position);
            }
            let call = |(shard, positions): (&u32, &Vec<usize>)| {
                let own = positions.iter().flat_map(|at| *at..at + step);
                let part: Vec<&[u8]> = own.chain(rest..args.count()).map(|at| args.at(at)).collect();
                self.call_with(*shard, resolved, part.into_iter())
            };
            let calls: Vec<Call> = parts.iter().map(call).collect();
            for (called, (shard, positions)) in self.call_each(&calls, transport).await?.into_iter().zip(parts) {
                match attempt_of(called, spec.flags)? {
                    Attempt::Replied(reply) => match decode(&reply)? {
                        Value::Array(found) => elements.extend(positions.into_iter().zip(found)),
                        value => values.push(value),
                    },
                    Attempt::Again => match retries.exhausted(self, shard) {
                        Some(error) => return Ok(self.error_reply(args, &error)),
                        None => open.extend(positions),
                    },
                }
            }
            if !open.is_empty() {
                // MSET keeps the last value of a key that it names twice.
                open.sort_unstable();
                retries.pause(self).await?;
            }
        }
        let merged = match values.first() {
            None => Value::Array(elements.into_values().collect()),
            Some(Value::Integer(_)) => Merge::Sum.apply(values, 0),
            Some(_) => Merge::Same.apply(values, 0),
        };
        Ok(self.encode(&merged))
    }

    /// Runs SCAN, QSCAN or MEMORY LARGEST on the shard that has the partition of its cursor.
    pub(super) async fn scan(
        &mut self,
        db: DbId,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Vec<u8>, End> {
        let (is_queues, at) = (resolved.spec.name == "qscan", if resolved.spec.name == "largest" { 2 } else { 1 });
        let (given, mut retries) = (args.nth(at).and_then(parse_u64), Retries::new(self));
        let walks_all = is_queues && args.iter().skip(1).any(|arg| arg.eq_ignore_ascii_case(b"BUSYLOOP"));
        let keyspace = &std::sync::Arc::clone(&self.server.node).keyspace;
        let slots_each = u64::from(SLOT_COUNT / keyspace.partition_count());
        let (mut cursor, mut names) = (given.unwrap_or(0), Vec::new());
        loop {
            let partition = (cursor >> CURSOR_BITS).min(u64::from(keyspace.partition_count() - 1)) as u16;
            let map = self.server.shards().map();
            let shard = map.locate(db, keyspace.first_slot(PartitionId(partition)));
            let (share, text) = (map.share_of(shard).ok_or(End::Io)?, cursor.to_string());
            // An invalid cursor of SCAN is passed on, for its error. That of QSCAN is optional.
            let own_cursor = (given.is_some() || is_queues).then_some(text.as_bytes());
            let words: Vec<&[u8]> = args
                .iter()
                .take(at)
                .skip(1)
                .chain(own_cursor)
                .chain(args.iter().skip(at + usize::from(given.is_some())))
                .collect();
            let mut next = 0;
            // The command itself refuses a cursor that is no number.
            if resolved.spec.name != "scan" || given.is_none() || !self.skips(shard) {
                let call = Call { expected_share: Some(share), ..self.call_with(shard, resolved, words.into_iter()) };
                let Attempt::Replied(reply) = self.attempt(&call, resolved.spec.flags, transport).await? else {
                    if let Err(error) = retries.wait(self, shard).await? {
                        return Ok(self.error_reply(args, &error));
                    }
                    continue;
                };
                let Ok([returned, found]) = <[Value; 2]>::try_from(into_elements(decode(&reply)?)) else {
                    return Ok(reply);
                };
                names.extend(into_elements(found));
                next = returned.as_bytes().and_then(parse_u64).ok_or(End::Io)?;
            }
            let end = u64::from(share.end) / slots_each;
            cursor = match next {
                next if next != 0 && next >> CURSOR_BITS < end => next,
                _ if share.end == SLOT_COUNT => 0,
                _ => end << CURSOR_BITS,
            };
            // An empty shard costs the client no round trip.
            if cursor == 0 || !(walks_all || (names.is_empty() && cursor == end << CURSOR_BITS)) {
                return Ok(
                    self.encode(&Value::Array(vec![Value::Bulk(cursor.to_string().into_bytes()), Value::Array(names)]))
                );
            }
        }
    }
}
