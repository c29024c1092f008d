//! The table of commands: finds the row of a command by its name or by its number.
//!
//! Deliberately not here: the rows. `groups.rs` lists them and makes the one table of the server; everything below receives
//! that table through [`Engine`](crate::context::engine::Engine) and [`Call`](crate::Call).

use crate::context::categories::Categories;
use crate::context::spec::Spec;
use base::name::short_word;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use wire::args::Args;

/// Longest command name; longer ones are unknown without a look-up.
pub const NAME_BYTES_MAX: usize = 24;

/// A row and its number, for statistics.
#[derive(Clone, Copy)]
pub struct Row {
    /// The row.
    pub spec: &'static Spec,
    /// Its number: rows are numbered by name, each followed by its subcommands.
    pub index: u16,
}

/// The command table: all rows, indexed by name and by number.
pub struct Table {
    /// The rows that are not subcommands, sorted by name.
    all: Vec<&'static Spec>,
    /// Every row and subcommand by its number, as `(top-level row, the row itself)`.
    numbered: Vec<(&'static Spec, &'static Spec)>,
    /// The categories of each row by its number: ACL rules about categories look them up for every row.
    categories: Box<[Categories]>,
    /// An open-addressed hash table with [`BY_NAME_ROWS`] slots; no name is added later.
    by_name: Box<[Option<Slot>]>,
    /// The names that `rename-command` has given to commands.
    aliases: OnceLock<Vec<(String, Row)>>,
}

/// An entry of the hash table.
struct Slot {
    words: Words,
    row: Row,
    /// Clients cannot use the row's own name. Set once, before clients are served.
    is_renamed: AtomicBool,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Table({} commands)", self.all.len())
    }
}

/// There is only one table, so two are equal if they are the same.
impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Table {}

/// More than twice the possible number of commands, so that probe chains stay short.
const BY_NAME_ROWS: usize = 1024;

/// The first and the last eight bytes of a name, in lower case. Names of up to 16 bytes are fully covered by these and
/// their length.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Words(u64, u64);

impl Words {
    #[inline]
    fn of(name: &[u8]) -> Words {
        match (name.first_chunk::<8>(), name.last_chunk::<8>()) {
            (Some(first), Some(last)) => Words(lower(u64::from_le_bytes(*first)), lower(u64::from_le_bytes(*last))),
            _ => Words(lower(short_word(name)), 0),
        }
    }

    /// Where the search for a name begins.
    #[inline]
    fn start(self) -> usize {
        let mixed = self.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ self.1.wrapping_mul(0xD6E8_FEB8_6659_FD93);
        (mixed >> 32) as usize % BY_NAME_ROWS
    }
}

/// Converts the letters of all eight bytes to lower case at once.
#[inline]
fn lower(word: u64) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x80 * EACH;
    let low_bits = word & !HIGH;
    let from_a = low_bits + (0x80 - b'A' as u64) * EACH;
    let beyond_z = low_bits + (0x7f - b'Z' as u64) * EACH;
    word | (from_a & !beyond_z & !word & HIGH) >> 2
}

impl Table {
    /// A table of these rows.
    pub fn new(rows: impl Iterator<Item = &'static Spec>) -> Self {
        let mut all: Vec<&Spec> = rows.collect();
        all.sort_by_key(|spec| spec.name);
        let with_subcommands = |top: &&'static Spec| {
            let top = *top;
            std::iter::once((top, top)).chain(top.subcommands.iter().map(move |spec| (top, spec)))
        };
        let numbered: Vec<_> = all.iter().flat_map(with_subcommands).collect();
        let by_name = by_name(&numbered);
        let categories = numbered.iter().map(|(_, spec)| Categories::of(spec)).collect();
        Table { all, numbered, categories, by_name, aliases: OnceLock::new() }
    }

    /// All rows that are not subcommands, sorted by name.
    pub fn all(&self) -> &[&'static Spec] {
        &self.all
    }

    /// Gives commands new names for clients. An empty new name disables the command.
    ///
    /// # Panics
    /// If it is called twice, or if an old name is not a command.
    pub fn rename<'n>(&self, renames: impl Iterator<Item = (&'n str, &'n str)>) {
        let mut aliases = Vec::new();
        for (old, new) in renames {
            let slot = self.slot(old.as_bytes()).expect("the setting was checked");
            slot.is_renamed.store(true, Ordering::Relaxed);
            if !new.is_empty() {
                aliases.push((new.to_owned(), slot.row));
            }
        }
        assert!(self.aliases.set(aliases).is_ok(), "commands are renamed once");
    }

    /// Whether `name` is the built-in name of a command that was renamed or disabled.
    pub fn is_renamed(&self, name: &[u8]) -> bool {
        self.slot(name).is_some_and(|slot| slot.is_renamed.load(Ordering::Relaxed))
    }

    /// The row of the command with this built-in or new name, in any case.
    pub fn find(&self, name: &[u8]) -> Option<Row> {
        self.slot(name).map(|slot| slot.row).or_else(|| self.find_alias(name))
    }

    /// As [`Table::find`], without the built-in names of commands that were renamed or disabled.
    ///
    /// # Cost
    /// Two multiplications and one comparison of the name, for nearly every name.
    #[inline]
    pub fn find_for_client(&self, name: &[u8]) -> Option<Row> {
        match self.slot(name) {
            Some(slot) if !slot.is_renamed.load(Ordering::Relaxed) => Some(slot.row),
            _ => self.find_alias(name),
        }
    }

    #[cold]
    fn find_alias(&self, name: &[u8]) -> Option<Row> {
        self.aliases.get()?.iter().find(|(alias, _)| alias.as_bytes().eq_ignore_ascii_case(name)).map(|(_, row)| *row)
    }

    #[inline]
    fn slot(&self, name: &[u8]) -> Option<&Slot> {
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        let words = Words::of(name);
        let mut at = words.start();
        loop {
            let slot = self.by_name[at].as_ref()?;
            if slot.words == words && slot.row.spec.name.len() == name.len() && is_between(slot.row.spec.name, name) {
                return Some(slot);
            }
            at = (at + 1) % BY_NAME_ROWS;
        }
    }

    /// How many numbers there are.
    pub fn number_count(&self) -> usize {
        self.numbered.len()
    }

    /// The row with this number.
    ///
    /// # Panics
    /// If no row has it.
    pub fn by_number(&self, number: u16) -> &'static Spec {
        self.numbered[usize::from(number)].1
    }

    /// The categories of the row with this number.
    ///
    /// # Panics
    /// If no row has it.
    pub fn categories(&self, number: u16) -> Categories {
        self.categories[usize::from(number)]
    }

    /// The full name of the row with this number: `get`, `client|list`.
    ///
    /// # Panics
    /// If no row has it.
    pub fn full_name(&self, number: u16) -> String {
        let (top, spec) = self.numbered[usize::from(number)];
        full_name(top, spec)
    }

    /// The number of the row with this built-in full name, in any case: `get`, `client|list`.
    pub fn number_of_name(&self, full_name: &[u8]) -> Option<u16> {
        number_by(full_name, |name| self.slot(name).map(|slot| slot.row))
    }

    /// As [`Table::number_of_name`], for the names that clients can use.
    pub fn number_for_client(&self, full_name: &[u8]) -> Option<u16> {
        number_by(full_name, |name| self.find_for_client(name))
    }

    /// Whether COMMAND lists the row with this number. Renamed commands are left out, because new names are secrets.
    pub fn is_listed(&self, number: u16) -> bool {
        !self.is_renamed(self.numbered[usize::from(number)].0.name.as_bytes())
    }
}

fn number_by(full_name: &[u8], find: impl Fn(&[u8]) -> Option<Row>) -> Option<u16> {
    let mut parts = full_name.splitn(2, |byte| *byte == b'|');
    let row = find(parts.next()?)?;
    match parts.next() {
        None => Some(row.index),
        Some(name) => row.spec.subcommand(name).map(|spec| row.number_of(spec)),
    }
}

fn by_name(numbered: &[(&'static Spec, &'static Spec)]) -> Box<[Option<Slot>]> {
    let tops = numbered.iter().enumerate().filter(|(_, (top, spec))| std::ptr::eq(*top, *spec));
    let mut rows: Box<[Option<Slot>]> = (0..BY_NAME_ROWS).map(|_| None).collect();
    for (index, (spec, _)) in tops {
        let words = Words::of(spec.name.as_bytes());
        let mut at = words.start();
        while rows[at].is_some() {
            at = (at + 1) % BY_NAME_ROWS;
        }
        rows[at] = Some(Slot { words, row: Row { spec, index: index as u16 }, is_renamed: AtomicBool::new(false) });
    }
    rows
}

/// The full name of a row: `get`, or `client|list` for a subcommand.
pub fn full_name(top: &Spec, spec: &Spec) -> String {
    if std::ptr::eq(top, spec) { top.name.to_owned() } else { format!("{}|{}", top.name, spec.name) }
}

/// Whether two names are equal between their first and last eight bytes. Their lengths and those bytes are known to be
/// equal.
#[inline]
fn is_between(name: &str, other: &[u8]) -> bool {
    name.len() <= 16 || name.as_bytes().eq_ignore_ascii_case(other)
}

impl Row {
    /// The number of this row, or of the subcommand of it that `spec` is.
    ///
    /// # Cost
    /// No lookup: subcommands are numbered in memory order.
    #[inline]
    pub fn number_of(&self, spec: &'static Spec) -> u16 {
        if std::ptr::eq(self.spec, spec) {
            return self.index;
        }
        let start = self.spec.subcommands.as_ptr() as usize;
        let offset = (std::ptr::from_ref(spec) as usize).wrapping_sub(start) / size_of::<Spec>();
        assert!(offset < self.spec.subcommands.len(), "a subcommand belongs to its row");
        self.index + 1 + offset as u16
    }
}

impl Spec {
    /// The subcommand with this name, in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

static INSTALLED: std::sync::OnceLock<Table> = std::sync::OnceLock::new();

/// Makes the result of `build` the table of the process, unless it has one. Returns that table.
#[inline]
pub fn install(build: impl FnOnce() -> Table) -> &'static Table {
    INSTALLED.get_or_init(build)
}

/// The table of all commands, for the crates that do not depend on the handlers.
///
/// # Panics
/// If the program has not called `commands::groups::table`.
#[inline]
pub fn table() -> &'static Table {
    INSTALLED.get().expect("a program installs the command table first")
}

/// A command that was found in the table, with a valid number of arguments.
#[derive(Clone, Copy)]
pub struct Resolved {
    /// The top-level row and its number, for statistics.
    pub row: Row,
    /// The row that runs: the subcommand's, if there is one.
    pub spec: &'static Spec,
}

impl std::fmt::Debug for Resolved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Resolved({})", self.full_name())
    }
}

impl Resolved {
    /// The row of a command that is known to exist, for callers that pass the right number of arguments.
    ///
    /// # Panics
    /// If there is no such command.
    pub fn of(table: &'static Table, name: &str) -> Resolved {
        let row = table.find(name.as_bytes()).expect("who knows a command by its name knows that it is there");
        Resolved { row, spec: row.spec }
    }

    /// The name of the row that runs: `get`, `client|list`.
    pub fn full_name(&self) -> String {
        full_name(self.row.spec, self.spec)
    }

    /// Whether a command with the same name and these arguments has this row, too.
    #[inline]
    pub fn fits(&self, args: &Args<'_>) -> bool {
        self.row.spec.subcommands.is_empty() && self.spec.arity.allows(args.count())
    }

    /// The number of the row that runs, for statistics.
    #[inline]
    pub fn number(&self) -> u16 {
        self.row.number_of(self.spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capital_letters_and_nothing_else_are_made_small() {
        for byte in 0..=u8::MAX {
            for at in 0..8 {
                let mut bytes = [b'Q'; 8];
                bytes[at] = byte;
                assert_eq!(lower(u64::from_le_bytes(bytes)).to_le_bytes(), bytes.map(|byte| byte.to_ascii_lowercase()));
            }
        }
    }
}
