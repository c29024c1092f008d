//! The last lines of a failed run: each failed step and test, with a command for the shell that repeats it.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, ExitStatus};

/// A step or a test that has failed.
#[derive(Debug, PartialEq, Eq)]
pub struct Failed {
    /// Its name, and its error if that is known.
    pub what: String,
    /// Repeats it, at the root of the repository.
    pub command: Option<String>,
}

impl Failed {
    /// A failure that `command` repeats.
    pub fn new(what: String, command: &Command) -> Failed {
        Failed { what, command: Some(command_line(command)) }
    }

    /// A step whose program has ended with `status`.
    pub fn step(name: &str, status: ExitStatus, command: &Command) -> Failed {
        Failed::new(format!("step `{name}`: {status}"), command)
    }
}

/// Returns the text that lists `failed`.
pub fn report(failed: &[Failed]) -> String {
    let mut text = "the following has failed. Each command repeats what stands above it.".to_owned();
    let inherited: Vec<String> = std::env::vars_os().filter_map(|(name, value)| inherited(&name, &value)).collect();
    if !inherited.is_empty() {
        let _ = write!(text, " First run:\n    export {}", inherited.join(" "));
    }
    for Failed { what, command } in failed {
        let _ = write!(text, "\nFAILED {what}");
        if let Some(command) = command {
            let _ = write!(text, "\n    {command}");
        }
    }
    text
}

/// Returns the assignment for a variable that the scripts in `.ci` set. Others may hold secrets.
fn inherited(name: &OsStr, value: &OsStr) -> Option<String> {
    const NAMES: &[&str] =
        &["CARGO_INCREMENTAL", "LARDER_EEDA40F", "LARDER_OLD", "LARDER_STRICT_SKIPS", "LARDER_TEST_PEERS"];
    let name = name.to_str()?;
    if name == "PATH" {
        let tools = std::env::split_paths(value).find(|dir| dir.ends_with("target/tools/bin"))?;
        return Some(format!("PATH={}:$PATH", quoted(tools.as_os_str())));
    }
    NAMES.contains(&name).then(|| format!("{name}={}", quoted(value)))
}

fn command_line(command: &Command) -> String {
    let variables = command.get_envs().filter(|(name, _)| *name != "CARGO_TARGET_DIR");
    let assignments = variables.filter_map(|(name, value)| Some(format!("{}={}", name.display(), quoted(value?))));
    let program = Path::new(command.get_program());
    let program = if program.ends_with("cargo") { "cargo".to_owned() } else { quoted(program.as_os_str()) };
    let line = assignments.chain([program]).chain(command.get_args().map(quoted)).collect::<Vec<_>>().join(" ");
    // The root is where the workspace's manifest is.
    match command.get_current_dir().filter(|dir| !dir.join("Cargo.lock").exists()) {
        Some(dir) => format!("(cd {} && {line})", quoted(dir.as_os_str())),
        None => line,
    }
}

fn quoted(word: &OsStr) -> String {
    let word = word.to_string_lossy();
    let is_plain = !word.is_empty() && word.chars().all(|one| one.is_ascii_alphanumeric() || "-_=:./,".contains(one));
    if is_plain { word.into_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shell_runs_the_same_command() {
        let mut command = Command::new("sh");
        command.args(["-c", r#"pwd; printf '<%s>' "$SOME" "$@""#, "sh", "", "test[a b]", "it's", "$HOME", "*"]);
        command.env("SOME", "x y").current_dir("/");
        let repeated = Command::new("sh").args(["-c", &command_line(&command)]).output().expect("sh runs");
        assert_eq!(String::from_utf8_lossy(&repeated.stdout), "/\n<x y><><test[a b]><it's><$HOME><*>");
    }

    #[test]
    fn only_the_variables_of_the_scripts_are_shown() {
        let shown = |name: &str, value: &str| inherited(name.as_ref(), value.as_ref());
        assert_eq!(shown("LARDER_OLD", "/a b").as_deref(), Some("LARDER_OLD='/a b'"));
        assert_eq!(shown("PATH", "/x/target/tools/bin:/bin").as_deref(), Some("PATH=/x/target/tools/bin:$PATH"));
        assert_eq!([shown("PATH", "/bin"), shown("LARDER_REQUIREPASS", "secret")], [None, None]);
    }
}
