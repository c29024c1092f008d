//! Loads the data of `--demo`, as a client would: the commands in `demo.txt`, and the AMQP definitions in `demo.json`.

use super::error::Error;
use super::notice;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use tools::remote::{Connection, Failure};
use wire::args::Ranges;
use wire::value::Value;

const COMMANDS: &str = include_str!("demo.txt");
const DEFINITIONS: &str = include_str!("demo.json");
/// Stands for the ID of the job that the last GETJOB has taken.
const TAKEN: &[u8] = b"$taken";

/// Loads the data, unless database 0 has keys.
pub(super) fn load(host: &str, port: u16, management_port: Option<u16>) -> Result<(), Error> {
    let failed = |failure: Failure| Error::Demo(failure.message(&net::address::joined(host, port)));
    let mut server = Connection::open(host, port, None, None).map_err(failed)?;
    if server.execute(&[b"DBSIZE"]).map_err(failed)?.integer() != 0 {
        notice("the demo data is not loaded, because there are keys already");
        return Ok(());
    }
    if let Some(port) = management_port {
        declare(host, port).map_err(|error| Error::Demo(error.to_string()))?;
    }
    run_commands(&mut server).map_err(failed)
}

fn run_commands(server: &mut Connection) -> Result<(), Failure> {
    let mut taken = Vec::new();
    for line in COMMANDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut ranges = Ranges::new();
        wire::inline::split(line.as_bytes(), &mut ranges).expect("the quotes in demo.txt match");
        let words: Vec<&[u8]> =
            ranges.args(b"").iter().map(|word| if word == TAKEN { &taken[..] } else { word }).collect();
        match server.execute(&words) {
            // The buckets remain after FLUSHALL.
            Err(Failure::Refused(_)) if line.starts_with("BLOB CREATE") => {}
            Ok(jobs) if line.starts_with("GETJOB") => {
                let id = jobs.elements().first().and_then(|job| job.elements().get(1));
                taken = id.map_or_default(Value::to_bytes);
            }
            reply => drop(reply?),
        }
    }
    Ok(())
}

fn declare(host: &str, port: u16) -> io::Result<()> {
    let mut stream = TcpStream::connect((host, port))?;
    let head = format!("POST /api/definitions HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", DEFINITIONS.len());
    stream.write_all(format!("{head}\r\n\r\n{DEFINITIONS}").as_bytes())?;
    let mut status = String::new();
    BufReader::new(stream).read_line(&mut status)?;
    if status.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(status.trim_end().to_owned())) }
}
