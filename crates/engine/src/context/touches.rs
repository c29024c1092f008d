//! What a command touches: how it uses each of its keys, which of its arguments are channels or secrets, which
//! databases it reaches, and ACL categories that neither its group nor its flags imply. COMMAND, access control and
//! logs read this.
//!
//! Deliberately not here: where the keys are (`spec.rs`), and which user may touch what (`acl`).
//!
//! Source: key specifications of Redis 7.2, from which the words `RO`, `ACCESS` and so on come.

use crate::context::audit::Audit;
use crate::context::categories::Categories;
use crate::context::spec::Spec;
use keyspace::Tx;
use wire::args::Args;

/// How a command uses a key, in the words of Redis's key specifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse(u8);

const ACCESS: u8 = 1;
const UPDATE: u8 = 1 << 1;
const INSERT: u8 = 1 << 2;
const DELETE: u8 = 1 << 3;
const RO: u8 = 1 << 4;
const RW: u8 = 1 << 5;
const OW: u8 = 1 << 6;
const RM: u8 = 1 << 7;

impl KeyUse {
    /// Reads only facts about the value: its existence, type or size.
    pub const RO: KeyUse = KeyUse(RO);
    /// Reads the value.
    pub const RO_ACCESS: KeyUse = KeyUse(RO | ACCESS);
    /// Changes something about the key and returns its value.
    pub const RW_ACCESS: KeyUse = KeyUse(RW | ACCESS);
    /// Changes the value without returning the old one.
    pub const RW_UPDATE: KeyUse = KeyUse(RW | UPDATE);
    /// Adds to the value.
    pub const RW_INSERT: KeyUse = KeyUse(RW | INSERT);
    /// Removes from the value without returning what.
    pub const RW_DELETE: KeyUse = KeyUse(RW | DELETE);
    /// Changes the value and removes from it, without returning anything of it.
    pub const RW_UPDATE_DELETE: KeyUse = KeyUse(RW | UPDATE | DELETE);
    /// Changes the value and returns it.
    pub const RW_ACCESS_UPDATE: KeyUse = KeyUse(RW | ACCESS | UPDATE);
    /// Removes from the value and returns what was removed.
    pub const RW_ACCESS_DELETE: KeyUse = KeyUse(RW | ACCESS | DELETE);
    /// Adds to the value and returns it.
    pub const RW_ACCESS_INSERT: KeyUse = KeyUse(RW | ACCESS | INSERT);
    /// Replaces the value.
    pub const OW_UPDATE: KeyUse = KeyUse(OW | UPDATE);
    /// Stores a value where there was none.
    pub const OW_INSERT: KeyUse = KeyUse(OW | INSERT);
    /// Removes the key.
    pub const RM_DELETE: KeyUse = KeyUse(RM | DELETE);

    /// Whether it returns the value.
    pub fn reads(self) -> bool {
        self.0 & ACCESS != 0
    }

    /// Whether it changes the value.
    pub fn writes(self) -> bool {
        self.0 & (UPDATE | INSERT | DELETE) != 0
    }

    /// Redis's words for it.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        const NAMES: [(u8, &str); 8] = [
            (RO, "RO"),
            (RW, "RW"),
            (OW, "OW"),
            (RM, "RM"),
            (ACCESS, "access"),
            (UPDATE, "update"),
            (INSERT, "insert"),
            (DELETE, "delete"),
        ];
        NAMES.into_iter().filter(move |(bit, _)| self.0 & bit != 0).map(|(_, name)| name)
    }
}

/// How each key is used.
#[derive(Clone, Copy, Debug)]
pub enum KeyUses {
    /// By the flags: a command that only reads accesses all keys, any other one accesses and updates them.
    ByFlags,
    /// The first key, the second, and so on. The last entry holds for all keys that follow.
    InOrder(&'static [KeyUse]),
    /// All in the same way, which depends on the arguments.
    Varying(fn(&Args<'_>) -> KeyUse),
}

/// Which arguments are channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelArgs {
    /// None.
    None,
    /// The first.
    First,
    /// All.
    All,
    /// All, and they are patterns.
    Patterns,
}

/// Which databases a command reaches.
#[derive(Clone, Copy, Debug)]
pub enum Dbs {
    /// The selected one, if it touches keys at all.
    Selected,
    /// All.
    All,
    /// Those whose numbers are these arguments, and the selected one if the command has keys.
    At(&'static [u8]),
    /// Those whose numbers follow this keyword, from this argument on, and the selected one.
    Behind {
        /// The keyword, in upper case.
        word: &'static str,
        /// The first argument that can be the keyword.
        from: u8,
    },
}

/// Which arguments are secrets, so that no log may show them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// None.
    None,
    /// This one and all that follow.
    From(u8),
    /// The two behind the keyword AUTH.
    Login,
    /// The one after the keyword AUTH, and the two after AUTH2.
    TargetLogin,
    /// The values of secret settings. Names and values alternate from argument 2 on.
    Settings,
    /// Those of the command that begins at this argument.
    OfCommandAt(u8),
}

/// Finds the keys that a subcommand touches although its arguments do not name them; see `further_keys.rs`.
pub type FindKeys = fn(&mut Tx<'_>, &Spec, &Args<'_>) -> Vec<Vec<u8>>;

/// The keys, channels and databases that a command accesses, and how.
#[derive(Clone, Copy, Debug)]
pub struct Touches {
    /// What it does with its keys.
    pub keys: KeyUses,
    /// Its channels.
    pub channels: ChannelArgs,
    /// Its databases.
    pub dbs: Dbs,
    /// Its secrets.
    pub secrets: Secrets,
    /// Whether the server logs its author, and with which arguments.
    pub audit: Audit,
    /// Categories that neither its group nor its flags imply.
    pub categories: Categories,
    /// Keys that are known only under the locks. Only top-level rows have this.
    pub further_keys: Option<FindKeys>,
}

impl Touches {
    /// What the flags of the row say.
    pub const BY_FLAGS: Touches = Touches {
        keys: KeyUses::ByFlags,
        channels: ChannelArgs::None,
        dbs: Dbs::Selected,
        secrets: Secrets::None,
        audit: Audit::ByFlags,
        categories: Categories::NONE,
        further_keys: None,
    };

    /// Keys used in this order; see [`KeyUses::InOrder`].
    pub const fn keys(uses: &'static [KeyUse]) -> Touches {
        assert!(!uses.is_empty(), "every key is used somehow");
        Touches { keys: KeyUses::InOrder(uses), ..Touches::BY_FLAGS }
    }

    /// Keys used as the arguments say.
    pub const fn varying(of: fn(&Args<'_>) -> KeyUse) -> Touches {
        Touches { keys: KeyUses::Varying(of), ..Touches::BY_FLAGS }
    }

    /// Arguments that are channels.
    pub const fn channels(channels: ChannelArgs) -> Touches {
        Touches { channels, ..Touches::BY_FLAGS }
    }

    /// Arguments that are secrets.
    pub const fn secrets(secrets: Secrets) -> Touches {
        Touches { secrets, ..Touches::BY_FLAGS }
    }

    /// What the log shows of an administrative change.
    pub const fn audit(audit: Audit) -> Touches {
        Touches::BY_FLAGS.audited(audit)
    }

    /// The same, logged in this way.
    #[must_use]
    pub const fn audited(self, audit: Audit) -> Touches {
        Touches { audit, ..self }
    }

    /// The same, in these categories as well.
    #[must_use]
    pub const fn also_in(self, categories: Categories) -> Touches {
        Touches { categories, ..self }
    }

    /// The same, reaching these databases.
    #[must_use]
    pub const fn reaching(self, dbs: Dbs) -> Touches {
        Touches { dbs, ..self }
    }
}

impl KeyUses {
    /// How key number `ordinal` is used, counted from 0 in the order of `Keys::each`. `by_flags` is the answer if only
    /// the flags decide.
    pub fn of_key(self, ordinal: usize, args: &Args<'_>, by_flags: KeyUse) -> KeyUse {
        match self {
            KeyUses::ByFlags => by_flags,
            KeyUses::InOrder(uses) => uses[ordinal.min(uses.len() - 1)],
            KeyUses::Varying(of) => of(args),
        }
    }
}
