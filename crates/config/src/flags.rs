//! Command-line flags for settings, shared by the server and its tools.

use crate::{FILE_VARIABLE, Kind, Setting, SettingId, values_of};
use clap::{Arg, ArgAction, Command, value_parser};
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;

/// An option without a value.
pub fn switch(name: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue)
}

/// The flag of a setting, listed among the options of a tool.
pub fn setting(name: &str) -> Arg {
    flag(SettingId::of(name).row()).help_heading(None::<&str>)
}

/// Adds `--config` and `--data-dir`.
pub fn with_data_dir(command: Command) -> Command {
    command.arg(config_flag()).arg(setting("data-dir"))
}

/// The flag `--config`.
pub fn config_flag() -> Arg {
    Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help(format!("Configuration file: TOML, or a redis.conf [variable: {FILE_VARIABLE}]"))
}

/// The flag of a setting. `config::load` checks the values, so the errors are the same wherever a value comes from.
pub fn flag(row: &'static Setting) -> Arg {
    let arg = Arg::new(row.name).long(row.name).help(help_of(row)).help_heading(row.group.title());
    match &row.kind {
        Kind::Flag => arg.num_args(0..=1).require_equals(true).default_missing_value("yes").value_name("yes|no"),
        Kind::Words(_) => arg.action(ArgAction::Append).value_name("WORDS"),
        Kind::Choice(_) => arg.value_name("WORD"),
        Kind::PowerOfTwo { .. } => arg.value_name("N"),
        Kind::Integer { .. } => arg.value_name("N").allow_negative_numbers(true),
        Kind::Bytes { .. } | Kind::BytesOrPercent => arg.value_name("BYTES"),
        Kind::Path => arg.value_name("DIR"),
        Kind::File => arg.value_name("FILE"),
        Kind::Location => arg.value_name("DIR|URL"),
        Kind::Text => arg.value_name("TEXT"),
        Kind::Lines(_) => arg.value_name("LINES"),
    }
}

/// Rewrites `--flag yes` as `--flag=yes`, and likewise `no`, for all yes-or-no settings. The parser cannot accept any word after
/// such a flag, because that may be a subcommand or a path.
pub fn attach_switch_values(arguments: &[OsString]) -> Vec<OsString> {
    let is_switch = |argument: &OsString| {
        let id = argument.to_str().and_then(|flag| SettingId::find_own(flag.strip_prefix("--")?));
        id.is_some_and(|id| matches!(id.row().kind, Kind::Flag))
    };
    let mut attached: Vec<OsString> = Vec::new();
    for argument in arguments {
        let is_value = argument.eq_ignore_ascii_case("yes") || argument.eq_ignore_ascii_case("no");
        if let Some(flag) = attached.last_mut().filter(|flag| is_value && is_switch(flag)) {
            flag.push("=");
            flag.push(argument);
        } else {
            attached.push(argument.clone());
        }
    }
    attached
}

fn help_of(row: &Setting) -> String {
    let mut help = row.summary.to_owned();
    if matches!(row.kind, Kind::Choice(choices) if 3 < choices.len()) {
        let _ = write!(help, ": {}", values_of(row).replace('`', "").replace(' ', ", "));
    }
    if !row.default.is_empty() {
        let _ = write!(help, " [default: {}]", row.default);
    }
    help
}
