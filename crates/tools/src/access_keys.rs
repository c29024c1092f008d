//! `larder keys`: access keys of the S3 API, from the command line. It sends ACCESSKEY commands to a running server.

use crate::remote::{ConnectOptions, Connection, Failure};
use clap::{Arg, ArgMatches, Command};
use config::exit::Exit;
use config::flags::setting;
use config::{Loaded, SettingId};
use std::fmt::Write as _;
use std::io::Write;
use std::time::Duration;
use wire::value::Value;

const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);

/// What `larder keys` is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysRequest {
    /// How to reach the server.
    pub server: ConnectOptions,
    /// What to do.
    pub task: KeysTask,
}

/// A subcommand of `larder keys`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysTask {
    /// Create one for this user.
    Add(String),
    /// Remove the one with this id.
    Remove(String),
    /// Show all.
    List,
}

impl KeysRequest {
    /// Defines the subcommand.
    pub fn command() -> Command {
        let online = |name: &'static str, about: &'static str| {
            ConnectOptions::add_to(Command::new(name).about(about).arg(setting("s3-port")))
        };
        let word = |id: &'static str, name: &'static str| Arg::new(id).value_name(name).required(true);
        Command::new("keys")
            .about("Create, list and remove S3 access keys")
            .after_help("If the server has a password, set it in the environment variable LARDER_REQUIREPASS.")
            .subcommand_required(true)
            .arg_required_else_help(true)
            .subcommand(
                online("add", "Create an access key, and print it as environment variables")
                    .arg(word("user", "USER").help("The ACL user whose permissions the key has; see ACL SETUSER")),
            )
            .subcommand(online("list", "Print all access keys and their users"))
            .subcommand(online("remove", "Remove an access key").arg(word("key", "KEY").help("The access key ID")))
    }

    /// Reads the arguments of [`Self::command`].
    pub fn of(matches: &ArgMatches) -> Option<Self> {
        let (name, sub) = matches.subcommand()?;
        let text = |name| sub.get_one::<String>(name).cloned();
        let task = match name {
            "add" => KeysTask::Add(text("user")?),
            "remove" => KeysTask::Remove(text("key")?),
            _ => KeysTask::List,
        };
        Some(KeysRequest { server: ConnectOptions::of(sub)?, task })
    }
}

fn text(value: &Value) -> String {
    String::from_utf8_lossy(&value.to_bytes()).into_owned()
}

/// Runs `larder keys …`.
pub fn run(request: KeysRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
    let (settings, server) = (&loaded.settings, &request.server);
    let asked = server
        .connect(settings, Some(ANSWER_TIME_MAX))
        .and_then(|mut connection| run_task(&mut connection, &request.task, settings.number(SettingId::of("s3-port"))));
    match asked {
        Ok(output) => match out.write_all(output.as_bytes()) {
            Ok(()) => Exit::Success,
            Err(_) => Exit::Failed,
        },
        Err(failure) => {
            eprintln!("larder: {}", failure.message(&server.address(settings)));
            Exit::Failed
        }
    }
}

/// The URL of the S3 API, if the server has one and reports it. `s3_port` is 0 unless the user named it.
fn endpoint(connection: &mut Connection, s3_port: i64) -> Result<Option<String>, Failure> {
    let (scheme, port) = match if s3_port == 0 { port_of_server(connection, "s3-port")? } else { s3_port } {
        0 => ("https", port_of_server(connection, "s3-tls-port")?),
        port => ("http", port),
    };
    Ok((port != 0).then(|| format!("{scheme}://{}:{port}", connection.host())))
}

/// The server's value of a port setting. 0 if it does not report it.
fn port_of_server(connection: &mut Connection, name: &str) -> Result<i64, Failure> {
    match connection.execute(&[b"CONFIG", b"GET", name.as_bytes()]) {
        Ok(setting) => Ok(setting.elements().get(1).and_then(|port| text(port).parse().ok()).unwrap_or(0)),
        Err(Failure::Refused(_)) => Ok(0),
        Err(failure) => Err(failure),
    }
}

fn run_task(connection: &mut Connection, task: &KeysTask, s3_port: i64) -> Result<String, Failure> {
    let mut output = String::new();
    match task {
        KeysTask::Add(user) => {
            // Look this up before the key is created, because its secret is printed only once.
            let endpoint = endpoint(connection, s3_port)?;
            let key = connection.execute(&[b"ACCESSKEY", b"ADD", user.as_bytes()])?;
            let [id, secret] = key.elements() else { return Ok(output) };
            // This format works in a shell and in an environment file.
            let (id, secret) = (text(id), text(secret));
            writeln!(output, "export AWS_ACCESS_KEY_ID={id}\nexport AWS_SECRET_ACCESS_KEY={secret}").expect("a string");
            if let Some(url) = endpoint {
                writeln!(output, "export AWS_ENDPOINT_URL={url}").expect("a string");
            } else {
                let unknown = "the server reports no s3-port, so AWS_ENDPOINT_URL is not set and S3 clients would connect to Amazon";
                eprintln!("larder: {unknown}");
            }
            writeln!(output, "export AWS_DEFAULT_REGION=us-east-1").expect("a string");
        }
        KeysTask::Remove(id) => {
            if connection.execute(&[b"ACCESSKEY", b"DEL", id.as_bytes()])?.integer() == 0 {
                return Err(Failure::Refused(format!("there is no access key {id}")));
            }
        }
        KeysTask::List => {
            for key in connection.execute(&[b"ACCESSKEY", b"LIST"])?.elements().iter().map(Value::elements) {
                writeln!(output, "{}  {}", text(&key[0]), text(&key[1])).expect("a string");
            }
        }
    }
    Ok(output)
}
