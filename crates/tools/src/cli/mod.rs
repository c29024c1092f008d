//! `larder cli`: runs one command, the lines of its standard input, a prompt, a script or a scan.
//!
//! | file | what it does |
//! |---|---|
//! | `args.rs` | the command line |
//! | `input.rs` | reads the commands of the standard input |
//! | `session.rs` | sends a command and prints its replies; restores the session on a new connection |
//! | `print.rs` | the formats of replies |
//! | `prompt.rs` | the prompt, its history, and Ctrl-C |
//! | `assist.rs` | completion, hints and help, from the command table |
//! | `pipe.rs` | `--pipe` |
//! | `scan.rs`, `big_keys.rs` | `--scan` and `--bigkeys` |
//!
//! Invariants:
//! - A command is never sent twice. If its connection breaks, its outcome is unknown.
//! - No command runs in another database, login or transaction than the commands before it have asked for.

mod args;
mod assist;
mod big_keys;
mod input;
mod pipe;
mod print;
mod prompt;
mod scan;
mod session;

pub use args::CliRequest;

use args::Mode;
use config::exit::Exit;
use config::{Loaded, text_file};
use input::Input;
use session::{Error, Outcome, Session};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;

const SETUP_REFUSED: &str = "later commands may depend on this one, which has failed";

/// Runs the commands, and writes their replies. Except at the prompt, it fails if any reply is an error.
pub fn run(request: &CliRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    let mut session = Session::new(request, &loaded.settings);
    let outcome = session.connect().map_err(Error::Server).and_then(|()| match &request.mode {
        Mode::Lines if io::stdin().is_terminal() => prompt::run(&mut session, request.has_history, out),
        Mode::Lines => run_lines(&mut session, out),
        Mode::Command(words) => run_one(&mut session, words, request.appends_input, out),
        Mode::Eval(path, words) => run_one(&mut session, &eval_command(path, words)?, request.appends_input, out),
        Mode::Pipe => pipe::run(&mut session, out),
        Mode::Scan(scan) => scan::run(&mut session, scan, request.format, out),
        Mode::BigKeys(scan) => big_keys::run(&mut session, scan, out),
    });
    // The status stays 0, as in `redis-cli`.
    if outcome.is_ok() && session.is_in_transaction() && matches!(request.mode, Mode::Lines | Mode::Pipe) {
        eprintln!("larder: the input has ended before EXEC, so the commands after MULTI have not run");
    }
    match outcome {
        Ok(Outcome::Done) => Exit::Success,
        Ok(Outcome::Refused | Outcome::SetupRefused) => Exit::Failed,
        // The reader has what it wanted, as `head` does.
        Err(Error::Terminal(error)) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Success,
        Err(error) => {
            eprintln!("larder: {}", session.describe(&error));
            Exit::Failed
        }
    }
}

fn run_one(
    session: &mut Session<'_>,
    words: &[Vec<u8>],
    appends_input: bool,
    out: &mut dyn Write,
) -> Result<Outcome, Error> {
    let mut words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let mut input = Vec::new();
    if appends_input {
        io::stdin().read_to_end(&mut input)?;
        words.push(&input);
    }
    session.execute(&words, out)
}

/// The EVAL of a script in a file. In `words`, a comma separates its keys from its other arguments.
fn eval_command(path: &Path, words: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Error> {
    let mut script = Vec::new();
    File::open(path)
        .and_then(|file| text_file::stream(file)?.read_to_end(&mut script))
        .map_err(|error| Error::Input(format!("cannot read {}: {error}", path.display())))?;
    let key_count = words.iter().position(|word| word == b",").unwrap_or(words.len());
    let mut command = vec![b"EVAL".to_vec(), script, key_count.to_string().into_bytes()];
    command.extend(words[..key_count].iter().chain(words.iter().skip(key_count + 1)).cloned());
    Ok(command)
}

/// Continues after an error reply, unless later commands may depend on the command.
fn run_lines(session: &mut Session<'_>, out: &mut dyn Write) -> Result<Outcome, Error> {
    let (mut input, mut outcome) = (Input::open(false)?, Outcome::Done);
    while session.is_connected()
        && let Some(words) = input.next_command()?
    {
        match session.execute(&words.as_slices(), out)? {
            Outcome::Done => {}
            Outcome::Refused => outcome = Outcome::Refused,
            Outcome::SetupRefused => return Err(input.stopped(SETUP_REFUSED)),
        }
    }
    Ok(outcome)
}
