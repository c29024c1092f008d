//! Serves a [`Fetch`] in the shard that has locked its keys: copies a key, or runs its commands and undoes them.
//!
//! Invariant: the shard keeps nothing between two fetches. Each brings the effects of the key's earlier commands.

use super::format::{CommandResult, Fetch, Fetched, KeyRequest};
use super::runs::TOO_MANY_BYTES;
use crate::step::{Changes, read_strings};
use base::codec::put_bytes;
use base::{Reader, Truncated};
use engine::across::{Surroundings, ensure_no_queue, measure_copies};
use engine::run::resolve_internal;
use engine::{Call, Error};
use keyspace::Shortage;
use keyspace::tx::{KeyChanges, read_keyed_effect};
use wire::args::Ranges;

pub(super) fn malformed(_: Truncated) -> Error {
    Error::text("ERR a step of a transaction is malformed")
}

/// Returns the bytes that the transaction has copied with these keys, and an encoded [`Fetched`].
///
/// # Errors
/// A key is a queue, cannot be read, or must be copied and is too large.
pub fn serve_fetch(call: &mut Call<'_>, fetch: &Fetch<'_>, earlier_bytes: u64) -> Result<(u64, Vec<u8>), Error> {
    if fetch.keys().next().is_none() {
        return Ok((earlier_bytes, Vec::new()));
    }
    // This node may not know yet that the cluster is upgraded.
    let bytes_max = call.host.copy_bytes_max().unwrap_or(u64::MAX);
    let mut bytes = measure_copies(&mut call.tx, fetch.copied.iter().copied(), earlier_bytes, bytes_max)?;
    let share_bytes_max = bytes + bytes_max.saturating_sub(bytes) / fetch.shard_count.max(1);
    let mut copied = fetch.copied.clone();
    let mut remote = Vec::new();
    let mut room_bytes = fetch.room_bytes;
    call.tx.read_in_place();
    for request in &fetch.requests {
        ensure_no_queue(&mut call.tx, request.key)?;
        let key_bytes = call.tx.copy_bytes(request.key) as u64;
        let fits = bytes.saturating_add(key_bytes) <= share_bytes_max;
        // A key is copied after all if its commands and their results take more bytes than it does.
        let saved_bytes = key_bytes.saturating_sub((request.kept_bytes + request.commands.len()) as u64);
        if !fits || fetch.allowance_bytes < saved_bytes {
            let results_bytes_max = if fits { saved_bytes.min(room_bytes) } else { room_bytes };
            call.begin_undo(false);
            let results = run_commands(call, request, results_bytes_max, fetch.result_bytes_max);
            call.abort();
            let (results, is_whole) = results?;
            if !fits || (is_whole && (results.len() as u64) < results_bytes_max) {
                room_bytes = room_bytes.saturating_sub(results.len() as u64);
                remote.push((request.key, results));
                continue;
            }
        }
        bytes += key_bytes;
        copied.push(request.key);
    }
    call.tx.report_misses(false);
    let copies = copy_keys(call, &copied)?;
    let results = remote.iter().map(|(key, results)| (*key, &results[..])).collect();
    Ok((bytes, Fetched { copies: &copies, results }.encode(call.session.may_stray)))
}

/// Returns `refusal names copies`.
fn copy_keys(call: &mut Call<'_>, keys: &[&[u8]]) -> Result<Vec<u8>, Error> {
    let (mut names, mut copies, mut out) = (Vec::new(), Vec::new(), Vec::new());
    for key in keys {
        put_bytes(&mut names, key);
        call.tx.put_copy(key, &mut copies)?;
    }
    for part in [call.refuse_growth.map_or("", Shortage::reply).as_bytes(), &names, &copies] {
        put_bytes(&mut out, part);
    }
    Ok(out)
}

/// Runs commands until their results have `bytes_max`, or a limit has refused one. Also returns false if a result would
/// exceed `result_bytes_max`.
fn run_commands(
    call: &mut Call<'_>,
    request: &KeyRequest<'_>,
    bytes_max: u64,
    result_bytes_max: u64,
) -> Result<(Vec<u8>, bool), Error> {
    let mut effects = Reader::new(request.effects);
    while !effects.is_empty() {
        call.tx.apply_copied(request.key, read_keyed_effect(&mut effects).map_err(malformed)?.1)?;
    }
    let mut base_bytes = request.effects.len();
    let (mut results, mut reply, mut ranges) = (Vec::new(), Vec::new(), Ranges::new());
    for command in read_strings(request.commands).map_err(malformed)? {
        if bytes_max <= results.len() as u64 {
            break;
        }
        let mut reader = Reader::new(command);
        let surroundings = Surroundings::of_byte(reader.u8().map_err(malformed)?);
        let words = crate::call::Call::read_command(&mut reader, &mut ranges).map_err(malformed)?;
        let args = ranges.args(words);
        let resolved = resolve_internal(call.table, &args)?;
        let mark = call.tx.mark_changes(request.key);
        reply.clear();
        let mut limit = call.run_remote(resolved, args, surroundings, &mut reply);
        // A limit may have stopped it halfway.
        let mut done = if limit.is_none() { call.tx.changes_since(request.key, &mark) } else { KeyChanges::default() };
        if result_bytes_max < (reply.len() + done.effects.len()) as u64 {
            reply = format!("-{}\r\n", TOO_MANY_BYTES.reply()).into_bytes();
            limit = TOO_MANY_BYTES.limit();
            done = KeyChanges::default();
        }
        let changes = Changes::encode(call.now(), &done.effects, &done.notices);
        let (taken_count, grown_bytes) = (done.taken_count, done.grown_bytes);
        CommandResult { command, base_bytes, limit, reply: &reply, changes: &changes, taken_count, grown_bytes }
            .put(&mut results);
        base_bytes += done.effects.len();
        if limit.is_some() {
            return Ok((results, limit != TOO_MANY_BYTES.limit()));
        }
    }
    Ok((results, true))
}
