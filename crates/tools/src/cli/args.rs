//! The arguments of `larder cli`. They have the same names as in `redis-cli`.

use super::print::Format;
use super::scan::Scan;
use crate::remote::{ConnectOptions, Url};
use clap::{Arg, ArgGroup, ArgMatches, Command, value_parser};
use config::flags::switch;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

/// The default of `--pipe-timeout`.
const PIPE_SECONDS_MAX: u32 = 30;

/// Where the commands come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The standard input, or the prompt.
    Lines,
    Command(Vec<Vec<u8>>),
    /// The file of a script, and its arguments.
    Eval(PathBuf, Vec<Vec<u8>>),
    Pipe,
    Scan(Scan),
    BigKeys(Scan),
}

/// What `larder cli` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CliRequest {
    pub(super) server: ConnectOptions,
    pub(super) db: u32,
    pub(super) format: Format,
    pub(super) uses_resp3: bool,
    pub(super) has_history: bool,
    /// The standard input is the last argument of the command.
    pub(super) appends_input: bool,
    pub(super) reply_time_max: Option<Duration>,
    pub(super) mode: Mode,
}

impl CliRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        ConnectOptions::add_to(Command::new("cli"))
            .disable_help_flag(true)
            .mut_arg("connect-host", |host| host.short('h'))
            .arg(Arg::new("help").long("help").action(clap::ArgAction::Help).help("Print help"))
            .about("Run one command, the lines of the standard input, or an interactive prompt")
            .args([
                Arg::new("url")
                    .short('u')
                    .long("url")
                    .value_name("URL")
                    .value_parser(Url::parse)
                    .conflicts_with_all(["connect-host", "connect-port"])
                    .help_heading("Connection")
                    .help("Server as redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS"),
                Arg::new("db").short('n').long("db").value_name("N").value_parser(value_parser!(u32)).help("Database"),
                switch("raw")
                    .help("Print strings as they are, one on each line; the default if the output is not a terminal"),
                switch("no-raw").conflicts_with("raw").help("Print types and quotes; the default in a terminal"),
                switch("json")
                    .conflicts_with_all(["raw", "no-raw"])
                    .help("Print each reply as a line of JSON; implies --resp3"),
                switch("resp3").short('3').help("Use RESP3, in which replies have maps, sets and doubles"),
                switch("stdin")
                    .short('x')
                    .requires("words")
                    .help("Read the command's last argument from the standard input"),
                switch("no-history").help("Neither read nor write ~/.larder_history"),
                Arg::new("words")
                    .value_name("COMMAND")
                    .num_args(1..)
                    .trailing_var_arg(true)
                    .value_parser(value_parser!(OsString))
                    .help("The command and its arguments. Options must come before it"),
            ])
            .args(mode_args())
            .group(ArgGroup::new("mode").args(["eval", "pipe", "scan", "bigkeys"]))
            .group(ArgGroup::new("scanning").args(["scan", "bigkeys"]))
            .after_help(HELP)
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        let (mut server, url) = (ConnectOptions::of(matches)?, matches.get_one::<Url>("url"));
        url.inspect(|url| server.apply(url));
        let format = if matches.get_flag("json") {
            Format::Json
        } else if matches.get_flag("raw") || !(matches.get_flag("no-raw") || std::io::stdout().is_terminal()) {
            Format::Raw
        } else {
            Format::Typed
        };
        let seconds = matches.get_one("pipe-timeout").copied().unwrap_or(PIPE_SECONDS_MAX);
        Some(CliRequest {
            server,
            db: matches.get_one("db").copied().or(url.map(|url| url.db)).unwrap_or(0),
            format,
            uses_resp3: matches.get_flag("resp3") || format == Format::Json,
            has_history: !matches.get_flag("no-history"),
            appends_input: matches.get_flag("stdin"),
            reply_time_max: (matches.get_flag("pipe") && seconds != 0).then(|| Duration::from_secs(seconds.into())),
            mode: mode_of(matches),
        })
    }
}

fn mode_args() -> [Arg; 8] {
    let option = |name: &'static str, value| Arg::new(name).long(name).value_name(value);
    let of_scan = |name, value| option(name, value).requires("scanning").conflicts_with_all(["words", "eval", "pipe"]);
    [
        option("eval", "FILE")
            .value_parser(value_parser!(PathBuf))
            .help("Run the Lua script in FILE. Its keys follow, then a comma between spaces, then its other arguments"),
        switch("pipe")
            .conflicts_with_all(["words", "stdin", "json"])
            .help("Send the standard input, in RESP or as lines, in batches; print only errors and totals"),
        option("pipe-timeout", "SECONDS")
            .value_parser(value_parser!(u32))
            .requires("pipe")
            .conflicts_with_all(["words", "eval", "scan", "bigkeys"])
            .help(format!("With --pipe, the longest wait for a reply; 0 for no limit [default: {PIPE_SECONDS_MAX}]")),
        switch("scan").conflicts_with_all(["words", "stdin"]).help("List the keys of the database"),
        switch("bigkeys")
            .conflicts_with_all(["words", "stdin", "json"])
            .help("Find the key with the most elements of each type"),
        of_scan("pattern", "PATTERN")
            .allow_hyphen_values(true)
            .value_parser(value_parser!(OsString))
            .help("With --scan or --bigkeys, visit only the keys that match"),
        of_scan("count", "N").value_parser(value_parser!(u32).range(1..)).help("The COUNT of each SCAN"),
        of_scan("interval", "SECONDS")
            .short('i')
            .value_parser(parse_seconds)
            .help("Pause after each SCAN of --scan, or after every 100 of --bigkeys"),
    ]
    .map(|arg| arg.help_heading("Modes"))
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.ok_or("expected a number of seconds, such as 0.1")
}

fn mode_of(matches: &ArgMatches) -> Mode {
    let bytes = |word: &OsString| word.as_encoded_bytes().to_vec();
    let words: Vec<Vec<u8>> = matches.get_many("words").into_iter().flatten().map(bytes).collect();
    let scan = Scan {
        pattern: matches.get_one("pattern").map(bytes),
        count: matches.get_one("count").copied(),
        pause: matches.get_one("interval").copied().unwrap_or_default(),
    };
    match matches.get_one::<PathBuf>("eval") {
        Some(path) => Mode::Eval(path.clone(), words),
        None if matches.get_flag("pipe") => Mode::Pipe,
        None if matches.get_flag("scan") => Mode::Scan(scan),
        None if matches.get_flag("bigkeys") => Mode::BigKeys(scan),
        None if words.is_empty() => Mode::Lines,
        None => Mode::Command(words),
    }
}

const HELP: &str = "\
Except at the prompt, the exit status is 1 if any reply is an error.

Examples:
  larder cli                                    a prompt with history, completion and hints
  larder cli SET greeting hello
  larder cli --json HGETALL user:1
  larder cli -x BLOB PUT notes a.txt < a.txt
  larder cli SUBSCRIBE news                     print messages until Ctrl-C
  larder cli < commands.txt                     one command on each line
  larder cli --scan --pattern 'user:*'
  larder cli --eval move.lua from to , 25       two keys and one other argument";
