//! Checks the end of an append-only file for a torn write. A crash can leave an incomplete command there, followed only
//! by zeros, with which a file system may fill a file after a power failure.
//!
//! Deliberately strict: anything else is damage, and ignoring it would silently lose what follows.
//!
//! Source: the protocol's arrays of bulk strings.

use memchr::memmem;
use wire::request::ARGS_COUNT_MAX;

/// Most digits of a length.
const DIGITS_MAX: usize = 19;

/// Returns why `bytes` are not the beginning of one command. They are the end of a file, from where a command should
/// begin.
///
/// `bytes` contain no whole command, and no zeros at their end.
///
/// # Cost
/// Reads them once.
pub(super) fn damage(bytes: &[u8]) -> Option<String> {
    match bytes {
        // Nothing, or the beginning of a timestamp line.
        [] | [b'#', ..] => None,
        _ => beginning_of_command(bytes).err(),
    }
}

/// Whether the line ends of a command have lost their CR.
pub(super) fn has_lost_cr(bytes: &[u8]) -> bool {
    let digits = bytes.iter().skip(1).take_while(|byte| byte.is_ascii_digit()).count();
    bytes.first() == Some(&b'*') && 0 < digits && bytes.get(1 + digits) == Some(&b'\n')
}

/// The error text for this.
pub(super) const LOST_CR: &str =
    "its lines end with LF instead of CR LF, as after a text-mode transfer; copy the file again in binary mode";

fn beginning_of_command(bytes: &[u8]) -> Result<(), String> {
    let mut rest = bytes;
    let Some(arg_count) = number(&mut rest, b'*')? else { return Ok(()) };
    for _ in 0..arg_count.min(ARGS_COUNT_MAX) {
        let Some(arg_bytes) = number(&mut rest, b'$')? else { return Ok(()) };
        let Some((_, behind)) = rest.split_at_checked(arg_bytes) else {
            return if holds_commands(rest) { Err(LENGTH_OVERRUN.to_owned()) } else { Ok(()) };
        };
        match behind {
            [b'\r', b'\n', behind @ ..] => rest = behind,
            [] | [b'\r'] => return Ok(()),
            _ => return Err("an argument does not match its declared length".to_owned()),
        }
    }
    Err("unexpected data follows it".to_owned())
}

const LENGTH_OVERRUN: &str =
    "the declared length of an argument extends over the following commands and past the end of the file";

/// Skips `mark`, digits and a line end. Returns `None` if the bytes end before that.
fn number(rest: &mut &[u8], mark: u8) -> Result<Option<usize>, String> {
    let Some((first, line)) = rest.split_first() else { return Ok(None) };
    let digits = line.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (number, behind) = line.split_at(digits);
    let is_number = *first == mark && digits <= DIGITS_MAX;
    match behind {
        [] | [b'\r'] if is_number && (0 < digits || behind.is_empty()) => Ok(None),
        [b'\r', b'\n', behind @ ..] if is_number && 0 < digits => {
            *rest = behind;
            Ok(base::number::parse_u64(number).and_then(|number| usize::try_from(number).ok()))
        }
        [b'\n', ..] if is_number && 0 < digits => Err(LOST_CR.to_owned()),
        _ => Err(format!("expected {:?} and a number at the start of a command or an argument", char::from(mark))),
    }
}

/// Whether another command begins inside what should be one argument.
fn holds_commands(argument: &[u8]) -> bool {
    let begins = |at: usize| {
        let mut rest = &argument[at + 2..];
        matches!(number(&mut rest, b'*'), Ok(Some(1..))) && matches!(number(&mut rest, b'$'), Ok(Some(1..)))
    };
    memmem::find_iter(argument, b"\r\n*").any(begins)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: &[u8] = b"*3\r\n$3\r\nSET\r\n$4\r\nkeys\r\n$12\r\nvalue\r\nvalue\r\n";

    #[test]
    fn one_command_may_leave_off_at_any_byte() {
        for cut in 0..COMMAND.len() {
            assert_eq!(damage(&COMMAND[..cut]), None, "cut at {cut}");
        }
        for begun in ["#", "#TS:17000", "#TS:1700000000\r", "*", "*12", "*12\r"] {
            assert_eq!(damage(begun.as_bytes()), None, "{begun:?}");
        }
    }

    #[test]
    fn whatever_else_stands_there_is_damage() {
        let lines_of_unix = COMMAND.iter().copied().filter(|byte| *byte != b'\r').collect::<Vec<_>>();
        let longer = [&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$900\r\nv\r\n"[..], COMMAND].concat();
        let cases: [(&[u8], &str); 7] = [
            (b"* milk\n* bread\n", "expected '*' and a number"),
            (b"*\r", "expected '*' and a number"),
            (b"*3\r\n+OK\r\n", "expected '$' and a number"),
            (b"*1\r\n$2\r\nabc", "an argument does not match"),
            (&lines_of_unix, "its lines end with LF"),
            (&longer, "the declared length of an argument"),
            (&longer[..longer.len() - 20], "the declared length of an argument"),
        ];
        for (bytes, words) in cases {
            let found = damage(bytes).unwrap_or_default();
            assert!(found.starts_with(words), "{found:?} and not {words:?}");
        }
        assert!(has_lost_cr(&lines_of_unix) && !has_lost_cr(COMMAND) && !has_lost_cr(b"* \n"));
    }
}
