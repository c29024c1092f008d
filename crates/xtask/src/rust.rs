//! Runs `cargo test` as a step, and finds the failed tests in its output.
//!
//! Deliberately not `cargo-nextest`: the README's command needs only cargo, and a second runner would need a second list of the
//! long tests.

use crate::areas::FEATURES;
use crate::failed::Failed;
use crate::run::Run;
use crate::step::{Ending, Failure, cargo, step_with};
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, ExitStatus, Stdio};

/// Runs `command`, which is `cargo test --no-fail-fast`. If it fails, its output is kept in [`Run::failures_dir`].
pub fn test_step(run: &Run, name: &str, command: &mut Command) -> Result<(), Failure> {
    // With colours, the lines of cargo would not be recognized.
    step_with(name, command.envs(run.variables()).env_remove("CARGO_TERM_COLOR"), |command| {
        let (status, output) = run_and_copy(command)?;
        if status.success() {
            return Ok(Ending::Passed);
        }
        let file_name = name.replace(|one: char| !one.is_ascii_alphanumeric(), "_") + ".log";
        std::fs::write(Run::failures_dir().join(file_name), &output)?;
        Ok(Ending::Failed(status, failures(&output).iter().map(|test| test.repeated(command)).collect()))
    })
}

/// Prints the output as it arrives, and returns it. One pipe keeps cargo's lines in order with those of the tests.
fn run_and_copy(command: &mut Command) -> io::Result<(ExitStatus, String)> {
    let (reader, writer) = io::pipe()?;
    let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The pipe ends only when `command` has closed its copies, too.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut output = String::new();
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned() + "\n";
        io::stdout().write_all(line.as_bytes())?;
        output.push_str(&line);
    }
    Ok((child.wait()?, output))
}

/// A failed test, as the output names it.
#[derive(Debug, PartialEq, Eq)]
struct FailedTest<'a> {
    /// The options with which cargo selects its program, such as `-p node --test node`.
    program: &'a str,
    /// `None` if the program has ended without naming one, as after a stack overflow.
    name: Option<&'a str>,
}

impl FailedTest<'_> {
    fn repeated(&self, step: &Command) -> Failed {
        let mut command = cargo(&["test", FEATURES]);
        command.args(self.program.split(' '));
        command.envs(step.get_envs().filter_map(|(name, value)| Some((name, value?))));
        // The name of an example in a comment has spaces, which rustdoc takes for separators.
        match self.name.filter(|name| !name.contains(' ')) {
            Some(name) => command.args(["--", "--exact", name]),
            None => command.args(step.get_args().skip_while(|argument| *argument != "--")),
        };
        Failed::new(format!("{} ({})", self.name.unwrap_or("a program of tests"), self.program), &command)
    }
}

/// A program lists its failed tests last, and cargo then names the program.
fn failures(output: &str) -> Vec<FailedTest<'_>> {
    let mut found = Vec::new();
    let mut names = Vec::new();
    let mut is_in_list = false;
    for line in output.lines() {
        if line == "failures:" {
            names.clear();
            is_in_list = true;
        } else if let Some(name) = line.strip_prefix("    ").filter(|_| is_in_list) {
            names.push(name);
        } else if let Some((_, rest)) = line.split_once(" failed, to rerun pass `") {
            let program = rest.trim_end_matches('`');
            if names.is_empty() {
                found.push(FailedTest { program, name: None });
            }
            found.extend(names.drain(..).map(|name| FailedTest { program, name: Some(name) }));
        } else {
            is_in_list = false;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = "\
test a::first ... FAILED
test second ... FAILED

failures:

---- a::first stdout ----
    an indented line of its output

failures:
    a::first
    second

test result: FAILED. 0 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s

error: test failed, to rerun pass `-p node --test node`
     Running unittests src/lib.rs (target/debug/deps/json-1)
fatal runtime error: stack overflow, aborting
error: test failed, to rerun pass `-p json --lib`
error: 2 targets failed:
    `-p node --test node`
    `-p json --lib`
";

    #[test]
    fn each_failed_test_gets_a_command_with_the_variables_of_its_step() {
        let mut step = cargo(&["test", "--workspace", "--", "--skip", "long"]);
        step.env("LARDER_SEEDS", "30");
        let commands: Vec<_> = failures(OUTPUT).iter().filter_map(|test| test.repeated(&step).command).collect();
        let wanted =
            ["node --test node -- --exact a::first", "node --test node -- --exact second", "json --lib -- --skip long"];
        assert_eq!(commands, wanted.map(|end| format!("LARDER_SEEDS=30 cargo test --package=larder -p {end}")));
    }
}
