//! What a search module of Redis or Valkey leaves in a replication stream, an append-only file or a snapshot.
//!
//! ```text
//! _FT._CREATEIFNX i …                  FT.CREATE i …
//! _FT._ALTERIFNX i …                   FT.ALTER i …
//! _FT._ALIASADDIFNX a i                FT.ALIASUPDATE a i
//! _FT._ALIASDELIFX a                   FT.ALIASDEL a
//! _FT._DROPINDEXIFX i _FORCEKEEPDOCS   FT.DROPINDEX i        the deletions of its documents are recorded separately
//! ```
//! Both underscores and the ending are optional.
//!
//! Deliberately not here: the module's data in a snapshot. Its format is not documented.

use wire::args::Args;

/// The types under which Redis and Valkey store the definitions of indexes in a snapshot begin with these names.
const REDIS_MODULE: &str = "ft_index";
const VALKEY_MODULE: &str = "Vk-Search";

/// The search module whose data a snapshot has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Module {
    /// It has indexes only in database 0.
    Redis,
    /// Each database has its own indexes.
    Valkey,
}

impl Module {
    /// The module that stores data under this type name.
    pub fn of(type_name: &str) -> Option<Module> {
        let known = [(REDIS_MODULE, Module::Redis), (VALKEY_MODULE, Module::Valkey)];
        known.into_iter().find(|(name, _)| type_name.starts_with(name)).map(|(_, module)| module)
    }
}

/// A recorded command that changes only definitions, and no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It creates an index.
    Create,
    /// It adds fields.
    Alter,
    /// It adds or moves an alias.
    SetAlias,
    /// It removes an alias.
    DropAlias,
    /// It removes an index.
    Drop,
    /// It changes something that Larder does not copy, such as synonyms.
    Other,
}

/// The name of a search module's command without `FT.` and the underscores around that. `None` for any other command.
pub fn verb_of(name: &[u8]) -> Option<&[u8]> {
    let (module, verb) = name.strip_prefix(b"_").unwrap_or(name).split_at_checked(3)?;
    module.eq_ignore_ascii_case(b"FT.").then(|| verb.strip_prefix(b"_").unwrap_or(verb))
}

impl Change {
    /// What a command changes. `None` if it may change keys.
    pub fn of(args: &Args<'_>) -> Option<Change> {
        let verb = verb_of(args.at(0))?.to_ascii_uppercase();
        let has = |word: &str| args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
        match &verb[..] {
            b"CREATE" | b"CREATEIFNX" => Some(Change::Create),
            b"ALTER" | b"ALTERIFNX" => Some(Change::Alter),
            b"ALIASADD" | b"ALIASADDIFNX" | b"ALIASUPDATE" => Some(Change::SetAlias),
            b"ALIASDEL" | b"ALIASDELIFX" => Some(Change::DropAlias),
            b"DROPINDEX" | b"DROPINDEXIFX" => (has("_FORCEKEEPDOCS") || !has("DD")).then_some(Change::Drop),
            b"DROP" | b"DROPIFX" => (has("_FORCEKEEPDOCS") || has("KEEPDOCS")).then_some(Change::Drop),
            _ => {
                let others = ["SYN", "DICT", "CONFIG", "INTERNAL_UPDATE"];
                others.iter().any(|start| verb.starts_with(start.as_bytes())).then_some(Change::Other)
            }
        }
    }

    /// Larder's command for the recorded `args`, if it has one.
    pub fn command<'a>(self, args: &Args<'a>) -> Option<Vec<&'a [u8]>> {
        let (name, count_max) = match self {
            Change::Create => ("FT.CREATE", usize::MAX),
            Change::Alter => ("FT.ALTER", usize::MAX),
            Change::SetAlias => ("FT.ALIASUPDATE", 2),
            Change::DropAlias => ("FT.ALIASDEL", 1),
            Change::Drop => ("FT.DROPINDEX", 1),
            Change::Other => return None,
        };
        Some(std::iter::once(name.as_bytes()).chain(args.iter().skip(1).take(count_max)).collect())
    }
}
