//! The RESP server that Larder is compared with: Valkey, or Redis if `--valkey-command` names it.
//!
//! Pages take its name from the output of `--version`, never from the program's file name: Valkey also installs itself as
//! `redis-server`. One run of the benchmark has one peer, so the name is global.

use std::process::Command;
use std::sync::OnceLock;

use crate::error::Error;
use crate::setup::Setup;
use crate::wrk;

/// The names of a server: in tables, and in sentences.
type Names = (&'static str, &'static str);

const KNOWN: [Names; 2] = [("valkey", "Valkey"), ("redis", "Redis")];

static IDENTIFIED: OnceLock<Names> = OnceLock::new();

/// Asks the program which server it is. Every measurement that starts the peer calls this first.
pub fn identify(setup: &Setup) -> Result<(), Error> {
    let program = &setup.valkey_command;
    let output = Command::new(program).arg("--version").output();
    let output = output.map_err(|source| wrk::unavailable(source, program, "valkey-server"))?;
    let names = names_in(&String::from_utf8_lossy(&output.stdout)).ok_or_else(|| Error::WrongAnswer {
        detail: format!("`{program} --version` names neither Valkey nor Redis"),
    })?;
    IDENTIFIED.get_or_init(|| names);
    Ok(())
}

fn names_in(version: &str) -> Option<Names> {
    KNOWN.into_iter().find(|(_, title)| version.starts_with(title))
}

/// Its name in tables and plots: `valkey`.
pub fn name() -> &'static str {
    IDENTIFIED.get().map_or("peer", |names| names.0)
}

/// Its name in sentences: `Valkey`.
pub fn title() -> &'static str {
    IDENTIFIED.get().map_or("the peer", |names| names.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_comes_from_the_version_line() {
        assert_eq!(names_in("Valkey server v=9.1.0 sha=30d80890:0"), Some(("valkey", "Valkey")));
        assert_eq!(names_in("Redis server v=7.0.15 sha=00000000:0"), Some(("redis", "Redis")));
        assert_eq!(names_in("larder 0.1.0"), None);
    }
}
