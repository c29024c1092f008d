//! The attributes of a command that are plain values: its arity, flags, key positions, scope and group.
//!
//! Deliberately not here: the row that combines them with a handler (`spec.rs`).

use base::number::parse_u64;
use values::queue::parse_id;
use wire::args::Args;

/// How many arguments a command takes, its name (and its subcommand's) included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arity {
    /// Exactly this many.
    Exactly(u8),
    /// This many or more.
    AtLeast(u8),
    /// From the first number to the second.
    Between(u8, u8),
}

impl Arity {
    /// Whether `count` arguments will do.
    #[inline]
    pub fn allows(self, count: usize) -> bool {
        match self {
            Arity::Exactly(exact) => count == usize::from(exact),
            Arity::AtLeast(least) => usize::from(least) <= count,
            Arity::Between(least, most) => (usize::from(least)..=usize::from(most)).contains(&count),
        }
    }

    /// The number COMMAND reports: negative for "at least".
    pub fn as_redis(self) -> i64 {
        match self {
            Arity::Exactly(exact) => i64::from(exact),
            Arity::AtLeast(least) | Arity::Between(least, _) => -i64::from(least),
        }
    }
}

/// Properties of a command, as COMMAND names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(pub u32);

impl Flags {
    /// None of them.
    pub const NONE: Flags = Flags(0);
    /// May change keys.
    pub const WRITE: Flags = Flags(1);
    /// Reads keys and changes none.
    pub const READONLY: Flags = Flags(1 << 1);
    /// May use more memory (or disk), so it is refused when there is none left.
    pub const DENYOOM: Flags = Flags(1 << 2);
    /// Administration.
    pub const ADMIN: Flags = Flags(1 << 3);
    /// Publish and subscribe.
    pub const PUBSUB: Flags = Flags(1 << 4);
    /// Not allowed in scripts.
    pub const NOSCRIPT: Flags = Flags(1 << 5);
    /// May make the connection wait.
    pub const BLOCKING: Flags = Flags(1 << 6);
    /// Answered while the data directory is still being opened.
    pub const LOADING: Flags = Flags(1 << 7);
    /// Answered by a replica with stale data.
    pub const STALE: Flags = Flags(1 << 8);
    /// Not shown to MONITOR nor to the slow log.
    pub const SKIP_MONITOR: Flags = Flags(1 << 9);
    /// Constant or logarithmic time.
    pub const FAST: Flags = Flags(1 << 10);
    /// Allowed before AUTH.
    pub const NO_AUTH: Flags = Flags(1 << 11);
    /// Not allowed inside MULTI.
    pub const NO_MULTI: Flags = Flags(1 << 12);
    /// Its keys cannot be found by position alone.
    pub const MOVABLEKEYS: Flags = Flags(1 << 13);
    /// Allowed while the connection is in RESP2 subscriber mode.
    pub const SUBSCRIBER: Flags = Flags(1 << 14);
    /// Dangerous or slow enough for ACL's @dangerous.
    pub const DANGEROUS: Flags = Flags(1 << 15);
    /// Not delayed by CLIENT PAUSE ALL.
    pub const UNPAUSED: Flags = Flags(1 << 16);
    /// Runs at once inside MULTI, instead of being queued.
    pub const UNQUEUED: Flags = Flags(1 << 17);
    /// Runs other commands, which are shown, logged and counted by themselves.
    pub const RUNS_OTHERS: Flags = Flags(1 << 18);
    /// Seldom reads the values of its keys, so they are not read ahead from disk.
    pub const BLIND: Flags = Flags(1 << 19);
    /// Left out of the logs of remarkable commands.
    pub const SKIP_LOGS: Flags = Flags(1 << 20);

    /// Runs even while a slow script makes other commands fail with BUSY.
    pub const RUNS_WHEN_BUSY: Flags = Flags(1 << 21);

    /// CLIENT PAUSE WRITE holds it back, and read-only scripts cannot call it. It changes no key, or only derived data,
    /// but other clients may see its effect.
    pub const MAY_REPLICATE: Flags = Flags(1 << 22);

    /// Acts on the connection itself: it changes how the connection continues, or turns it into a stream of messages.
    /// HTTP requests cannot run it, because requests of many people may share one connection.
    pub const OF_CONNECTION: Flags = Flags(1 << 23);

    /// The flags of both sets.
    #[must_use]
    pub const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// The flags of this set that are not in the other.
    #[must_use]
    pub const fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }

    /// Whether CLIENT PAUSE WRITE holds back a command with these flags.
    #[inline]
    pub const fn is_held(self) -> bool {
        self.0 & (Flags::WRITE.0 | Flags::MAY_REPLICATE.0) != 0
    }

    /// Whether all of `other` are in this set.
    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names COMMAND reports.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        const NAMES: [(Flags, &str); 16] = [
            (Flags::WRITE, "write"),
            (Flags::READONLY, "readonly"),
            (Flags::DENYOOM, "denyoom"),
            (Flags::ADMIN, "admin"),
            (Flags::PUBSUB, "pubsub"),
            (Flags::NOSCRIPT, "noscript"),
            (Flags::BLOCKING, "blocking"),
            (Flags::LOADING, "loading"),
            (Flags::STALE, "stale"),
            (Flags::SKIP_MONITOR, "skip_monitor"),
            (Flags::SKIP_LOGS, "skip_slowlog"),
            (Flags::FAST, "fast"),
            (Flags::NO_AUTH, "no_auth"),
            (Flags::NO_MULTI, "no_multi"),
            (Flags::MAY_REPLICATE, "may_replicate"),
            (Flags::MOVABLEKEYS, "movablekeys"),
        ];
        NAMES.into_iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

impl std::ops::BitOr for Flags {
    type Output = Flags;

    fn bitor(self, other: Flags) -> Flags {
        self.and(other)
    }
}

/// Which of the arguments behind a keyword are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The first.
    One,
    /// The first half.
    Half,
    /// All.
    All,
}

/// Where a command's keys are among its arguments (argument 0 is the name).
#[derive(Clone, Copy, Debug)]
pub enum Keys {
    /// It has no keys.
    None,
    /// Arguments `first`, `first + step`, … up to `last`, which counts from the end when negative.
    Range {
        /// First key.
        first: u8,
        /// Last key; -1 is the last argument.
        last: i8,
        /// Distance from one key to the next.
        step: u8,
    },
    /// Argument `count_at` is the number of keys that follow, each `step` after the one before. `also` is the position
    /// of one more key before it, 0 for none.
    Counted {
        /// Where the number of keys is.
        count_at: u8,
        /// Position of a key outside the list, such as a destination.
        also: u8,
        /// Distance from one key to the next: 2 where a value follows each key.
        step: u8,
    },
    /// Arguments behind a keyword. Options may come before the keyword.
    After {
        /// The keyword, in upper case.
        word: &'static str,
        /// Which of the arguments behind it are keys.
        share: Share,
        /// Its usual position, as COMMAND reports it.
        from: u8,
        /// Options in upper case, and how many arguments each of them takes: these are skipped in the search for the
        /// keyword.
        options: &'static [(&'static str, u8)],
    },
    /// Ids of jobs, each of which ends with the name of its queue: the arguments from the first on, up to one that is no
    /// id.
    InIds,
    /// The first argument, and the one behind the last of these keywords.
    OneAndBehind {
        /// The keywords, in upper case.
        words: &'static [&'static str],
        /// The first argument that can be a keyword.
        from: u8,
        /// Options in upper case, and how many arguments each of them takes: these are skipped in the search for a
        /// keyword.
        options: &'static [(&'static str, u8)],
    },
    /// One argument or, if that is empty and a keyword is given, all arguments after the keyword.
    OneOrList {
        /// The position of the single key.
        at: u8,
        /// The keyword, in upper case.
        word: &'static str,
        /// The first argument that can be the keyword.
        from: u8,
        /// Options in upper case, and how many arguments each of them takes.
        options: &'static [(&'static str, u8)],
    },
}

/// The positions from `first` to `last` among `count` arguments. A negative `last` counts from the end.
#[inline]
fn key_range(first: u8, last: i8, count: usize) -> std::ops::Range<usize> {
    let last = if last < 0 { count as isize + isize::from(last) } else { isize::from(last) };
    usize::from(first)..usize::try_from(last).unwrap_or(0).min(count.saturating_sub(1)) + 1
}

impl Keys {
    /// The first argument is the only key.
    pub const ONE: Keys = Keys::Range { first: 1, last: 1, step: 1 };
    /// The first two arguments are keys.
    pub const TWO: Keys = Keys::Range { first: 1, last: 2, step: 1 };
    /// All arguments are keys.
    pub const ALL: Keys = Keys::Range { first: 1, last: -1, step: 1 };

    /// The name of the key at argument `index`, which is one of [`Keys::each`].
    #[inline]
    pub fn name_at<'a>(self, args: &Args<'a>, index: usize) -> &'a [u8] {
        let arg = args.at(index);
        if let Keys::InIds = self { parse_id(arg).map_or(&[], |(_, queue)| queue) } else { arg }
    }

    /// Calls `each` with the name of every key; see [`Keys::each`].
    #[inline]
    pub fn each_name<'a>(self, args: &Args<'a>, mut each: impl FnMut(&'a [u8])) {
        match self {
            // A loop of its own, because the general one is too large to be inlined.
            Keys::Range { first, last, step } => {
                for index in key_range(first, last, args.count()).step_by(step.into()) {
                    each(args.at(index));
                }
            }
            _ => self.each(args, |index| each(self.name_at(args, index))),
        }
    }

    /// Calls `each` with the position of every key among the arguments. Positions beyond the last argument are left
    /// out; the handler reports such errors.
    pub fn each(self, args: &Args<'_>, mut each: impl FnMut(usize)) {
        let count = args.count();
        let number_at = |index: usize| args.nth(index).and_then(parse_u64).and_then(|n| usize::try_from(n).ok());
        match self {
            Keys::None => {}
            Keys::Range { first, last, step } => key_range(first, last, count).step_by(step.into()).for_each(each),
            Keys::Counted { count_at, also, step } => {
                if also != 0 && usize::from(also) < count {
                    each(usize::from(also));
                }
                let (start, step) = (usize::from(count_at) + 1, usize::from(step));
                let fitting = count.saturating_sub(start).div_ceil(step);
                let keys = number_at(usize::from(count_at)).unwrap_or(0).min(fitting);
                (0..keys).map(|key| start + key * step).for_each(each);
            }
            Keys::InIds => (1..count).take_while(|index| parse_id(args.at(*index)).is_some()).for_each(each),
            Keys::After { word, share, options, .. } => {
                let is = |index: usize, word: &str| args.at(index).eq_ignore_ascii_case(word.as_bytes());
                let mut at = 1;
                while at < count && !is(at, word) {
                    let option = options.iter().find(|(option, _)| is(at, option));
                    at += 1 + option.map_or(0, |(_, operand_count)| usize::from(*operand_count));
                }
                let behind = count.saturating_sub(at + 1);
                let key_count = match share {
                    Share::One => behind.min(1),
                    Share::Half => behind / 2,
                    Share::All => behind,
                };
                (at + 1..=at + key_count).for_each(each);
            }
            Keys::OneOrList { at: single, word, from, options } => {
                let is = |index: usize, word: &str| args.at(index).eq_ignore_ascii_case(word.as_bytes());
                let mut at = usize::from(from);
                while at < count && !is(at, word) {
                    let option = options.iter().find(|(option, _)| is(at, option));
                    at += 1 + option.map_or(0, |(_, operand_count)| usize::from(*operand_count));
                }
                match args.nth(usize::from(single)) {
                    Some([]) if at < count => (at + 1..count).for_each(each),
                    Some(_) => each(usize::from(single)),
                    None => {}
                }
            }
            Keys::OneAndBehind { words, from, options } => {
                each(1);
                let (mut at, mut behind) = (usize::from(from), None);
                while at + 1 < count {
                    let is = |word: &str| args.at(at).eq_ignore_ascii_case(word.as_bytes());
                    let option = options.iter().find(|(option, _)| is(option));
                    if words.iter().any(|word| is(word)) {
                        behind = Some(at + 1);
                        at += 2;
                    } else {
                        at += 1 + option.map_or(0, |(_, operand_count)| usize::from(*operand_count));
                    }
                }
                behind.into_iter().for_each(each);
            }
        }
    }
}

/// Which partitions are locked while the handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// None: the handler touches no keys.
    Nothing,
    /// Those of its keys.
    Keys,
    /// One after the other: the handler locks each through `Tx::each_partition` and changes nothing.
    Each,
    /// All of them.
    Whole,
    /// Those of the declared keys if the script can reach no others, or all of them.
    Script,
    /// Those of the commands queued since MULTI, and of the watched keys (EXEC).
    Queued,
}

/// The chapter of the reference that describes a command, and its ACL category.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Keys of any type.
    Generic,
    /// Strings.
    String,
    /// Bits of strings.
    Bitmap,
    /// Hashes.
    Hash,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Sorted sets.
    SortedSet,
    /// Places on earth, in sorted sets.
    Geo,
    /// Estimates of how many different elements there are.
    Hyperloglog,
    /// Streams.
    Stream,
    /// JSON documents.
    Json,
    /// Bloom filters.
    Bloom,
    /// Search indexes.
    Search,
    /// Queues of jobs.
    Queue,
    /// Blobs.
    Blob,
    /// The connection itself.
    Connection,
    /// The server.
    Server,
    /// Scripts and functions.
    Scripting,
    /// MULTI and what goes with it.
    Transactions,
    /// Publish and subscribe.
    Pubsub,
}

impl Group {
    /// As COMMAND DOCS spells it.
    pub fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::Bitmap => "bitmap",
            Group::Hash => "hash",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Hyperloglog => "hyperloglog",
            Group::Stream => "stream",
            Group::Json => "json",
            Group::Bloom => "bf",
            Group::Search => "search",
            Group::Queue => "queue",
            Group::Blob => "blob",
            Group::Geo => "geo",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Scripting => "scripting",
            Group::Transactions => "transactions",
            Group::Pubsub => "pubsub",
        }
    }
}
