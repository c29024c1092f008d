//! Hides secrets from logs. The row of a command says which of its arguments are secrets.

use crate::context::table::Table;
use crate::context::touches::Secrets;
use wire::args::Args;

/// Replaces a secret in logs.
pub const REPLACEMENT: &[u8] = b"(redacted)";

/// Settings whose values are secrets, under all of their names.
const SECRET_SETTINGS: [&[u8]; 15] = [
    b"amqp-default-pass",
    b"backup-s3-secret-key",
    b"cluster-previous-secret",
    b"cluster-secret",
    b"hustdb-binlog-auth",
    b"masterauth",
    b"masteruser",
    b"primaryauth",
    b"primaryuser",
    b"rename-command",
    b"requirepass",
    b"s3-root-password",
    b"tls-client-key-file-pass",
    b"tls-key-file-pass",
    b"users",
];

/// The secrets among the arguments of a command.
#[derive(Clone, Copy)]
pub struct SecretArgs<'a> {
    secrets: Secrets,
    /// The innermost command, if the arguments contain another command, and where it begins.
    command: Args<'a>,
    start: usize,
}

/// Which arguments of this command are secrets. The command need not be complete.
pub fn secrets_of<'a>(table: &Table, args: &Args<'a>) -> SecretArgs<'a> {
    let mut start = 0;
    loop {
        let command = args.skip(start);
        let top = command.nth(0).and_then(|name| table.find(name)).map(|row| row.spec);
        let spec = top.map(|top| command.nth(1).and_then(|name| top.subcommand(name)).unwrap_or(top));
        match spec.map_or(Secrets::None, |spec| spec.touches.secrets) {
            Secrets::OfCommandAt(at) => start += usize::from(at),
            secrets => return SecretArgs { secrets, command, start },
        }
    }
}

impl SecretArgs<'_> {
    /// Whether argument `index` is a secret.
    pub fn contains(&self, index: usize) -> bool {
        let Some(index) = index.checked_sub(self.start) else { return false };
        let is = |at: usize, word: &[u8]| self.command.nth(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
        let is_setting = |at: usize| SECRET_SETTINGS.iter().any(|name| is(at, name));
        match self.secrets {
            Secrets::None | Secrets::OfCommandAt(_) => false,
            Secrets::From(first) => usize::from(first) <= index,
            Secrets::Login => (index.saturating_sub(2).max(2)..index).any(|at| is(at, b"auth")),
            Secrets::TargetLogin => {
                6 < index && (is(index - 1, b"auth") || is(index - 1, b"auth2") || is(index - 2, b"auth2"))
            }
            Secrets::Settings => 2 < index && !index.is_multiple_of(2) && is_setting(index - 1),
        }
    }
}
