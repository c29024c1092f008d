//! Finds the row of a command by its name, and checks the number of its arguments.

use crate::context::spec::Spec;
use crate::context::table::{Resolved, Row, Table};
use crate::types::error::{Error, refuse};
use wire::args::Args;

/// Bytes of an argument that an error message repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// Finds the row of a client's command and checks that the number of arguments fits it.
///
/// # Errors
/// Redis's texts for unknown commands and subcommands and for wrong numbers of arguments.
#[inline]
pub fn resolve(table: &'static Table, args: &Args<'_>) -> Result<Resolved, Error> {
    resolve_row(table.find_for_client(args.at(0)), args)
}

/// As [`resolve`], regardless of `rename-command`: for the server's own commands, and for one that is running already.
///
/// # Errors
/// As [`resolve`].
pub fn resolve_internal(table: &'static Table, args: &Args<'_>) -> Result<Resolved, Error> {
    resolve_row(table.find(args.at(0)), args)
}

#[inline]
fn resolve_row(row: Option<Row>, args: &Args<'_>) -> Result<Resolved, Error> {
    let Some(row) = row else { return Err(unknown_command(args)) };
    let mut spec = row.spec;
    if !spec.subcommands.is_empty() && args.count() > 1 {
        spec = spec.subcommand(args.at(1)).ok_or_else(|| unknown_subcommand(args))?;
    }
    if !spec.arity.allows(args.count()) {
        return Err(wrong_arity(row.spec, spec));
    }
    Ok(Resolved { row, spec })
}

fn quoted(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(QUOTED_BYTES_MAX)]).into_owned()
}

/// Why a command that is not in the table is refused.
#[cold]
pub fn unknown_command(args: &Args<'_>) -> Error {
    let mut shown = String::new();
    for arg in args.iter().skip(1) {
        if shown.len() >= QUOTED_BYTES_MAX {
            break;
        }
        let arg = quoted(&arg[..arg.len().min(QUOTED_BYTES_MAX - shown.len())]);
        shown.extend(["'", &arg, "' "]);
    }
    refuse!("ERR unknown command '{}', with args beginning with: {shown}", quoted(args.at(0)))
}

#[cold]
fn unknown_subcommand(args: &Args<'_>) -> Error {
    let parent = quoted(args.at(0)).to_ascii_uppercase();
    refuse!("ERR unknown subcommand '{}'. Try {parent} HELP.", quoted(args.at(1)))
}

#[cold]
fn wrong_arity(top: &Spec, spec: &Spec) -> Error {
    if std::ptr::eq(top, spec) {
        refuse!("ERR wrong number of arguments for '{}' command", top.name)
    } else {
        refuse!("ERR wrong number of arguments for '{}|{}' command", top.name, spec.name)
    }
}
