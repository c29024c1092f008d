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
#![expect(unsafe_code, reason = "a call is reborrowed as one with shorter-lived arguments")]

use crate::context::call::{Call, Flow};
use crate::context::host::Host;
use crate::context::session::{Caching, Session};
use crate::context::spec::Spec;
use crate::context::table::Resolved;
use crate::context::undo::Ending;
use crate::types::attributes::Flags;
use crate::types::error::{Error, Limit, NO_MEMORY};
use crate::types::outcome::Verdict;
use crate::types::route::Dispatch;
use smallvec::SmallVec;
use wire::args::{Args, ArgsQueue};
use wire::reply::Protocol;

pub use crate::context::observer::{ChangeEnd, Deleted, Inner, Observer, Origin, ScriptChange};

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
                self.track_failure(Some(resolved), &error, origin);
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
        if origin == Origin::Script && spec.is_audited(&args) {
            let end = reply.strip_prefix(b"-").map_or(ChangeEnd::Done, |error| ChangeEnd::Failed(error.to_vec()));
            let change = self.script_change(resolved, &args, end);
            self.at_end(move |ending| {
                if let Ending::Commit(_, observer) = ending {
                    observer.audited(&change);
                }
            });
        }
        Stepped { flow, is_refused: verdict.is_error(), limit }
    }

    /// Describes an administrative command of the running script for the observer.
    #[cold]
    pub(crate) fn script_change(&self, resolved: Resolved, args: &Args<'_>, end: ChangeEnd) -> ScriptChange {
        let mut command = ArgsQueue::default();
        command.push(args.iter());
        let (user, protocol_name) = (self.session.user.name().to_vec(), self.session.protocol_name);
        ScriptChange { resolved, command, user, protocol_name, end }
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
        self.reborrow(args, out, protocol, |call, args| call.step(resolved, args, Origin::Script))
    }

    /// Runs `work` with this call, but with other arguments and another buffer for the reply.
    pub(crate) fn reborrow<'s, R>(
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

/// Whether the connection asks to be notified when the keys that this command reads change.
pub(crate) fn is_remembered(session: &Session, spec: &Spec) -> bool {
    let reads = spec.flags.has(Flags::READONLY) && !spec.flags.has(Flags::RUNS_OTHERS);
    reads && session.caching.is_some_and(Caching::caches)
}

/// Remembers the keys that a command has read, while their partitions are still locked. Commands that run other
/// commands are left out: those remember their own keys.
#[cold]
pub fn remember(host: &dyn Host, session: &Session, spec: &Spec, args: &Args<'_>) {
    if !is_remembered(session, spec) {
        return;
    }
    let mut keys: SmallVec<&[u8], 4> = SmallVec::new();
    spec.keys.each_name(args, |key| keys.push(key));
    if !keys.is_empty() {
        host.tracking().remember(session.id, keys.into_iter());
    }
}
