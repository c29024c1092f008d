//! The arguments of `larder verify`, and the connection to the server that its URL names.

use crate::remote::{ConnectOptions, Connection, Failure, TlsOptions};
use clap::{Arg, ArgMatches, Command, value_parser};
use config::{SettingId, Settings};
use net::address::{host_and_port, joined};
use std::path::PathBuf;
use std::time::Duration;
use wire::http::percent_decode;

const PORT_DEFAULT: u16 = 6379;

const HELP: &str = "\
The connection options select the Larder server. If the URL has no credentials, the settings `masteruser` and
`masterauth` are used (LARDER_MASTERUSER, LARDER_MASTERAUTH). The exit status is 11 if the data differs,
or if replication from the source has failed.

Example:
  larder verify redis://redis.internal:6379 --host larder.internal";

/// A comparison, with its arguments.
#[derive(Clone)]
pub struct VerifyRequest {
    pub(super) source: Source,
    pub(super) server: ConnectOptions,
}

/// The Redis or Valkey server.
#[derive(Clone)]
pub(super) struct Source {
    host: String,
    port: u16,
    /// The user, which may be empty, and the password.
    credentials: Option<(Vec<u8>, Vec<u8>)>,
    /// The only database to compare.
    pub db: Option<u32>,
    tls: Option<TlsOptions>,
}

impl VerifyRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let file = |name| Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf));
        ConnectOptions::add_to(Command::new("verify"))
            .about("Compare all keys of a Redis or Valkey server with those of a running Larder")
            .arg(
                Arg::new("url")
                    .value_name("URL")
                    .required(true)
                    .help("The source: redis://[[user]:password@]host[:port][/database], or rediss:// for TLS"),
            )
            .arg(file("source-cacert").help("As --cacert, for the source"))
            .arg(file("source-cert").requires("source-key").help("As --cert, for the source"))
            .arg(file("source-key").requires("source-cert").help("As --key, for the source"))
            .after_help(HELP)
    }

    /// Reads the arguments. If they are invalid, prints why, without the URL's password, and returns `None`.
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        let Some(mut source) = Source::parse(matches.get_one::<String>("url")?) else {
            eprintln!("larder: the URL must have the form redis://[[user]:password@]host[:port][/database]");
            return None;
        };
        let file = |id| matches.get_one::<PathBuf>(id).cloned();
        let identity = file("source-cert").zip(file("source-key"));
        let tls = TlsOptions { ca_file: file("source-cacert"), identity, server_name: None };
        if tls != TlsOptions::default() {
            source.tls = Some(tls);
        }
        Some(VerifyRequest { source, server: ConnectOptions::of(matches)? })
    }
}

fn decoded(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    percent_decode(text.as_bytes(), &mut bytes).map(|()| bytes)
}

impl Source {
    fn parse(url: &str) -> Option<Source> {
        let (scheme, rest) = url.split_once("://")?;
        let tls = match scheme {
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(TlsOptions::default()),
            _ => return None,
        };
        let (credentials, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => {
                let (user, password) = login.split_once(':').unwrap_or(("", login));
                (Some((decoded(user)?, decoded(password)?)), rest)
            }
            None => (None, rest),
        };
        let (address, db) = rest.split_once('/').unwrap_or((rest, ""));
        let db = if db.is_empty() { None } else { Some(db.parse().ok()?) };
        let (host, port) = host_and_port(address).ok()?;
        let has_port = address.contains(':') && !address.ends_with(']');
        Some(Source { host, port: if has_port { port } else { PORT_DEFAULT }, credentials, db, tls })
    }

    /// Connects and authenticates. A reply may take `time_max`.
    pub(super) fn connect(&self, settings: &Settings, time_max: Duration) -> Result<Connection, String> {
        let address = joined(&self.host, self.port);
        let failed = |failure| match failure {
            Failure::Io(error) => format!("cannot connect to the source {address}: {error}"),
            Failure::Refused(why) => {
                let why = config::redact::without_arguments(&why);
                format!("the source {address} refused the connection: {why} Its credentials are taken from the URL")
            }
        };
        let tls = self.tls.clone().map(|tls| tls.client(&self.host, settings)).transpose()?;
        let mut connection = Connection::open(&self.host, self.port, tls, Some(time_max)).map_err(failed)?;
        let setting = |name| settings.text(SettingId::of(name)).into_bytes();
        let (user, password) =
            self.credentials.clone().unwrap_or_else(|| (setting("masteruser"), setting("masterauth")));
        let login: &[&[u8]] = match (&user[..], &password[..]) {
            (b"", b"") => &[b"PING"],
            (b"", _) => &[b"AUTH", &password],
            _ => &[b"AUTH", &user, &password],
        };
        connection.execute(login).map_err(failed)?;
        Ok(connection)
    }
}
