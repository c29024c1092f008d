//! `--pipe`: sends the commands of the standard input in batches, and counts the replies.
//!
//! Unlike `redis-cli`, it parses the input. So a batch can end at a SELECT, and nothing runs if that is refused.

use super::SETUP_REFUSED;
use super::input::{Input, Words};
use super::session::{Error, Outcome, Session, has_one_reply, may_end_input};
use std::io::{self, Write};

/// A batch of several commands fits into the socket's buffers. So sending it ends even if the server waits until its replies
/// are read.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// What RESP adds to an argument, at most.
const FRAMING_BYTES: usize = 16;

/// The commands that are not sent yet, and the totals of the others.
#[derive(Default)]
struct Pipe {
    batch: Vec<Words>,
    batch_bytes: usize,
    reply_count: u64,
    error_count: u64,
}

/// Runs the input, and prints the totals as `redis-cli` does. Error replies go to stderr.
pub(super) fn run(session: &mut Session<'_>, out: &mut dyn Write) -> Result<Outcome, Error> {
    let mut pipe = Pipe::default();
    let ended = pipe.transfer(session, &mut Input::open(true)?);
    // The commands before an invalid one run, wherever their batch began.
    let ended = pipe.flush(session).and(ended);
    let complete = "All data transferred. Waiting for the last reply...\nLast reply received from server.\n";
    let totals = format!("errors: {}, replies: {}", pipe.error_count, pipe.reply_count);
    let printed = writeln!(out, "{}{totals}", if ended.is_ok() { complete } else { "" });
    ended?;
    if 0 < pipe.error_count {
        return Ok(Outcome::Refused);
    }
    printed?;
    Ok(Outcome::Done)
}

impl Pipe {
    fn transfer(&mut self, session: &mut Session<'_>, input: &mut Input) -> Result<(), Error> {
        while session.is_connected()
            && let Some(command) = input.next_command()?
        {
            let words = command.as_slices();
            if !has_one_reply(&words) {
                return Err(input.stopped("--pipe runs only commands that have exactly one reply"));
            }
            let bytes: usize = words.iter().map(|word| word.len() + FRAMING_BYTES).sum();
            let is_last = may_end_input(&words) || input.is_idle();
            if BATCH_BYTES_MAX < self.batch_bytes + bytes {
                self.flush(session)?;
            }
            self.batch.push(command);
            self.batch_bytes += bytes;
            if is_last && self.flush(session)? == Outcome::SetupRefused {
                return Err(input.stopped(SETUP_REFUSED));
            }
        }
        Ok(())
    }

    /// Sends the batch, and reads its replies. Returns the outcome of its last command.
    fn flush(&mut self, session: &mut Session<'_>) -> Result<Outcome, Error> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let commands: Vec<Vec<&[u8]>> = batch.iter().map(Words::as_slices).collect();
        let mut outcome = Outcome::Done;
        if !commands.is_empty() {
            session.send(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        }
        for words in &commands {
            let errors;
            (outcome, errors) = session.receive_errors(words)?;
            self.reply_count += 1;
            self.error_count += u64::from(outcome != Outcome::Done);
            // The commands continue even if nobody reads their errors.
            _ = io::stderr().write_all(&errors);
        }
        Ok(outcome)
    }
}
