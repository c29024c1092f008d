//! Hides secrets from logs. The row of a command says which of its arguments are secrets.

use crate::engine::table::Table;
use crate::engine::touches::Secrets;
use wire::args::Args;

/// Replaces a secret in logs.
pub const REPLACEMENT: &[u8] = b"(redacted)";

/// Settings whose values are secrets, under all of their names.
const SECRET_SETTINGS: [&[u8]; 9] = [
    b"rename-command",
    b"requirepass",
    b"users",
    b"masterauth",
    b"masteruser",
    b"primaryauth",
    b"primaryuser",
    b"tls-key-file-pass",
    b"tls-client-key-file-pass",
];

/// Which arguments of this command are secrets. The command need not be complete.
pub fn secrets_of(table: &Table, args: &Args<'_>) -> Secrets {
    let Some(top) = args.nth(0).and_then(|name| table.find(name)) else { return Secrets::None };
    let subcommand = args.nth(1).and_then(|name| top.spec.subcommand(name));
    subcommand.unwrap_or(top.spec).touches.secrets
}

impl Secrets {
    /// Whether argument `index` is a secret.
    pub fn have(self, args: &Args<'_>, index: usize) -> bool {
        let is = |at: usize, word: &[u8]| args.nth(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
        let is_setting = |at: usize| SECRET_SETTINGS.iter().any(|name| is(at, name));
        match self {
            Secrets::None => false,
            Secrets::From(first) => usize::from(first) <= index,
            Secrets::Login => (2..index).any(|at| is(at, b"auth") && index <= at + 2),
            Secrets::TargetLogin => {
                6 < index && (is(index - 1, b"auth") || is(index - 1, b"auth2") || is(index - 2, b"auth2"))
            }
            Secrets::Settings => 2 < index && !index.is_multiple_of(2) && is_setting(index - 1),
        }
    }
}
