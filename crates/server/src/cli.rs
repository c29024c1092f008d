//! The command line: flags from the settings table, subcommands and help.
//!
//! `main` passes the subcommands' functions in as `Actions`, so this file needs no sockets and no disks. Each tool
//! defines its own arguments.
//!
//! Invariants: stdout has only the requested output. Errors go to stderr, and the process exits with an `Exit` status.

use crate::dev::{self, DevRequest};
use crate::{kalavara, packaging, redis_server};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use config::exit::Exit;
use config::flags::{attach_switch_values, config_flag, flag, with_data_dir};
use config::redact::without_credentials;
use config::{
    ConfigError, ConfigFile, FILE_VARIABLE, Inputs, Loaded, RedisCommandLine, SettingId, effective_toml, load,
    sample_toml, variables_as_text,
};
use engine::handlers::hello::REDIS_VERSION;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write;
use std::path::PathBuf;
use tools::access_keys::KeysRequest;
use tools::cli::CliRequest;
use tools::cluster::ClusterRequest;
use tools::data_transfer::DataRequest;
use tools::doctor::DoctorRequest;
use tools::import::ImportRequest;
use tools::inspect::RepairRequest;
use tools::verify::VerifyRequest;

/// The version of this release, followed by `+COMMIT` if the build knows its commit.
pub const VERSION: &str = env!("BUILD_VERSION");

/// The settings that `--help` lists.
const COMMON_SETTINGS: &[&str] = &[
    "bind",
    "port",
    "http-port",
    "amqp-port",
    "s3-port",
    "admin-port",
    "data-dir",
    "sync",
    "maxmemory",
    "maxmemory-policy",
    "requirepass",
    "aclfile",
    "cluster-peers",
    "cluster-secret",
    "log-level",
];

/// Which flags the help lists. All of them are accepted either way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Help {
    Common,
    All,
}

impl Help {
    /// clap prints the help while it parses, so the choice is made before.
    fn of(arguments: &[OsString]) -> Help {
        if arguments.iter().any(|argument| argument == "--help-all") { Help::All } else { Help::Common }
    }
}

/// The functions that do the work of each subcommand.
#[derive(Clone, Copy)]
pub struct Actions {
    /// Serves until asked to stop.
    pub serve: fn(Loaded) -> Exit,
    /// Checks a data directory from end to end and writes a report. It changes no data.
    pub check: Option<CheckAction>,
    /// Reports damage, or discards the damaged data. No server may use the directory.
    pub repair: Option<fn(RepairRequest, &mut dyn Write) -> Exit>,
    /// Imports a file of Redis or Valkey and writes a summary. No server may use the directory.
    pub import: Option<ImportAction>,
    /// Shows or changes a cluster, and writes the result.
    pub cluster: Option<ClusterAction>,
    /// Runs a backup, restore or export, and writes the result.
    pub data_transfer: Option<DataAction>,
    /// Shows or changes access keys, and writes the result.
    pub keys: Option<KeysAction>,
    /// Compares a Redis server with a Larder server, and writes the differences.
    pub verify: Option<VerifyAction>,
    /// Asks a server for its health, and writes the findings.
    pub doctor: Option<DoctorAction>,
    /// Sends commands to a server, and writes their replies.
    pub cli: Option<CliAction>,
    /// Runs nodes for development until asked to stop, and writes their addresses.
    pub dev: Option<fn(&DevRequest, &mut dyn Write) -> Exit>,
}

/// Runs `larder doctor` with these settings and writes the findings.
pub type DoctorAction = fn(&DoctorRequest, &Loaded, &mut dyn Write) -> Exit;
type CliAction = fn(&CliRequest, &Loaded, &mut dyn Write) -> Exit;

/// Runs `larder verify` with these settings and writes the result.
pub type VerifyAction = fn(&VerifyRequest, &Loaded, &mut dyn Write) -> Exit;

/// Runs `larder keys` with these settings and writes the result.
pub type KeysAction = fn(KeysRequest, Loaded, &mut dyn Write) -> Exit;

/// Runs `larder backup`, `restore` or `export` with these settings and writes the result.
pub type DataAction = fn(DataRequest, Loaded, &mut dyn Write) -> Exit;

/// Runs `larder cluster` with these settings and writes the result.
pub type ClusterAction = fn(ClusterRequest, Loaded, &mut dyn Write) -> Exit;

/// Checks a directory or a bucket.
pub type CheckAction = fn(PathBuf, &Loaded, &mut dyn Write) -> Exit;
/// Runs an import with these settings and writes its summary.
pub type ImportAction = fn(ImportRequest, Loaded, &mut dyn Write) -> Exit;

/// Runs what the command line asks for. `arguments` starts with the program's name.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    variables: Vec<(OsString, OsString)>,
    actions: Actions,
    out: &mut dyn Write,
) -> Exit {
    // The crates below take the table from `engine`, even to read the settings.
    commands::groups::table();
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.get(1).is_some_and(|first| first == dev::node::SUBCOMMAND) {
        return dev::node::run(variables, actions.serve);
    }
    if let Some(rest) = redis_server::named_arguments(&arguments) {
        return run_as_redis_server("serve", rest, variables, actions, out);
    }
    if let Some((program, rest)) = kalavara::named_arguments(&arguments) {
        return run_as_kalavara(program, rest, variables, actions, out);
    }
    let matches = match command(&actions, Help::of(&arguments)).try_get_matches_from(&arguments) {
        Ok(matches) => matches,
        Err(error) => {
            let (name, rest) = match arguments.get(1).and_then(|first| first.to_str()) {
                Some(name @ ("serve" | "config")) => (name, &arguments[2..]),
                _ => ("serve", arguments.get(1..).unwrap_or_default()),
            };
            let is_for_redis = redis_server::is_meant(rest, &error);
            match command(&actions, Help::of(&arguments)).try_get_matches_from(attach_switch_values(&arguments)) {
                Ok(matches) if !is_for_redis || redis_server::has_cluster_flag(rest) => matches,
                Err(error) if !is_for_redis => return report_parse_error(&error, out),
                _ => return run_as_redis_server(name, rest, variables, actions, out),
            }
        }
    };
    let (name, sub) = matches.subcommand().unwrap_or(("serve", &matches));
    match name {
        "version" => return exit_status(writeln!(out, "larder {VERSION}")),
        "manual" => return exit_status(packaging::manual(command(&actions, Help::All), out)),
        "completions" => {
            let shell = sub.get_one::<Shell>("shell").copied().unwrap_or(Shell::Bash);
            return exit_status(packaging::completions(command(&actions, Help::All), shell, out));
        }
        "dev" => {
            let request = DevRequest::of(sub, [flags_of(&matches), flags_of(sub)].concat());
            return actions.dev.map_or(Exit::Usage, |run| run(&request, out));
        }
        "config" if sub.get_flag("sample") => return exit_status(out.write_all(sample_toml().as_bytes())),
        _ => {}
    }
    // The flags of `larder cluster status` are flags of `status`.
    let innermost = sub.subcommand().map_or(sub, |(_, inner)| inner);
    match load_settings(&matches, innermost, variables) {
        Ok(loaded) => dispatch(name, sub, loaded, actions, out),
        Err(error) => {
            eprintln!("larder: {}", without_credentials(&error.to_string()));
            Exit::Usage
        }
    }
}

/// Runs the subcommand `name`, which is `serve` or `config`, with the arguments of `redis-server`.
fn run_as_redis_server(
    name: &str,
    arguments: &[OsString],
    variables: Vec<(OsString, OsString)>,
    actions: Actions,
    out: &mut dyn Write,
) -> Exit {
    match arguments.first().and_then(|first| first.to_str()) {
        // Scripts look for `v=`.
        Some("-v" | "--version") => {
            return exit_status(writeln!(out, "Larder server v={REDIS_VERSION} larder={VERSION}"));
        }
        Some("-h" | "--help" | "--help-all") => {
            return exit_status(write!(out, "{}", command(&actions, Help::of(arguments)).render_long_help()));
        }
        _ => {}
    }
    match load_redis_settings(arguments, variables) {
        Ok(loaded) => dispatch(name, &ArgMatches::default(), loaded, actions, out),
        Err(problem) => {
            eprintln!("larder: {}", without_credentials(&problem.to_string()));
            Exit::Usage
        }
    }
}

/// Serves with the arguments of kalavara's `master` or `volume`, which begin with its name.
fn run_as_kalavara(
    program: &kalavara::Program,
    arguments: &[OsString],
    variables: Vec<(OsString, OsString)>,
    actions: Actions,
    out: &mut dyn Write,
) -> Exit {
    let matches = match program.command().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => return report_parse_error(&error, out),
    };
    let loaded = file_in(&variables).map(ConfigFile::read).transpose().and_then(|file| {
        let inputs = Inputs { file, variables: variables_as_text(variables)?, ..Inputs::default() };
        let flags = program.settings(&matches, &load(inputs.clone())?.settings);
        load(Inputs { flags, ..inputs })
    });
    let problem = match loaded {
        Ok(loaded) if kalavara::has_foreign_files(&loaded.settings.data_dir()) => format!(
            "{} has files that larder did not write, and it cannot serve those of kalavara; specify a new directory with \
             -d, and copy the values over HTTP",
            loaded.settings.data_dir().display()
        ),
        Ok(loaded) => return (actions.serve)(loaded),
        Err(error) => error.to_string(),
    };
    eprintln!("larder: {}", without_credentials(&problem));
    Exit::Usage
}

fn load_redis_settings(
    arguments: &[OsString],
    variables: Vec<(OsString, OsString)>,
) -> Result<Loaded, Box<dyn std::error::Error>> {
    let texts: Option<Vec<String>> = arguments.iter().map(|argument| argument.to_str().map(str::to_owned)).collect();
    let line = RedisCommandLine::parse(&texts.ok_or("an argument is not UTF-8")?)?;
    let file = line.file.clone().or_else(|| file_in(&variables)).map(ConfigFile::read).transpose()?;
    let variables = variables_as_text(variables)?;
    Ok(load(Inputs { flags: Vec::new(), variables, file, redis_command_line: Some(line) })?)
}

/// The configuration file that the environment names.
fn file_in(variables: &[(OsString, OsString)]) -> Option<PathBuf> {
    variables.iter().find(|(name, _)| name == FILE_VARIABLE).map(|(_, path)| PathBuf::from(path))
}

/// What `check` reads: the data directory, or the URL in its flag, which the setting would take for a relative path.
fn checked_location(sub: &ArgMatches, data_dir: PathBuf) -> PathBuf {
    let flag = sub.try_get_raw("data-dir").ok().flatten().and_then(Iterator::last).map(PathBuf::from);
    flag.filter(|flag| datadir::backup::as_url(flag).is_some()).unwrap_or(data_dir)
}

/// Runs the subcommand `name`, whose arguments are `sub`.
fn dispatch(name: &str, sub: &ArgMatches, loaded: Loaded, actions: Actions, out: &mut dyn Write) -> Exit {
    let data_dir = loaded.settings.data_dir();
    let exit = match name {
        "import" => actions.import.zip(ImportRequest::of(sub)).map(|(import, request)| import(request, loaded, out)),
        "cluster" => actions.cluster.zip(ClusterRequest::of(sub)).map(|(run, request)| run(request, loaded, out)),
        "keys" => actions.keys.zip(KeysRequest::of(sub)).map(|(run, request)| run(request, loaded, out)),
        "verify" => actions.verify.zip(VerifyRequest::of(sub)).map(|(run, request)| run(&request, &loaded, out)),
        "cli" => actions.cli.zip(CliRequest::of(sub)).map(|(run, request)| run(&request, &loaded, out)),
        "doctor" => actions.doctor.zip(DoctorRequest::of(sub)).map(|(run, request)| run(&request, &loaded, out)),
        "backup" | "restore" | "export" | "promote" | "demote" => actions
            .data_transfer
            .zip(DataRequest::of(name, sub))
            .map(|(data_transfer, request)| data_transfer(request, loaded, out)),
        "check" => actions.check.map(|check| check(checked_location(sub, data_dir), &loaded, out)),
        "repair" => actions.repair.map(|repair| repair(RepairRequest::of(sub, data_dir), out)),
        "config" => {
            for warning in &loaded.warnings {
                eprintln!("larder: {}", without_credentials(warning));
            }
            Some(exit_status(write!(out, "{}", effective_toml(&loaded.settings))))
        }
        _ => Some((actions.serve)(loaded)),
    };
    exit.unwrap_or(Exit::Usage)
}

/// Help and version go to `out`, usage errors to stderr.
fn report_parse_error(error: &clap::Error, out: &mut dyn Write) -> Exit {
    if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return exit_status(write!(out, "{}", error.render()));
    }
    eprint!("{}", without_credentials(&error.render().to_string()));
    Exit::Usage
}

fn exit_status(result: std::io::Result<()>) -> Exit {
    if result.is_ok() { Exit::Success } else { Exit::Failed }
}

fn load_settings(
    root: &ArgMatches,
    sub: &ArgMatches,
    variables: Vec<(OsString, OsString)>,
) -> Result<Loaded, ConfigError> {
    let named = |matches: &ArgMatches| matches.try_get_one::<PathBuf>("config").ok().flatten().cloned();
    let path = named(sub).or_else(|| named(root)).or_else(|| file_in(&variables));
    let file = path.map(ConfigFile::read).transpose()?;
    let mut flags = flags_of(root);
    if !std::ptr::eq(root, sub) {
        flags.extend(flags_of(sub));
    }
    // These only connect. In a container, they see the server's `LARDER_BIND`, but not its command line.
    if matches!(root.subcommand_name(), Some("cli" | "doctor")) {
        flags.push((SettingId::of("allow-unprotected"), "yes".to_owned()));
    }
    load(Inputs { flags, variables: variables_as_text(variables)?, file, redis_command_line: None })
}

fn flags_of(matches: &ArgMatches) -> Vec<(SettingId, String)> {
    let given = |id: SettingId| {
        let words = matches.try_get_many::<String>(id.row().name).ok().flatten()?;
        Some((id, words.cloned().collect::<Vec<_>>().join(" ")))
    };
    SettingId::all().filter_map(given).collect()
}

/// The whole command line. Subcommands without a function are left out.
fn command(actions: &Actions, help: Help) -> Command {
    let mut root = with_settings(Command::new("larder"), help)
        .version(VERSION)
        .about("A durable database with Redis's data types, queues and blobs in a single binary")
        .long_about(ABOUT)
        .after_help(examples(help))
        .subcommand_help_heading("Commands")
        .subcommand_value_name("COMMAND")
        .subcommand(with_settings(Command::new("serve"), help).about("Run the server (the default command)"))
        .subcommand(
            with_settings(Command::new("config"), help)
                .about("Print the effective configuration and the source of each value")
                .arg(
                    Arg::new("sample")
                        .long("sample")
                        .action(ArgAction::SetTrue)
                        .help("Print a sample configuration file that describes every setting"),
                ),
        );
    if actions.dev.is_some() {
        root = root.subcommand(DevRequest::command());
    }
    if actions.cli.is_some() {
        root = root.subcommand(CliRequest::command());
    }
    if actions.check.is_some() {
        root = root.subcommand(
            with_data_dir(Command::new("check"))
                .about("Check a data directory, backup or archive for corruption")
                .after_help("For backups in a bucket, give --data-dir an s3:// URL."),
        );
    }
    if actions.doctor.is_some() {
        root = root.subcommand(DoctorRequest::command());
    }
    if actions.repair.is_some() {
        root = root.subcommand(RepairRequest::command());
    }
    if actions.import.is_some() {
        root = root.subcommand(ImportRequest::command());
    }
    if actions.verify.is_some() {
        root = root.subcommand(VerifyRequest::command());
    }
    if actions.cluster.is_some() {
        root = root.subcommand(ClusterRequest::command());
    }
    if actions.data_transfer.is_some() {
        root = root.subcommands(DataRequest::commands());
    }
    if actions.keys.is_some() {
        root = root.subcommand(KeysRequest::command());
    }
    let shell = Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell));
    root.subcommand(Command::new("completions").about("Print a shell completion script").arg(shell))
        .subcommand(Command::new("manual").about("Print the manual page, for `man -l -`"))
        .subcommand(Command::new("version").about("Print the version"))
}

fn with_settings(command: Command, help: Help) -> Command {
    let rows = SettingId::all().map(SettingId::row).filter(|row| row.is_real());
    let flags = rows.map(|row| flag(row).hide(help == Help::Common && !COMMON_SETTINGS.contains(&row.name)));
    let help_all = Arg::new("help-all").long("help-all").action(ArgAction::HelpLong).help("Print help with all flags");
    let command = command.arg(config_flag()).arg(help_all).args(flags);
    match help {
        Help::Common => command.after_help(COMMON_ONLY),
        Help::All => command,
    }
}

const COMMON_ONLY: &str = "These are the common flags. --help-all lists all.";

const ABOUT: &str = "\
Larder is a durable key-value database with Redis's data types, a message queue and a blob store in a single binary. \
It speaks RESP, HTTP, AMQP and S3. \
Every acknowledged write survives a process crash; --sync controls whether it also survives a power failure. \
At the memory limit, values spill to disk and no data is lost.

No configuration is required. Each setting is available as a flag (--log-level), an environment variable \
(LARDER_LOG_LEVEL), a key in the TOML file (log-level = \"info\") and a parameter of CONFIG GET and CONFIG SET. \
Flags take precedence over environment variables, which take precedence over the file. \
To read a secret from a file, append _FILE to its variable (LARDER_REQUIREPASS_FILE).";

fn examples(help: Help) -> String {
    let mut text = String::from(
        "Examples:
  larder                                        listen on 127.0.0.1:6379, store data in ./larder-data
  larder dev                                    a temporary server with Redis, HTTP, AMQP and S3
  larder cli                                    a prompt for the server on this machine
  larder --data-dir /srv/larder --sync always   flush every write to disk before replying
  larder --maxmemory 4gb                        keep 4 GiB in memory and the rest on disk
  larder --config /etc/larder.toml              read settings from a TOML file or a redis.conf
  LARDER_REQUIREPASS=secret larder --bind '*'   accept connections from other machines
  larder redis.conf --appendonly yes            accept the command line of redis-server
  larder master -v http://volume1:7000          accept those of kalavara's master and volume
  larder config                                 print the effective configuration

Exit statuses:
",
    );
    for exit in Exit::ALL {
        let _ = writeln!(text, "  {}  {}", exit.status(), exit.meaning());
    }
    if help == Help::Common {
        let _ = write!(text, "\n{COMMON_ONLY}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_cli(line: &str, variables: &[(&str, &str)], actions: Actions) -> (Exit, String) {
        let variables = variables.iter().map(|(name, text)| (name.into(), text.into())).collect();
        let mut out = Vec::new();
        let exit = run(line.split_whitespace().map(OsString::from), variables, actions, &mut out);
        (exit, String::from_utf8(out).unwrap())
    }

    /// Succeeds if the expected port arrives, so that the status shows whether flags were read.
    fn serve(loaded: Loaded) -> Exit {
        if loaded.settings.port() == 7000 { Exit::Success } else { Exit::Failed }
    }

    fn check(data_dir: PathBuf, _: &Loaded, out: &mut dyn Write) -> Exit {
        exit_status(writeln!(out, "{}", data_dir.display()))
    }

    fn repair(request: RepairRequest, out: &mut dyn Write) -> Exit {
        exit_status(writeln!(out, "{:?}", request.salvage))
    }

    fn import(request: ImportRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
        let ImportRequest { source, target } = request;
        exit_status(writeln!(out, "{} {target:?} {}", source.display(), loaded.settings.data_dir().display()))
    }

    fn print_cluster_request(request: ClusterRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
        let address = request.server.map_or_default(|server| server.address(&loaded.settings));
        exit_status(writeln!(out, "{address} {:?}", request.task))
    }

    fn print_data_request(request: DataRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
        if let DataRequest::Backup { server, target, .. } = &request {
            return exit_status(writeln!(out, "{} {}", server.address(&loaded.settings), target.display()));
        }
        exit_status(writeln!(out, "{} {request:?}", loaded.settings.port()))
    }

    const ALL: Actions = Actions {
        serve,
        check: Some(check),
        repair: Some(repair),
        import: Some(import),
        cluster: Some(print_cluster_request),
        data_transfer: Some(print_data_request),
        keys: None,
        verify: None,
        doctor: None,
        cli: Some(|request, _, out| exit_status(writeln!(out, "{request:?}"))),
        dev: Some(|request, out| exit_status(writeln!(out, "{request:?}"))),
    };
    const SERVE_ONLY: Actions = Actions {
        serve,
        check: None,
        repair: None,
        import: None,
        cluster: None,
        data_transfer: None,
        keys: None,
        verify: None,
        doctor: None,
        cli: None,
        dev: None,
    };

    #[test]
    fn the_definition_is_consistent() {
        command(&ALL, Help::Common).debug_assert();
        command(&ALL, Help::All).debug_assert();
    }

    #[test]
    fn serving_is_what_happens_unless_something_else_is_asked_for() {
        for line in ["larder --port 7000", "larder serve --port=7000", "larder --port 7000 serve"] {
            assert_eq!(run_cli(line, &[], ALL).0, Exit::Success, "{line}");
        }
        assert_eq!(run_cli("larder", &[("LARDER_PORT", "7000")], ALL).0, Exit::Success);
        assert_eq!(run_cli("larder", &[], ALL).0, Exit::Failed, "another port than expected");
    }

    #[test]
    fn config_prints_what_is_in_effect_and_why() {
        let line = "larder config --bind 127.0.0.1 --bind ::1 --slowlog-log-slower-than -1 --allow-unprotected";
        let (exit, text) = run_cli(line, &[("LARDER_SYNC", "always")], ALL);
        assert_eq!(exit, Exit::Success);
        for (start, end) in [
            ("bind = \"127.0.0.1 ::1\" ", "# flag"),
            ("slowlog-log-slower-than = -1 ", "# flag"),
            ("allow-unprotected = true ", "# flag"),
            ("sync = \"always\" ", "# environment LARDER_SYNC"),
            ("port = 6379 ", "# default"),
        ] {
            assert!(text.lines().any(|line| line.starts_with(start) && line.ends_with(end)), "{start} in {text}");
        }
    }

    #[test]
    fn the_command_line_of_redis_server_is_recognized() {
        for line in [
            "/usr/bin/redis-server --port 1 --port 7000",
            "larder valkey-server --port 7000",
            "larder serve --dir x --port 7000",
            "larder --save --port 7000",
            "larder --port 7000 --bind 127.0.0.1 -::1",
        ] {
            assert_eq!(run_cli(line, &[], ALL).0, Exit::Success, "{line}");
        }
        assert_eq!(run_cli("larder --prot 7000", &[], ALL).0, Exit::Usage);
    }

    #[test]
    fn check_and_repair_get_the_directory_and_the_sacrifice() {
        assert_eq!(run_cli("larder check --data-dir /srv/x", &[], ALL), (Exit::Success, "/srv/x\n".to_owned()));
        assert_eq!(run_cli("larder repair", &[], ALL).1, "None\n");
        assert_eq!(run_cli("larder repair --report", &[], ALL).1, "None\n");
        assert_eq!(run_cli("larder repair --salvage records", &[], ALL).1, "Some(Records)\n");
        assert_eq!(run_cli("larder repair --salvage tail", &[], ALL).1, "Some(Tail)\n");
        assert_eq!(run_cli("larder repair --salvage everything", &[], ALL).0, Exit::Usage);
        assert_eq!(run_cli("larder repair --report --salvage tail", &[], ALL).0, Exit::Usage);
    }

    #[test]
    fn import_gets_the_source_and_what_becomes_of_keys_there() {
        assert_eq!(
            run_cli("larder import a.rdb --data-dir /srv/x", &[], ALL),
            (Exit::Success, "a.rdb Empty /srv/x\n".to_owned())
        );
        assert_eq!(run_cli("larder import --merge a.rdb --data-dir /d", &[], ALL).1, "a.rdb Merge /d\n");
        assert_eq!(
            run_cli("larder import a.rdb --replace --maxmemory 1gb --data-dir /d", &[], ALL).1,
            "a.rdb Replace /d\n"
        );
        for line in
            ["larder import", "larder import a b", "larder import a --merge --replace", "larder import a --port 1"]
        {
            assert_eq!(run_cli(line, &[], ALL).0, Exit::Usage, "{line}");
        }
        let (exit, help) = run_cli("larder import --help", &[], ALL);
        assert_eq!(exit, Exit::Success);
        assert!(help.contains("appendonlydir") && help.contains("--replace"), "{help}");
    }

    #[test]
    fn cluster_commands_have_a_host_and_a_port() {
        assert_eq!(run_cli("larder cluster status", &[], ALL).1, "127.0.0.1:6379 Status\n");
        for (line, may_lose_blobs) in
            [("larder cluster remove 3 --port 7000", false), ("larder cluster remove 3 --lose-blobs --port 7000", true)]
        {
            let expected = format!("127.0.0.1:7000 Remove {{ id: \"3\", may_lose_blobs: {may_lose_blobs} }}\n");
            assert_eq!(run_cli(line, &[], ALL).1, expected);
        }
        assert_eq!(run_cli("larder cluster transfer --host b", &[], ALL).1, "b:6379 Transfer(None)\n");
        assert_eq!(run_cli("larder cluster transfer 2", &[], ALL).1, "127.0.0.1:6379 Transfer(Some(\"2\"))\n");
        let rescue = " Rescue(Rescue { mode: Alone, shards: None, is_forced: false })\n";
        assert_eq!(run_cli("larder cluster rescue --data-dir /srv/x", &[], ALL).1, rescue);
        for line in
            ["larder cluster", "larder cluster remove", "larder cluster leave", "larder cluster rescue --port 1"]
        {
            assert_eq!(run_cli(line, &[], ALL).0, Exit::Usage, "{line}");
        }
    }

    #[test]
    fn copies_go_where_the_command_line_says() {
        assert_eq!(run_cli("larder backup /b --port 7000", &[], ALL).1, "127.0.0.1:7000 /b\n");
        assert_eq!(
            run_cli("larder restore /b --data-dir /d", &[], ALL).1,
            "6379 Restore { source: \"/b\", until: None, history: None }\n"
        );
        let until = run_cli("larder restore /b --until 1970-01-01T00:01:00Z", &[], ALL).1;
        assert!(until.ends_with("until: Some(Millisecond(60999)), history: None }\n"), "{until}");
        for (line, part) in [
            (
                "larder export a.rdb",
                "is_offline: false, is_json: false, contents: Contents { version: ReaderVersion { max: None",
            ),
            (
                "larder export a.rdb --data-dir /d --rdb-version 10",
                "is_offline: true, is_json: false, contents: Contents { version: ReaderVersion { max: Some(10)",
            ),
            ("larder export - --format json --port 1", "is_offline: false, is_json: true"),
        ] {
            assert!(run_cli(line, &[], ALL).1.contains(part), "{line}");
        }
        for line in [
            "larder backup",
            "larder export a --data-dir d --port 1",
            "larder export a --rdb-version 9",
            "larder restore a --until noon",
        ] {
            assert_eq!(run_cli(line, &[], ALL).0, Exit::Usage, "{line}");
        }
    }

    #[test]
    fn what_nobody_does_is_not_offered() {
        assert_eq!(run_cli("larder import a.rdb", &[], SERVE_ONLY).0, Exit::Usage);
        assert_eq!(run_cli("larder check", &[], SERVE_ONLY).0, Exit::Usage);
        assert!(!run_cli("larder --help", &[], SERVE_ONLY).1.contains("repair "));
    }

    #[test]
    fn a_wrong_command_line_ends_with_the_status_for_it() {
        let lines = [
            "larder --no-such-flag",
            "larder --port x",
            "larder --port 1 --port 2",
            "larder --bind 10.0.0.1",
            "larder --config /no/such/file.toml",
            "larder check --port 1",
        ];
        for line in lines {
            assert_eq!(run_cli(line, &[], ALL).0, Exit::Usage, "{line}");
        }
    }

    #[test]
    fn a_variable_that_is_not_utf_8_is_refused_and_never_ignored() {
        use std::os::unix::ffi::OsStringExt;
        let latin1 = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        let exit = |name: &str, line: &str| {
            let variables = vec![(name.into(), latin1(b"k\xe4se")), ("LARDER_PORT".into(), "7000".into())];
            run(line.split(' ').map(OsString::from), variables, ALL, &mut Vec::new())
        };
        for name in ["LARDER_REQUIREPASS", "LARDER_DATA_DIR", "LARDER_CONFIG"] {
            assert_eq!(exit(name, "larder"), Exit::Usage, "{name}");
        }
        assert_eq!(exit("OTHER", "larder"), Exit::Success);
        assert_eq!(exit("LARDER_REQUIREPASS", "larder version"), Exit::Success);
        let problem =
            variables_as_text(vec![("LARDER_REQUIREPASS".into(), latin1(b"k\xe4se"))]).unwrap_err().to_string();
        assert!(
            problem.starts_with("the variable LARDER_REQUIREPASS is not UTF-8") && !problem.contains('k'),
            "{problem}"
        );
    }

    #[test]
    fn help_names_every_setting_group_and_status() {
        let (exit, help) = run_cli("larder --help-all", &[], ALL);
        assert_eq!(exit, Exit::Success);
        for id in SettingId::all().filter(|id| id.row().is_real()) {
            assert!(help.contains(&format!("--{}", id.row().name)), "{}", id.row().name);
            assert!(help.contains(&format!("{}:\n", id.row().group.title())));
        }
        assert!(Exit::ALL.iter().all(|exit| help.contains(exit.meaning())));
        assert_eq!(run_cli("larder version", &[], ALL).1, format!("larder {VERSION}\n"));
    }

    #[test]
    fn the_common_settings_exist() {
        let help = run_cli("larder serve --help", &[], ALL).1;
        for name in COMMON_SETTINGS {
            assert!(help.contains(&format!("--{name} <")), "{name}");
        }
    }

    #[test]
    fn what_packages_install_names_every_setting() {
        let manual = run_cli("larder manual", &[], ALL).1;
        let sample = run_cli("larder config --sample", &[("LARDER_PORT", "7")], ALL).1;
        let shells = ["bash", "zsh", "fish"].map(|shell| run_cli(&format!("larder completions {shell}"), &[], ALL).1);
        for name in SettingId::all().map(SettingId::row).filter(|row| row.is_real()).map(|row| row.name) {
            assert!(manual.contains(&name.replace('-', "\\-")), "{name} in the manual");
            assert!(sample.contains(&format!("\n#{name} = ")), "{name} in the sample");
            assert!(shells.iter().all(|text| text.contains(name)), "{name} in completions");
        }
        assert_eq!(run_cli("larder completions tcsh", &[], ALL).0, Exit::Usage);
    }
}
