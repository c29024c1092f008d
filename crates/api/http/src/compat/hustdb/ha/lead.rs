//! Writes of the master that leads.
//!
//! ```text
//! lock the item ─► write, with a record for the other master in the same batch ─► send ─► remove the record ─► answer
//!                                                                                  └─ no answer: the record stays, `Sync: host`
//! ```
//!
//! All writes that are ready go to the other master in one request. It stores each with the version that it has here, whatever
//! it had before: while this server leads, it knows better. Records of sent writes are removed in groups, too.
//!
//! Invariants: what is sent survives a crash of this process. A record is removed only when the other master has the item.

use super::super::binlog::Record;
use super::super::{Item, Outcome, put_args, put_value, refuse_error};
use super::join::{greet, merge_item};
use super::line::{Line, Outgoing};
use super::pairing::{Pair, login};
use super::two::Hops;
use super::{Shows, refuse};
use crate::apis::Visit;
use crate::request::Method;
use commands::acl::may_run;
use commands::engine::run::resolve;
use commands::groups::table;
use commands::hustdb::logged::LOG_DB;
use service::executor::{CallError, OrEnded, root};
use std::io::Write;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use wire::args::Args;

/// Longest time for the other master to take writes, and as many bytes of them a second. One that needs longer counts as silent.
const TIME_MAX: Duration = Duration::from_millis(1500);
pub(super) const BYTES_PER_SECOND: usize = 10 << 20;
/// Once so many bytes are ready, they are sent.
const BATCH_BYTES: usize = 1 << 20;
/// Records that are removed at a time, and how long they wait for more.
const FORGOTTEN_MAX: usize = 256;
const FORGET_PAUSE: Duration = Duration::from_millis(10);
/// A request that was passed on gets its turn in this time. A server gives up when the other one is silent for a little longer.
const TURN_TIME_MAX: Duration = Duration::from_millis(900);
/// Arguments in front of the command in HUSTDB LOGGED.
const LOGGED_ARGS: usize = 4;

/// A write on its way to the other master.
pub(super) struct Parcel {
    /// The command that makes it there, in RESP.
    pub(super) command: Vec<u8>,
    pub(super) sent: oneshot::Sender<Sent>,
}

/// What became of a write that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// The other master has it.
    Done,
    /// It cannot store it now.
    Refused,
    /// It does not answer, or leads, too: they were apart.
    Silent,
}

/// Whether a write was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Led {
    Answered,
    /// The other master leads.
    Elsewhere,
    /// It has not run, and the server that passed it on may try again.
    NotYet,
    /// This server has no space. The other one may have some.
    NoSpace,
}

/// An item as a request names it.
pub(super) struct Subject {
    /// The letter, the table and the key, as in records.
    pub(super) item: Vec<u8>,
    /// What the table of servers goes by.
    pub(super) route: Vec<u8>,
}

impl Subject {
    /// Reads the arguments of a HUSTDB command.
    pub(super) fn of(args: &Args<'_>) -> Subject {
        let (letter, key_at) = match args.at(1) {
            b"PUT" | b"DEL" | b"GET" => (b'P', 2),
            b"SADD" | b"SREM" | b"SGET" => (b'S', 3),
            b"ZADD" => (b'Z', 4),
            b"ZREM" | b"ZGET" => (b'Z', 3),
            _ => (b'H', 3),
        };
        let (tb, key) = (if key_at == 2 { b"" } else { args.at(2) }, args.at(key_at));
        let item = [&[letter, b' '], tb, b" ", key].concat();
        Subject { item, route: if letter == b'Z' { tb } else { key }.to_vec() }
    }
}

/// Appends a command in RESP.
pub(super) fn put_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    // Writing to memory cannot fail.
    let _ = write!(out, "*{}\r\n", words.len());
    for word in words {
        let _ = write!(out, "${}\r\n", word.len());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// The command that brings the other master to what `args` have done here.
fn repeated(args: &Args<'_>, version: u32, body: &[u8]) -> Vec<u8> {
    let (version, mut command) = (version.to_string(), Vec::with_capacity(args.source_bytes() + 64));
    let (version, exact) = (version.as_bytes(), &b"EXACT"[..]);
    let arg = |index| args.at(index);
    match arg(1) {
        b"PUT" => put_command(&mut command, &[b"HUSTDB", b"PUT", arg(2), arg(3), arg(4), version, exact]),
        b"HSET" => put_command(&mut command, &[b"HUSTDB", b"HSET", arg(2), arg(3), arg(4), arg(5), version, exact]),
        b"HINCRBY" => put_command(&mut command, &[b"HUSTDB", b"HSET", arg(2), arg(3), body, arg(5), version, exact]),
        b"SADD" => put_command(&mut command, &[b"HUSTDB", b"SADD", arg(2), arg(3), arg(4), version, exact]),
        b"ZADD" => {
            put_command(&mut command, &[b"HUSTDB", b"ZADD", arg(2), body, arg(4), b"0", arg(6), version, exact]);
        }
        b"DEL" => put_command(&mut command, &[b"HUSTDB", b"DEL", arg(2), b"0", b"DUP"]),
        name => put_command(&mut command, &[b"HUSTDB", name, arg(2), arg(3), b"0", b"DUP"]),
    }
    command
}

/// Makes a write, and answers the request. The command has been built, so it is known that its arguments are valid. A server that
/// stands in for the other master sends it nothing now: that one has no space.
///
/// # Errors
/// The connection must end.
pub(super) async fn write(
    pair: &Arc<Pair>,
    item: &Item,
    subject: &Subject,
    shows: Shows,
    (hops, begun): (Hops, Instant),
    visit: &mut Visit<'_>,
) -> Result<Led, CallError> {
    let stands_in = hops == Hops::StandIn;
    let _writes = pair.writing.read().await;
    if pair.is_out_of_date() {
        // This process stood still, and the other server may lead by now.
        greet(pair).await;
        if pair.is_out_of_date() {
            return Ok(Led::Elsewhere);
        }
    }
    if !pair.leads() && !stands_in {
        return Ok(Led::Elsewhere);
    }
    let _key = pair.lock(&subject.item).await;
    // If the other master passes a request on, it can be reached again, whether this server knows that yet or not.
    let is_back = hops == Hops::Two && !pair.in_touch.load(Ordering::Acquire);
    if is_back || pair.is_pulling.load(Ordering::Acquire) {
        let merged = merge_item(pair, &subject.item).await;
        if merged.is_none() && hops == Hops::Two {
            // The other master is there, and may have increments that this one lacks.
            return Ok(Led::NotYet);
        }
    }
    if hops != Hops::None || TURN_TIME_MAX < begun.elapsed() {
        // The sender may have made it elsewhere meanwhile. Then it must not replace what came after it. This is the last wait
        // before the write: what was sent later for the same item waits for the lock.
        ensure_waiting(visit).await?;
        // If the servers are cut off from each other, the end of the connection does not arrive.
        if hops != Hops::None && TURN_TIME_MAX < begun.elapsed() {
            return Ok(Led::NotYet);
        }
    }
    let args = visit.arguments.args();
    let is_allowed = resolve(table(), &args).is_ok_and(|resolved| may_run(visit.executor.session(), resolved, &args));
    if !is_allowed {
        refuse(visit);
        return Ok(Led::Answered);
    }
    let record = Record::text(pair.other().address, &subject.item);
    let stamp = pair.own.compat.binlog.stamp(pair.own.now(), 0);
    visit.arguments.begin(b"HUSTDB").add(b"LOGGED").add(&pair.log).add(&record).add(stamp.as_bytes());
    if put_args(item, visit, false).is_err() {
        refuse(visit);
        return Ok(Led::Answered);
    }
    // The user may write the item, but not the log.
    let user = std::mem::replace(&mut visit.executor.session().user, Arc::clone(root()));
    let reply = visit.execute().await;
    visit.executor.session().user = user;
    let outcome = match reply.or_ended()?.map(|reply| Outcome::read(visit.executor.replies(), reply)) {
        Ok(Some(outcome)) if outcome.status == 200 => outcome,
        Ok(_) => {
            refuse(visit);
            return Ok(Led::Answered);
        }
        Err(error) => {
            refuse_error(visit.answer, &error);
            let has_no_space = visit.answer.has_status(403) && !stands_in;
            refuse(visit);
            return Ok(if has_no_space { Led::NoSpace } else { Led::Answered });
        }
    };
    let mut is_late = stands_in || !pair.in_touch.load(Ordering::Acquire);
    if !is_late {
        let body = outcome.body.clone().map_or(&b""[..], |body| &visit.executor.replies()[body]);
        let command = repeated(&visit.arguments.args().skip(LOGGED_ARGS), outcome.version, body);
        match post(pair, command).await.await.unwrap_or(Sent::Silent) {
            Sent::Done => {
                pair.sent.lock().push((record, stamp.into_bytes()));
                pair.has_sent.notify_one();
            }
            Sent::Refused | Sent::Silent => is_late = true,
        }
    }
    if shows != Shows::Sum {
        visit.answer.header("Version", itoa::Buffer::new().format(outcome.version));
    }
    if is_late {
        visit.answer.header("Sync", pair.other().address.to_string());
    }
    if let (Shows::Sum, Some(body)) = (shows, outcome.body) {
        put_value(visit, body, false);
    }
    Ok(Led::Answered)
}

/// Ends the connection if the client has gone: it may have made its request at another server, and this one must not run late.
///
/// # Errors
/// It has gone.
pub(super) async fn ensure_waiting(visit: &mut Visit<'_>) -> Result<(), CallError> {
    // The stream is looked at while this waits for one turn.
    visit.executor.wait_for(visit.socket, TIME_MAX, tokio::task::yield_now()).await?;
    Ok(())
}

/// Sends a command to the other master. What became of it arrives later; nothing, if the table was replaced meanwhile.
pub(super) async fn post(pair: &Pair, command: Vec<u8>) -> oneshot::Receiver<Sent> {
    let (sender, sent) = oneshot::channel();
    // Without a receiver, the sender is dropped.
    let _ = pair.parcels.send(Parcel { command, sent: sender }).await;
    sent
}

/// Sends writes to the other master for as long as the table holds.
pub(super) async fn deliver(pair: Arc<Pair>, mut parcels: mpsc::Receiver<Parcel>) {
    let (mut line, mut number) = (None, 0);
    while let Some(first) = parcels.recv().await {
        // Others that are ready get the time to come along.
        tokio::task::yield_now().await;
        let (mut body, mut senders) = (first.command, vec![first.sent]);
        while body.len() < BATCH_BYTES
            && let Ok(next) = parcels.try_recv()
        {
            body.extend_from_slice(&next.command);
            senders.push(next.sent);
        }
        let sent = deliver_batch(&pair, &mut line, &mut number, &body, senders.len()).await;
        for (sender, sent) in senders.into_iter().zip(sent) {
            // Nobody waits if the connection has ended. The record stays then.
            let _ = sender.send(sent);
        }
    }
}

async fn deliver_batch(pair: &Pair, line: &mut Option<Line>, number: &mut u64, body: &[u8], count: usize) -> Vec<Sent> {
    if !pair.leads() {
        // Left over from a client that has gone. The other master has the word now.
        return vec![Sent::Silent; count];
    }
    let host = pair.other().address;
    if line.is_none() {
        *line = Line::open(host).await.ok();
        *number = (*number + 1).max(service::clients::wall_us() as u64);
    }
    let term = pair.role.read().await.term;
    let target = format!("/hustdb/ha/apply?pair={}&term={term}&line={number}", pair.name);
    let login = login(&pair.own.server);
    let request = Outgoing { method: Method::Post, target: &target, login: login.as_deref(), body };
    let answer = match line {
        Some(open) if pair.own.settle().await => open.ask(host, &request, TIME_MAX + time_for(body)).await.ok(),
        _ => None,
    };
    match answer {
        Some(answer) if answer.status == 200 => {
            let statuses = answer.body.split(|byte| *byte == b' ').map(|status| match status {
                b"200" | b"404" | b"412" => Sent::Done,
                _ => Sent::Refused,
            });
            statuses.chain(std::iter::repeat(Sent::Refused)).take(count).collect()
        }
        _ => {
            *line = None;
            if pair.in_touch.swap(false, Ordering::AcqRel) {
                tracing::warn!(%host, "the other server of a pair does not answer; its writes wait");
            }
            pair.look.notify_one();
            vec![Sent::Silent; count]
        }
    }
}

/// Time that a body needs on its way.
pub(super) fn time_for(body: &[u8]) -> Duration {
    Duration::from_secs((body.len() / BYTES_PER_SECOND) as u64)
}

/// Removes the records of writes that the other master has, for as long as the table holds.
pub(super) async fn forget_sent(pair: Arc<Pair>) {
    loop {
        pair.has_sent.notified().await;
        tokio::time::sleep(FORGET_PAUSE).await;
        forget(&pair).await;
    }
}

/// Removes these records now.
pub(super) async fn forget(pair: &Pair) {
    let sent = take(&mut *pair.sent.lock());
    for records in sent.chunks(FORGOTTEN_MAX) {
        let mut words: Vec<&[u8]> = vec![b"HUSTDB", b"SENT", &pair.log];
        words.extend(records.iter().flat_map(|(record, stamp)| [&record[..], stamp]));
        pair.own.run(LOG_DB, &words).await;
    }
}
