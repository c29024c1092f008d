//! `larder cli`: runs one command, the lines of its standard input, or a prompt.
//!
//! | file | what it does |
//! |---|---|
//! | `args.rs` | the command line |
//! | `input.rs` | reads the commands of the standard input |
//! | `session.rs` | sends a command and prints its replies; restores the session on a new connection |
//! | `print.rs` | the formats of replies |
//! | `prompt.rs` | the prompt, its history, and Ctrl-C |
//! | `assist.rs` | completion, hints and help, from the command table |
//!
//! Invariants:
//! - A command is never sent twice. If its connection breaks, its outcome is unknown.
//! - No command runs in another database, login or transaction than the commands before it have asked for.

mod args;
mod assist;
mod input;
mod print;
mod prompt;
mod session;

pub use args::CliRequest;

use config::Loaded;
use config::exit::Exit;
use input::Input;
use session::{Error, Outcome, Session};
use std::io::{self, IsTerminal, Read, Write};

const SETUP_REFUSED: &str = "later commands may depend on this one, which has failed";

/// Runs the commands, and writes their replies. Except at the prompt, it fails if any reply is an error.
pub fn run(request: &CliRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    let mut session = Session::new(request, &loaded.settings);
    let outcome = session.connect().map_err(Error::Server).and_then(|()| match &request.command[..] {
        [] if io::stdin().is_terminal() => prompt::run(&mut session, request.has_history, out),
        [] => run_lines(&mut session, out),
        words => run_one(&mut session, words, request.appends_input, out),
    });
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
