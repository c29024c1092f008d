//! Commands that run inside another command's transaction: those that EXEC runs, and those that a script calls.
//!
//! ```text
//! locks taken ─► [ command: look, change, reply ] ─► [ command … ] ─► … ─► one journal record ─► unlocked
//! ```
//!
//! Each command sees the changes of those before it. The [`Observer`] counts and shows each one. All changes together
//! are one journal batch, which is replayed whole or not at all. `abort.rs` decides whether an error undoes the others.
//!
//! Deliberately not here: whether a command may run, which the caller checks by its flags; and locking, since the
//! partitions of its keys must be locked before it runs.
//!
//! Invariant: a command runs only once here. If it needs a spilled value that was not read ahead, it reads it while it
//! runs.
#![expect(unsafe_code, reason = "a call lends itself to one with shorter-lived arguments")]

use crate::abort::Ending;
use crate::call::{Call, Flow};
use crate::error::{Error, Limit};
use crate::room::NO_MEMORY;
use crate::route::Dispatch;
use crate::run::{Moment, Resolved, Verdict, remember};
use crate::spec::Flags;
use base::{DbId, TimeMs};
use wire::args::Args;
use wire::reply::Protocol;

/// What caused a command to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The client, by itself.
    Client,
    /// EXEC, or another list of commands.
    Queue,
    /// A script or function.
    Script,
}

/// A command that has run within another one.
pub struct Inner<'a> {
    /// Its row.
    pub resolved: Resolved,
    /// Its arguments.
    pub args: Args<'a>,
    /// The database it left selected.
    pub db: DbId,
    /// Its reply.
    pub reply: &'a [u8],
    /// Whether that is an error.
    pub verdict: Verdict,
    /// The limit that has refused it, if one has.
    pub limit: Option<Limit>,
    /// What caused it to run.
    pub origin: Origin,
}

/// Learns of commands that run inside others, for statistics, logs and monitors.
pub trait Observer {
    /// The first of several commands begins now. Time before this moment is not part of any of them.
    fn begins(&self) {}

    /// Whether the result of the running script will be discarded, so that it should stop.
    fn discards_script(&self) -> bool {
        false
    }

    /// Called before and after each long wait for a partition, if the command may yield. Returns the current moment if the
    /// command continues.
    fn resume_after_wait(&self) -> Option<Moment> {
        None
    }

    /// Called once a write that may yield has its locks. Returns whether it must yield, because its client was killed or paused
    /// since it was admitted.
    fn holds_back(&self) -> bool {
        false
    }

    /// Gets each command that is about to run on copies. Returns its outcome if it has run in another way.
    fn relay(&self, _call: &mut Call<'_>, _resolved: Resolved) -> Option<Result<Flow, Error>> {
        None
    }

    /// A command has run.
    fn ran(&self, inner: &Inner<'_>);

    /// A command that a script called was refused with `error`. Statistics count it; other observers ignore it.
    fn refused(&self, _args: &Args<'_>, _error: &str) {}

    /// A command, nested or not, has deleted databases or a bucket as `user`. `time` is that of its journal record.
    fn deleted(&self, _what: &Deleted, _user: &[u8], _time: TimeMs) {}
}

/// What a command has deleted as a whole.
#[derive(Clone, Debug)]
pub enum Deleted {
    /// The keys of all databases.
    All,
    /// The keys of one database.
    Database(DbId),
    /// A bucket.
    Bucket(Vec<u8>),
}

/// Ignores everything.
impl Observer for () {
    fn ran(&self, _inner: &Inner<'_>) {}
}

/// The result of a command inside another one. Its reply has been written in any case.
#[derive(Debug)]
pub struct Stepped {
    /// What the connection does once everything has run: continue, or close.
    pub flow: Flow,
    /// Whether the reply is an error.
    pub is_refused: bool,
    /// The limit that has refused it, if one has.
    pub limit: Option<Limit>,
}

impl<'c> Call<'c> {
    /// Runs another command inside this call's transaction and in the session's database. Appends its reply to this
    /// call's reply. The partitions of its keys must be locked. Afterwards `args` are those of that command.
    pub fn step(&mut self, resolved: Resolved, args: Args<'c>, origin: Origin) -> Stepped {
        let spec = resolved.spec;
        self.args = args;
        self.may_wait = false;
        self.tx.read_in_place();
        self.tx.make_room();
        let is_read = spec.flags.has(Flags::READONLY);
        self.reply.begin_nested(is_read && self.mode.checks().memory);
        if self.is_undoable() {
            self.draft_reply();
        }
        self.tx.set_db(self.session.db);
        self.tx.set_no_touch(self.session.no_touch);
        self.tx.draw_again();
        // A move probes its target with a read, but a missing target is no miss.
        let is_probe = self.session.probes && spec.route.dispatch == Dispatch::OneShard;
        self.tx.report_misses(spec.flags.has(Flags::READONLY) && !is_probe);
        let (start, lookups) = (self.reply.mark(), self.tx.lookups());
        let handled = self.with_undo_limit(|call| {
            if spec.flags.has(Flags::WRITE) && call.judges_write_alone() {
                call.handle_write_alone(resolved, origin)
            } else {
                call.check_and_handle(resolved, origin)
            }
        });
        let outcome = match handled {
            _ if self.tx.take_damage() => Err(Error::Unreadable),
            Ok(_) if self.reply.is_refused() => Err(NO_MEMORY),
            outcome => outcome,
        };
        self.reply.end_nested(spec.flags.has(Flags::WRITE));
        let limit = outcome.as_ref().err().and_then(Error::limit);
        let (flow, verdict) = match outcome {
            Ok(Flow::Close) => (Flow::Close, Verdict::Answered),
            Ok(Flow::Done | Flow::Subscribed | Flow::Unsubscribed) => (Flow::Done, Verdict::Answered),
            Ok(Flow::Await(_)) => {
                self.reply.null_array();
                (Flow::Done, Verdict::Answered)
            }
            Ok(Flow::Begun(_)) => unreachable!("a reply within another one is whole"),
            Err(error) => {
                self.note_failure(Some(resolved), &error, origin);
                self.reply.rewind(start);
                self.reply.error(error.reply());
                if self.has_strayed() {
                    // It runs again, so no statistic counts it as failed.
                    return Stepped { flow: Flow::Done, is_refused: true, limit };
                }
                (Flow::Done, Verdict::of(&error))
            }
        };
        if self.session.caching.is_some() {
            remember(self.host, self.session, spec, &args);
        }
        if !spec.flags.has(Flags::READONLY) {
            self.tx.set_lookups(lookups);
        }
        let (db, reply) = (self.session.db, self.reply.since(start));
        self.observer.ran(&Inner { resolved, args, db, reply, verdict, limit, origin });
        Stepped { flow, is_refused: verdict.is_error(), limit }
    }

    /// Tells the observer what the command has deleted, unless that is undone.
    pub fn report_deleted(&mut self, what: Deleted) {
        let (user, time) = (self.session.user.name().to_vec(), self.now());
        self.at_end(move |ending| {
            if let Ending::Commit(_, observer) = ending {
                observer.deleted(&what, &user, time);
            }
        });
    }

    /// As [`Call::step`], for a command that a script calls: its arguments live only while it runs, and its reply is
    /// written to `out` in `protocol`.
    pub fn nested(&mut self, resolved: Resolved, args: Args<'_>, protocol: Protocol, out: &mut Vec<u8>) -> Stepped {
        self.lend(args, out, protocol, |call, args| call.step(resolved, args, Origin::Script))
    }

    /// Runs `work` with this call, but with other arguments and another buffer for the reply.
    pub(crate) fn lend<'s, R>(
        &'s mut self,
        args: Args<'s>,
        out: &'s mut Vec<u8>,
        protocol: Protocol,
        work: impl FnOnce(&mut Call<'s>, Args<'s>) -> R,
    ) -> R {
        // SAFETY: only the lifetime changes, from 'c to the shorter 's. The danger is that something that lives only
        // for 's stays in a field of the longer-lived call. Handlers take `&mut Call<'x>` for any 'x, so everything of
        // lifetime 'x that they hold comes from the call itself. Of its fields, only `args` and `reply` hold anything
        // of 's, and both are restored below. A panic ends the process.
        let call = unsafe { &mut *std::ptr::from_mut(self).cast::<Call<'s>>() };
        let own_reply = call.reply.redirect(out, protocol);
        let (own_args, may_wait) = (call.args, call.may_wait);
        let result = work(call, args);
        call.reply.restore(own_reply);
        (call.args, call.may_wait) = (own_args, may_wait);
        result
    }
}
