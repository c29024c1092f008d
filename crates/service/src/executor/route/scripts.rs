//! Sends a shard the scripts that it lacks. A client assumes that a script stays known while its connection is open, and it
//! cannot repeat an EVALSHA that has failed inside a transaction.
//!
//! ```text
//! call ─► Outcome::NoScript, with the names ─► texts from this connection, this node or shard 0 ─► the call again, with the texts
//! ```
//!
//! Invariant: a shard gets only scripts that shard 0 knows, or that a client of this node was permitted to send.

use super::Dispatcher;
use super::calls::{Called, cancel_of};
use crate::Server;
use base::Reader;
use engine::route::State;
use engine::run::Resolved;
use engine::scripts::eval::{NAME_BYTES, is_missing, is_named, preload, text_of};
use engine::table;
use futures_util::future::maybe_done;
use routing::call::{Answer, Call, Outcome};
use std::collections::BTreeSet;
use std::future::pending;
use std::pin::pin;
use wire::args::{Args, Ranges};
use wire::value::{Decoded, Value};

/// A connection remembers at most so many scripts, and so many bytes of them. It forgets the oldest first.
const SCRIPTS_COUNT_MAX: usize = 128;
const SCRIPTS_BYTES_MAX: usize = 1 << 20;
/// The name of the first command of a repeated call. Its arguments are the texts. No real command has this name.
const TEXTS: &str = "";

impl Dispatcher<'_> {
    /// Remembers the script of EVAL or SCRIPT LOAD. SCRIPT FLUSH forgets all.
    pub(in crate::executor) fn note_script(&mut self, resolved: &Resolved, args: &Args<'_>) {
        if !self.executor.session.is_authenticated || !engine::acl::may_run(&self.executor.session, *resolved, args) {
            return;
        }
        if self.executor.server.shards().is_sharded() {
            note(&mut self.executor.routing.get_or_insert_default().scripts, resolved, args);
        }
        // The next leader gets it from this node, or is this node. The leader itself shares the scripts of SCRIPT LOAD.
        if let State::ScriptText { at } = resolved.spec.route.state
            && resolved.spec.scope == engine::Scope::Script
            && self.executor.mode.calls_main()
            && self.executor.uses_whole_database()
        {
            preload(self.executor.server.host(), args.at(at.into()));
        }
    }

    /// Whether a script may use undeclared keys. This node compiles it to find out, if it has the text.
    pub(super) fn may_use_undeclared_keys(&self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let server = &self.executor.server;
        let own = self.executor.routing.as_ref().map_or(&[][..], |routing| &routing.scripts[..]);
        let text = match resolved.spec.route.state {
            State::ScriptText { at } => args.nth(at.into()),
            State::ScriptDigest => missing_script(server, args)
                .and_then(|name| own.iter().find(|text| is_named(text, &name)))
                .map(Vec::as_slice),
            _ => None,
        };
        if let Some(text) = text {
            preload(server.host(), text);
        }
        engine::may_use_undeclared_keys(server.scripts(), resolved.spec, args)
    }
}

/// Applies a command to the scripts that a connection remembers.
fn note(scripts: &mut Vec<Vec<u8>>, resolved: &Resolved, args: &Args<'_>) {
    let text = match resolved.spec.route.state {
        State::ScriptText { at } => args.nth(at.into()),
        State::ScriptFlush => return scripts.clear(),
        _ => None,
    };
    let is_new = |text: &&[u8]| text.len() <= SCRIPTS_BYTES_MAX && scripts.iter().all(|known| known != text);
    let Some(text) = text.filter(is_new) else { return };
    scripts.push(text.to_vec());
    while SCRIPTS_COUNT_MAX < scripts.len() || SCRIPTS_BYTES_MAX < scripts.iter().map(Vec::len).sum::<usize>() {
        scripts.remove(0);
    }
}

/// Makes a call that does not block, and repeats it with the scripts that its shard lacks. `own` are those of the connection.
/// `abandoned` is ready when the client has given up.
pub(super) async fn call_with_scripts(
    server: &Server,
    call: &Call,
    own: &[Vec<u8>],
    abandoned: impl Future<Output = ()> + Send,
) -> Called {
    let mut abandoned = pin!(maybe_done(abandoned));
    let called = server.router().call(call, cancel_of(call, abandoned.as_mut())).await;
    match called {
        Ok((_, Answer { outcome: Outcome::NoScript, replies, .. })) => {
            let call = Box::pin(with_texts(server, call, own, &replies)).await;
            server.router().call(&call, cancel_of(&call, abandoned)).await
        }
        called => called,
    }
}

/// The call, with the texts of these scripts.
async fn with_texts(server: &Server, call: &Call, own: &[Vec<u8>], names: &[u8]) -> Box<Call> {
    let mut texts = Vec::new();
    for name in names.as_chunks::<NAME_BYTES>().0 {
        match own.iter().find(|text| is_named(text, name)) {
            Some(text) => texts.push(text.clone()),
            None if call.shard == 0 => texts.extend(text_of(server.host(), name).filter(|_| server.has_failover())),
            None => texts.extend(text_in_main_shard(server, name).await),
        }
    }
    let mut commands = Vec::new();
    Call::put_command(&mut commands, TEXTS, texts.iter().map(Vec::as_slice));
    commands.extend_from_slice(&call.commands);
    Box::new(Call { commands, ..call.clone() })
}

async fn text_in_main_shard(server: &Server, name: &[u8]) -> Option<Vec<u8>> {
    let mut call = Call::default();
    Call::put_command(&mut call.commands, "script", [&b"show"[..], name].into_iter());
    let (_, answer) = server.router().call(&call, Box::pin(pending())).await.ok()?;
    match Value::decode(answer.last()?) {
        Ok(Decoded::Value { value: Value::Bulk(text), .. }) => Some(text),
        _ => None,
    }
}

/// Loads the scripts that have come with a call, and returns the commands to run.
///
/// # Errors
/// The names of the scripts that this shard lacks, unless the call is a repetition. No command must run then.
pub(in crate::executor) fn accept_scripts<'c>(server: &Server, call: &'c Call) -> Result<&'c [u8], Vec<u8>> {
    let (mut reader, mut ranges, mut missing) = (Reader::new(&call.commands), Ranges::new(), BTreeSet::new());
    while let Ok(command) = Call::read_command(&mut reader, &mut ranges) {
        let args = ranges.args(command);
        match args.at(0) {
            name if name == TEXTS.as_bytes() => {
                args.iter().skip(1).for_each(|text| preload(server.host(), text));
                return Ok(reader.rest());
            }
            name if table().find(name).is_some_and(|row| row.spec.route.state == State::ScriptDigest) => {
                missing.extend(missing_script(server, &args));
            }
            _ => {}
        }
    }
    if let Some(large) = call.large.as_ref().filter(|large| large.resolved.spec.route.state == State::ScriptDigest) {
        missing.extend(missing_script(server, &large.args()));
    }
    if missing.is_empty() { Ok(&call.commands) } else { Err(missing.into_iter().flatten().collect()) }
}

/// The name of the script that EVALSHA asks for, if this shard lacks it.
fn missing_script(server: &Server, args: &Args<'_>) -> Option<Vec<u8>> {
    args.nth(1).filter(|name| is_missing(server.host(), name)).map(<[u8]>::to_ascii_lowercase)
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing::fixtures::{Command, line_of};

    fn noted(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Vec<u8>> {
        let mut scripts = Vec::new();
        for command in lines.into_iter().map(|line| Command::new(line.as_ref())) {
            note(&mut scripts, &command.resolved(), &command.args());
        }
        scripts
    }

    #[test]
    fn a_connection_remembers_each_script_once_until_script_flush() {
        let lines = ["EVAL one 0", "SCRIPT LOAD two", "EVAL_RO three 0", "EVAL two 0", "EVALSHA digest 0"];
        assert_eq!(line_of(noted(lines)), "one two three");
        assert_eq!(line_of(noted(["EVAL one 0", "SCRIPT FLUSH", "EVAL two 0"])), "two");
    }

    #[test]
    fn the_oldest_scripts_are_forgotten_at_either_limit() {
        let scripts = noted((0..=SCRIPTS_COUNT_MAX).map(|number| format!("EVAL {number} 0")));
        assert_eq!((scripts.len(), &scripts[0][..]), (SCRIPTS_COUNT_MAX, &b"1"[..]));
        let sizes = [1, 2, SCRIPTS_BYTES_MAX - 2, SCRIPTS_BYTES_MAX + 1];
        let scripts = noted(sizes.map(|bytes| format!("EVAL {} 0", "x".repeat(bytes))));
        assert_eq!(scripts.iter().map(Vec::len).collect::<Vec<_>>(), sizes[1..3]);
    }
}
