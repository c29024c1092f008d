//! Prints settings for `larder config`, and generates the reference in `docs/configuration.md`.
//!
//! The command line's help is generated from the same rows by `flags.rs`.

use crate::exit::Exit;
use crate::kind::{Kind, Spelling, words_of};
use crate::rewrite::toml_line;
use crate::settings::{Settings, Source};
use crate::size::format_bytes;
use crate::{Group, Reload, Setting, SettingId};
use std::fmt::Write;

/// The column of the comment that says where a value comes from.
const SOURCE_COLUMN: usize = 48;
/// Replaces a secret that is set. This text is refused as a value, because anybody could guess such a password.
pub(super) const MASK: &str = "(set, not shown)";

/// The settings in force as a configuration file. Each line says where its value comes from. Secrets are masked.
/// Parameters without effect appear only if they are set.
pub fn effective_toml(settings: &Settings) -> String {
    let mut text = String::new();
    for group in Group::ALL {
        let is_shown = |id: &SettingId| {
            id.row().group == group && (id.row().is_real() || settings.entry(*id).source != Source::Default)
        };
        let lines: Vec<String> = SettingId::all().filter(is_shown).map(|id| effective_line(settings, id)).collect();
        if !lines.is_empty() {
            let _ = write!(text, "# {}\n{}\n", group.title(), lines.concat());
        }
    }
    text
}

fn effective_line(settings: &Settings, id: SettingId) -> String {
    let entry = settings.entry(id);
    let line = if id.row().is_secret() && !entry.value.text.is_empty() {
        format!("{} = \"{MASK}\"", id.row().name)
    } else {
        crate::redact::without_credentials(toml_line(id, &entry.value).trim_end()).into_owned()
    };
    format!("{line:SOURCE_COLUMN$} # {}\n", entry.source)
}

/// A configuration file that explains every setting. All lines are comments, so it changes nothing as it is.
pub fn sample_toml() -> String {
    let mut text = String::from(SAMPLE_HEAD);
    for group in &Group::ALL[..Group::ALL.len() - 1] {
        let _ = write!(text, "\n\n## {}\n", group.title());
        for id in SettingId::all().filter(|id| id.row().group == *group) {
            let row = id.row();
            let default = row.kind.parse(row.default, "", Spelling::Larder).map(|value| toml_line(id, &value));
            let line = default.unwrap_or_else(|_| format!("{} = \"\"\n", row.name));
            let _ = write!(text, "\n# {}. Values: {}.\n#{line}", row.summary, values_of(row).replace('`', ""));
        }
    }
    text
}

/// The contents of `docs/configuration.md`.
pub fn reference_markdown() -> String {
    let mut text = String::from(INTRODUCTION);
    for group in &Group::ALL[..Group::ALL.len() - 1] {
        let _ = write!(text, "\n## {}\n\n{TABLE_HEAD}", group.title());
        text.extend(rows_of(*group).map(reference_row));
    }
    text.push_str(COMPATIBILITY);
    text.extend(rows_of(Group::Compatibility).map(accepted_row));
    text.push_str(EXITS);
    for exit in Exit::ALL {
        let _ = writeln!(text, "| {} | {} |", exit.status(), exit.meaning());
    }
    text.push_str(SIGNALS);
    text
}

fn rows_of(group: Group) -> impl Iterator<Item = &'static Setting> {
    SettingId::all().map(SettingId::row).filter(move |row| row.group == group)
}

fn reference_row(row: &Setting) -> String {
    let reload = if matches!(row.reload, Reload::Live | Reload::Shared) { "yes" } else { "no" };
    let scope = if row.is_shared() { "cluster" } else { "node" };
    let others = row.also.iter().fold(String::new(), |text, name| text + &format!(" (CONFIG also: `{name}`)"));
    let (name, values, default) = (row.name, values_of(row), shown_default(row));
    format!("| `{name}` | {values} | {default} | {reload} | {scope} | {}{others} |\n", row.summary)
}

fn accepted_row(row: &Setting) -> String {
    let names: Vec<String> = [row.name].iter().chain(row.also).map(|name| format!("`{name}`")).collect();
    let settable = if row.reload == Reload::Live { "yes" } else { "no" };
    format!("| {} | {} | {} | {settable} |\n", names.join(", "), values_of(row), shown_default(row))
}

fn shown_default(row: &Setting) -> String {
    if row.default.is_empty() { "empty".to_owned() } else { format!("`{}`", row.default) }
}

/// The values that a setting accepts, in a few words.
pub fn values_of(row: &Setting) -> String {
    let span = |min: i64, max: i64, write: fn(u64) -> String| match max {
        i64::MAX => format!("from {}", write(min as u64)),
        _ => format!("{} to {}", write(min as u64), write(max as u64)),
    };
    match &row.kind {
        Kind::Flag => "yes or no".to_owned(),
        Kind::Integer { min, max } if *min < 0 => format!("integer from {min}{}", upper_bound(*max)),
        Kind::PowerOfTwo { max } => format!("power of two up to {max}"),
        Kind::Integer { min, max } => format!("integer {}", span(*min, *max, |number| number.to_string())),
        Kind::Bytes { min, max } => format!("bytes {}", span(*min, *max, format_bytes)),
        Kind::BytesOrPercent => "bytes or percent".to_owned(),
        Kind::Choice(choices) => format!("`{}`", words_of(choices, Spelling::Larder).join("` `")),
        Kind::Text => "text".to_owned(),
        Kind::Path => "path".to_owned(),
        Kind::File => "file".to_owned(),
        Kind::Location => "directory or URL".to_owned(),
        Kind::Words(_) => "words".to_owned(),
        Kind::Lines(_) => "lines".to_owned(),
    }
}

fn upper_bound(max: i64) -> String {
    if max == i64::MAX { String::new() } else { format!(" to {max}") }
}

const SAMPLE_HEAD: &str = "\
# Larder configuration file. Each setting is shown with its default; to change one, remove the `#` before it.
# `larder --config FILE config` prints the effective configuration.
";

const SIGNALS: &str = "
## Signals and limits

SIGTERM and SIGINT shut the server down cleanly, as SHUTDOWN does, even if the disk is full. SIGHUP is ignored.

The server does not start if the file size limit (`ulimit -f`) is smaller than a journal segment (`segment-bytes`). If a
file exceeds the limit later, the write is refused as if the disk were full.
";

const INTRODUCTION: &str = "\
# Configuration

<!-- Generated from the settings table by a test of the config crate. Do not edit:
     UPDATE_GOLDEN=1 cargo test -p config rewrites it. -->

Every setting has a default. A value is taken from the command line, then from environment variables, then from the file
named by `--config` (or `LARDER_CONFIG`), and then from the defaults below. `larder config` prints each value and where
it comes from.

The setting `log-level` is the flag `--log-level`, the variable `LARDER_LOG_LEVEL`, the line `log-level = \"info\"` of the
file, and the parameter `log-level` of CONFIG GET and CONFIG SET.

- **Sizes** are plain bytes or have a unit. `k`, `m` and `g` are powers of 1000; `kb`, `mb` and `gb` are powers of 1024.
- **The file** is TOML, or a `redis.conf` (see below). An unknown key in TOML is an error. The file may have a
  byte-order mark, be encoded in UTF-16, and use LF, CR LF or CR line endings.
- **Live settings** can be changed with CONFIG SET while the server runs. CONFIG REWRITE writes such changes into the
  file and keeps everything else in it.
- **The scope** matters in a cluster. A `node` setting applies to one node. A `cluster` setting has the same value on all
  nodes, and a change by CONFIG SET survives restarts; see [cluster settings](cluster.md#cluster-settings).

## Reading secrets from files

To read a secret from a file, such as a Docker or Kubernetes secret, append `_FILE` to its variable:

```sh
LARDER_REQUIREPASS_FILE=/run/secrets/password larder --bind '*'
```

This works for `requirepass`, `cluster-secret`, `users`, `rename-command`, `amqp-default-pass`, `hustdb-binlog-auth`,
`cluster-previous-secret`, `s3-root-password` and `backup-s3-secret-key`. Subcommands such as
`larder cluster status` also read their password from `LARDER_REQUIREPASS_FILE`.

- Trailing newlines are dropped. For `users` and `rename-command`, each line is one item of the list.
- The file is read once, at startup. Its value has the precedence of a variable, and CONFIG REWRITE does not copy it.
- If the file is unreadable or empty, or if the variable without `_FILE` is also set, `larder` exits with status 2. An
  empty variable counts as unset.

## Using a redis.conf

`larder --config redis.conf` reads a Redis (2.8 to 8) or Valkey (7 to 9) configuration file and the files it includes:

| directive | effect |
|---|---|
| a setting in the tables below, under any of its names | applies; an invalid value is an error |
| `user` | adds a user, as `users` does |
| `protected-mode no` | means `allow-unprotected` |
| `requirepass` or `protected-mode no`, without `bind` | means `bind *`, as in Redis |
| `rename-command` | adds a line to `rename-command` (see below) |
| `enable-debug-command no` or `local` | disables DEBUG for all clients |
| `maxmemory-policy allkeys-lrm` or `volatile-lrm` | means the LRU policy, with a warning |
| with TLS, `tls-auth-clients-user` and cipher lists that demand 256-bit keys | an error, because the restriction cannot be applied |
| `tls-cluster yes`, `tls-replication yes` | an error in a cluster without `cluster-tls` |
| `unixsocket` | applies; if the socket cannot be created and clients can use TCP, that is only a warning |
| a misspelled security setting | an error |
| `dir` | not applied; the log shows the `larder import` command that imports the data in it |
| a directive that matches Larder's behaviour (`daemonize no`, `databases 16`) | none |
| `cluster-enabled yes`, `cluster-port` | none; to form a Larder [cluster](cluster.md), use `--cluster-peers` |
| any other directive | none; a warning at each startup suggests an alternative |

`larder --config redis.conf config` prints the result as TOML, without secrets. Larder also accepts
[the command line of `redis-server`](from-redis.md#using-the-command-line-of-redis-server).

## Renaming and disabling commands

`rename-command = [\"flushall\", \"config 7f3a9c\"]` disables FLUSHALL and renames CONFIG. Over RESP, in transactions and
in scripts, the old names are then unknown commands. A request of another protocol that needs such a command is refused
as if its user lacked the permission; `/v1/command` accepts the new names. Logins and the server's own work are not
affected.

As with ACL rules, each command counts separately: disabling DEL leaves UNLINK and DELIFVER, and `GET /v1/kv` runs
GETVER. ACL rules use the old names. COMMAND does not list renamed commands, and CONFIG GET does not show this setting.
The console and the `larder` subcommands use the old names. In a cluster, give all nodes the same setting.
";

const TABLE_HEAD: &str = "| setting | values | default | live | scope | description |\n|---|---|---|---|---|---|\n";

const COMPATIBILITY: &str = "
## Accepted for compatibility

These Redis parameters have no effect in Larder, but clients, tools and test suites use them. CONFIG GET returns them,
and CONFIG SET accepts those marked with *yes*, after the same checks as Redis. They have no flag and no environment
variable. In the configuration file they cause a warning.

| parameter | values | default | CONFIG SET |
|---|---|---|---|
";

const EXITS: &str = "
## Exit statuses

| status | meaning |
|---|---|
";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::tests::{defaults, with_flags};
    use crate::load::{ConfigFile, Inputs, load};

    #[test]
    fn the_effective_configuration_is_itself_a_configuration_file() {
        let settings = with_flags(&[("maxmemory", "1gb"), ("bind", "127.0.0.1,::1")]);
        let text = effective_toml(&settings);
        assert!(text.contains("maxmemory = \"1gb\"                                # flag\n"), "{text}");
        let file = Some(ConfigFile { path: "larder.toml".into(), text });
        let again = load(Inputs { file, ..Inputs::default() }).unwrap();
        assert_eq!(again.settings.get_matching(&["*"]), settings.get_matching(&["*"]));
        assert!(again.warnings.is_empty());
    }

    #[test]
    fn the_sample_is_a_configuration_file_with_the_defaults() {
        let uncommented: String = sample_toml()
            .lines()
            .filter_map(|line| line.strip_prefix('#').filter(|line| !line.starts_with([' ', '#'])))
            .flat_map(|line| [line, "\n"])
            .collect();
        for text in [sample_toml(), uncommented] {
            let file = Some(ConfigFile { path: "larder.toml".into(), text });
            let loaded = load(Inputs { file, ..Inputs::default() }).unwrap();
            assert_eq!(loaded.settings.get_matching(&["*"]), defaults().get_matching(&["*"]));
        }
    }

    #[test]
    fn a_password_is_never_printed() {
        let text = effective_toml(&with_flags(&[("requirepass", "hush")]));
        assert!(!text.contains("hush"));
        assert!(text.contains("\nrequirepass = \"(set, not shown)\"                 # flag\n"), "{text}");
        assert!(effective_toml(&defaults()).contains("\nrequirepass = \"\""));
    }

    #[test]
    fn what_stands_for_a_password_is_refused_as_one() {
        let text = effective_toml(&with_flags(&[("requirepass", "hush")]));
        let file = Some(ConfigFile { path: "larder.toml".into(), text });
        let refused = load(Inputs { file, ..Inputs::default() }).err().expect("the password is not in the file");
        let wanted = "`requirepass` (larder.toml:";
        assert!(refused.to_string().starts_with(wanted) && refused.to_string().contains(MASK), "{refused}");
    }

    #[test]
    fn the_reference_in_the_documentation_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
        let reference = reference_markdown();
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(path, &reference).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap();
        assert!(written == reference, "docs/configuration.md is stale: run UPDATE_GOLDEN=1 cargo test -p config");
    }
}
