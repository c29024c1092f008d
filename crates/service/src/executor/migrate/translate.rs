//! Translates recorded commands of other servers that this release does not know, or that would block, into commands
//! with the same effect.
//!
//! ```text
//! RESTORE-ASKING key …                     RESTORE key …            a slot was moved in a cluster
//! BRPOPLPUSH from to timeout               RPOPLPUSH from to        Redis before 4.0 records it unchanged
//! XADD key IDMP producer id … * …          nothing                  it was a duplicate, so `*` was not replaced
//! XTRIM key MAXLEN = 5 LIMIT 9             XTRIM key MAXLEN = 5     `~` became the exact result; also in XADD
//! SET key value IFDEQ digest               SET key value            recorded only if the condition held
//! ```
//! Deliberately not here: commands for data that Larder does not have (vector sets, arrays, modules). An
//! import lists them with their keys, and a replica stops.
//!
//! Source: what `rewriteClientCommandVector` and `alsoPropagate` leave in the files of Redis 2.6 to 8 and Valkey 7 to 9.

use wire::args::{Args, ArgsQueue};

/// The commands that may need a translation.
const NAMES: [&[u8]; 6] = [b"set", b"xadd", b"xtrim", b"restore-asking", b"brpoplpush", b"blmove"];

/// What to run instead of `args`: one command or none. Returns `None` if `args` runs as it is.
pub fn translated(args: &Args<'_>) -> Option<ArgsQueue> {
    let name = NAMES.iter().find(|name| name.eq_ignore_ascii_case(args.at(0)))?;
    // Most commands are a SET without a condition.
    if *name == b"set" && !args.skip(3).iter().any(|word| matches!(word, [b'I' | b'i', ..])) {
        return None;
    }
    let rest: Vec<&[u8]> = args.iter().skip(1).collect();
    let mut commands = ArgsQueue::default();
    let mut put = |name: &'static str, parts: &[&[&[u8]]]| {
        commands.push(std::iter::once(name.as_bytes()).chain(parts.iter().copied().flatten().copied()));
    };
    match (*name, rest.as_slice()) {
        (b"restore-asking", rest) => put("restore", &[rest]),
        (b"brpoplpush", [from, to, _]) => put("rpoplpush", &[&[from, to]]),
        (b"blmove", [from, to, from_end, to_end, _]) => put("lmove", &[&[from, to, from_end, to_end]]),
        (b"set", [key, value, rest @ ..]) => {
            put("set", &[&[key, value], &changed(without(rest, &SET_WORDS)?.0, rest)?]);
        }
        (b"xadd", [key, rest @ ..]) => {
            let (kept, entry) = without(rest, &STREAM_WORDS)?;
            let options = &rest[..rest.len() - entry.len()];
            let is_idempotent = options.iter().any(|word| word.to_ascii_uppercase().starts_with(b"IDMP"));
            if !(is_idempotent && matches!(entry, [b"*", ..])) {
                put("xadd", &[&[key], &changed(kept, rest)?]);
            }
        }
        (b"xtrim", [key, rest @ ..]) => put("xtrim", &[&[key], &changed(without(rest, &STREAM_WORDS)?.0, rest)?]),
        _ => return None,
    }
    Some(commands)
}

/// An option: its name, how many arguments it has, and whether it is kept. The others make no difference to a
/// recorded command.
type Known = (&'static [u8], usize, bool);
const SET_WORDS: [Known; 12] = [
    (b"EX", 1, true),
    (b"PX", 1, true),
    (b"EXAT", 1, true),
    (b"PXAT", 1, true),
    (b"KEEPTTL", 0, true),
    (b"NX", 0, true),
    (b"XX", 0, true),
    (b"GET", 0, true),
    (b"IFEQ", 1, true),
    (b"IFNE", 1, false),
    (b"IFDEQ", 1, false),
    (b"IFDNE", 1, false),
];
const STREAM_WORDS: [Known; 9] = [
    (b"NOMKSTREAM", 0, true),
    (b"MAXLEN", 1, true),
    (b"MINID", 1, true),
    (b"LIMIT", 1, false),
    (b"KEEPREF", 0, true),
    (b"DELREF", 0, true),
    (b"ACKED", 0, true),
    (b"IDMPAUTO", 1, true),
    (b"IDMP", 2, true),
];

/// The arguments of a command.
type Words<'w> = [&'w [u8]];

/// `words`, which begin with options, without those that are dropped, and the words after the options. `None` if an
/// option is incomplete.
fn without<'s, 'w>(words: &'s Words<'w>, options: &[Known]) -> Option<(Vec<&'w [u8]>, &'s Words<'w>)> {
    let find = |word: &&[u8]| options.iter().find(|(name, ..)| name.eq_ignore_ascii_case(word));
    let (mut kept, mut rest) = (Vec::new(), words);
    while let Some((name, count, is_kept)) = rest.first().and_then(find) {
        let has_sign = name.starts_with(b"M") && matches!(rest.get(1), Some([b'=' | b'~']));
        let (option, behind) = rest.split_at_checked(1 + count + usize::from(has_sign))?;
        kept.extend_from_slice(if *is_kept { option } else { &[] });
        rest = behind;
    }
    kept.extend_from_slice(rest);
    Some((kept, rest))
}

fn changed<'w>(kept: Vec<&'w [u8]>, words: &Words<'w>) -> Option<Vec<&'w [u8]>> {
    (kept.len() < words.len()).then_some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::args::Ranges;

    fn translate(line: &str) -> String {
        let mut words = Ranges::new();
        wire::inline::split(line.as_bytes(), &mut words).unwrap();
        let Some(commands) = translated(&words.args(b"")) else { return String::new() };
        let joined = |at| commands.args(at).iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ");
        (0..commands.count()).map(joined).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn what_other_servers_write_has_a_name_here() {
        let cases = [
            ("RESTORE-ASKING k 0 payload REPLACE", "restore k 0 payload REPLACE"),
            ("BRPOPLPUSH a b 0", "rpoplpush a b"),
            ("BLMOVE a b LEFT RIGHT 0", "lmove a b LEFT RIGHT"),
            ("SET k v EX 5 IFNE old", "set k v EX 5"),
            ("SET k v IFDEQ 0123 PXAT 5", "set k v PXAT 5"),
            ("XADD s NOMKSTREAM IDMP p i MINID 3 1-1 f v", ""),
            ("XADD s IDMPAUTO p MAXLEN = 9 LIMIT 5 1-1 f v", "xadd s IDMPAUTO p MAXLEN = 9 1-1 f v"),
            ("XTRIM s LIMIT 9 MAXLEN = 5", "xtrim s MAXLEN = 5"),
            ("XADD s 1-1 f IDMPAUTO", ""),
            ("XDELEX s DELREF IDS 1 1-1", ""),
            ("SET k v", ""),
            ("VADD v VALUES 1 1 e", ""),
        ];
        for (there, here) in cases {
            assert_eq!(translate(there), here, "{there}");
        }
    }
}
