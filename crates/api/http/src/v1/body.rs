//! Converts bodies and parameters of the native API: JSON to command arguments, and times to milliseconds.
//!
//! A number becomes exactly the text that was sent, because a double would lose digits. Bytes that are not text are
//! `{"base64": …}` in JSON, in both directions.
//!
//! Deliberately not `serde_json::Value`: it stores numbers as doubles and copies every string.

use base::base64;
use config::text_file::without_mark;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use wire::args::ArgsQueue;

/// Why a request cannot be converted to a command. This is the text of the response.
pub type BadRequest = String;

/// Most commands in one request.
pub const COMMANDS_COUNT_MAX: usize = 100_000;

const INVALID_ARGUMENT: &str = "a word is a string, a number, true, false, or {\"base64\": …}";
const INVALID_COMMAND: &str = "a command is an array of its words, its name first";

/// The elements of a JSON array, as arguments of one command.
pub fn elements(body: &[u8]) -> Result<ArgsQueue, BadRequest> {
    const FORM: &str = "the body is an array with at least one element";
    let elements: Vec<&RawValue> = serde_json::from_slice(without_mark(body)).map_err(|_| shape_error(body, FORM))?;
    if elements.is_empty() {
        return Err(FORM.to_owned());
    }
    let mut queue = ArgsQueue::default();
    push(&mut queue, elements.into_iter().map(parse_arg))?;
    Ok(queue)
}

/// The names and values of a JSON object, as arguments of one command.
pub fn pairs(body: &[u8], is_reversed: bool) -> Result<ArgsQueue, BadRequest> {
    const FORM: &str = "the body is an object with at least one name";
    let pairs: BTreeMap<String, &RawValue> =
        serde_json::from_slice(without_mark(body)).map_err(|_| shape_error(body, FORM))?;
    if pairs.is_empty() {
        return Err(FORM.to_owned());
    }
    let args = pairs.iter().flat_map(|(name, value)| {
        let (name, value) = (Ok(Cow::Borrowed(name.as_bytes())), parse_arg(value));
        if is_reversed { [value, name] } else { [name, value] }
    });
    let mut queue = ArgsQueue::default();
    push(&mut queue, args)?;
    Ok(queue)
}

/// A command from a body such as `["SET", "k", "v"]`.
pub fn command(body: &[u8]) -> Result<ArgsQueue, BadRequest> {
    let args: Vec<&RawValue> =
        serde_json::from_slice(without_mark(body)).map_err(|_| shape_error(body, INVALID_COMMAND))?;
    let mut queue = ArgsQueue::default();
    push_command(&mut queue, args)?;
    Ok(queue)
}

/// Commands from a body, or a part of one, such as `[["SET", "k", "v"], ["GET", "k"]]`.
pub fn commands(body: &[u8]) -> Result<ArgsQueue, BadRequest> {
    let no_list = || shape_error(body, "commands are an array of arrays of words");
    // One command at a time, so that the limit applies before the rest takes any memory.
    let list: &RawValue = serde_json::from_slice(without_mark(body)).map_err(|error| syntax_error(&error))?;
    let (mut rest, mut queue) = (list.get().strip_prefix('[').ok_or_else(no_list)?.trim_ascii(), ArgsQueue::default());
    while rest != "]" {
        if queue.count() == COMMANDS_COUNT_MAX {
            return Err(format!("a request has at most {COMMANDS_COUNT_MAX} commands"));
        }
        let mut values = serde_json::Deserializer::from_str(rest).into_iter();
        push_command(&mut queue, values.next().and_then(Result::ok).ok_or_else(no_list)?)?;
        rest = rest[values.byte_offset()..].trim_ascii_start().trim_start_matches(',');
    }
    Ok(queue)
}

/// How the commands of a batch run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchMode {
    /// One after the other.
    Pipeline,
    /// `"atomic": true`: as one transaction. A command's own error leaves the others applied.
    Transaction,
    /// `"rollback": true`: as one transaction that any error undoes.
    Rollback,
}

/// The commands in `{"commands": […], "rollback": true}`, and how they run.
pub fn batch(body: &[u8]) -> Result<(ArgsQueue, BatchMode), BadRequest> {
    let no_batch = || shape_error(body, "the body is an object with `commands`");
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(without_mark(body)).map_err(|_| no_batch())?;
    if let Some(name) = fields.keys().find(|name| !["commands", "atomic", "rollback"].contains(&name.as_str())) {
        return Err(format!("a batch has `commands`, `atomic` and `rollback`, not `{name}`"));
    }
    let flag = |name: &str| {
        let parsed = fields.get(name).map(|value| value.get().parse::<bool>()).transpose();
        parsed.map_err(|_| format!("`{name}` is true or false"))
    };
    let mode = match (flag("atomic")?, flag("rollback")?) {
        (Some(false), Some(true)) => return Err("`rollback` needs a transaction, but `atomic` is false".to_owned()),
        (_, Some(true)) => BatchMode::Rollback,
        (Some(true), _) => BatchMode::Transaction,
        _ => BatchMode::Pipeline,
    };
    let list = fields.get("commands").ok_or("the body has no `commands`")?;
    Ok((commands(list.get().as_bytes())?, mode))
}

/// The error for a body of the wrong form: it is not JSON, or JSON of another form.
#[cold]
fn shape_error(body: &[u8], form: &str) -> BadRequest {
    match serde_json::from_slice::<&RawValue>(without_mark(body)) {
        Ok(_) => form.to_owned(),
        Err(error) => syntax_error(&error),
    }
}

fn syntax_error(error: &serde_json::Error) -> BadRequest {
    format!("the body is not JSON: {error}")
}

type ParsedArg<'j> = Result<Cow<'j, [u8]>, BadRequest>;

fn push_command(queue: &mut ArgsQueue, args: Vec<&RawValue>) -> Result<(), BadRequest> {
    let name = args.first().ok_or(INVALID_COMMAND)?;
    if !name.get().starts_with('"') {
        return Err("the name of a command is a string".to_owned());
    }
    push(queue, args.into_iter().map(parse_arg))
}

/// Adds a command with these arguments, unless one of them is invalid.
fn push<'j>(queue: &mut ArgsQueue, args: impl Iterator<Item = ParsedArg<'j>>) -> Result<(), BadRequest> {
    let args = args.collect::<Result<Vec<_>, BadRequest>>()?;
    queue.push(args.iter().map(|arg| &**arg));
    Ok(())
}

/// The bytes of an argument.
fn parse_arg(json: &RawValue) -> ParsedArg<'_> {
    let written = json.get().as_bytes();
    match written {
        // A string without escapes is the text between its quotes. It was checked when the body was parsed.
        [b'"', text @ .., b'"'] if memchr::memchr(b'\\', text).is_none() => Ok(Cow::Borrowed(text)),
        [b'"', ..] => match serde_json::from_str::<String>(json.get()) {
            Ok(text) => Ok(Cow::Owned(text.into_bytes())),
            Err(error) => Err(syntax_error(&error)),
        },
        [b'-' | b'0'..=b'9' | b't' | b'f', ..] => Ok(Cow::Borrowed(written)),
        [b'{', ..] => bytes_of(json.get()).map(Cow::Owned).ok_or_else(|| INVALID_ARGUMENT.to_owned()),
        _ => Err(INVALID_ARGUMENT.to_owned()),
    }
}

/// The bytes in `{"base64": …}`.
fn bytes_of(written: &str) -> Option<Vec<u8>> {
    let fields: BTreeMap<String, String> = serde_json::from_str(written).ok()?;
    let text = fields.get("base64").filter(|_| fields.len() == 1)?;
    base64::decode(text.as_bytes())
}

/// A time in milliseconds: `30s`, `500ms`, `5m`, `1h`, `1d`. Without a unit it is in seconds.
pub fn milliseconds(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let number = base::number::parse_u64(&text[..digits])?;
    let unit = match &text[digits..] {
        b"ms" => 1,
        b"" | b"s" => 1_000,
        b"m" => 60_000,
        b"h" => 3_600_000,
        b"d" => 86_400_000,
        _ => return None,
    };
    number.checked_mul(unit).filter(|ms| i64::try_from(*ms).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(queue: &ArgsQueue) -> Vec<String> {
        let spelled = |parse_arg: &[u8]| parse_arg.escape_ascii().to_string();
        (0..queue.count()).flat_map(|index| queue.args(index).iter().map(spelled).collect::<Vec<_>>()).collect()
    }

    #[test]
    fn words_are_what_json_has_for_bytes() {
        for (text, bytes) in [
            (r#""a""#, "a"),
            (r#""""#, ""),
            (r#""a\n\u00fc\ud83d\ude00""#, "a\\n\\xc3\\xbc\\xf0\\x9f\\x98\\x80"),
            ("true", "true"),
            ("false", "false"),
            (r#"{"base64":"/w=="}"#, "\\xff"),
            (r#"{ "base64" : "YQ==" }"#, "a"),
        ] {
            assert_eq!(
                elements(format!("[ {text} ]").as_bytes()).as_ref().map(read),
                Ok(vec![bytes.to_owned()]),
                "{text}"
            );
        }
        let invalid = |text: &str| elements(text.as_bytes()).expect_err(text);
        for text in ["null", "[]", "{}", "{\"base64\":1}", "{\"base64\":\"!\"}", "{\"base64\":\"\",\"x\":1}"] {
            assert_eq!(invalid(&format!("[{text}]")), INVALID_ARGUMENT, "{text}");
        }
        for text in ["", "[", "[1,]", "[01]", "[1.]", "[\"\u{1}\"]", r#"["\ud800"]"#, "[1] 2", "{\"a\":1"] {
            assert!(invalid(text).starts_with("the body is not JSON: "), "{text}");
        }
        for text in ["[]", "{}", "1", "\"a\""] {
            assert_eq!(invalid(text), "the body is an array with at least one element", "{text}");
        }
    }

    #[test]
    fn numbers_are_the_text_that_they_were_written_as() {
        let numbers = [
            "0",
            "-0",
            "1.0",
            "1.50",
            "20240229123456789012",
            "-9007199254740993",
            "18446744073709551616",
            "0.1000000000000000055511151231257827",
            "2.2250738585072011e-308",
            "1E400",
            "1e+2",
        ];
        for number in numbers {
            let one = Ok(vec![number.to_owned()]);
            assert_eq!(elements(format!("[{number}]").as_bytes()).as_ref().map(read), one);
            let named = |args: &[&str]| Ok(args.iter().map(|parse_arg| (*parse_arg).to_owned()).collect::<Vec<_>>());
            let object = format!("{{\"n\": {number} }}");
            assert_eq!(pairs(object.as_bytes(), false).as_ref().map(read), named(&["n", number]));
            assert_eq!(pairs(object.as_bytes(), true).as_ref().map(read), named(&[number, "n"]));
            let set = format!("[\"SET\",\"k\",{number}]");
            assert_eq!(command(set.as_bytes()).as_ref().map(read), named(&["SET", "k", number]));
            assert_eq!(commands(format!("[{set}]").as_bytes()).as_ref().map(read), named(&["SET", "k", number]));
            let (queue, _) = batch(format!("{{\"commands\":[{set}]}}").as_bytes()).expect("a batch");
            assert_eq!(Ok(read(&queue)), named(&["SET", "k", number]));
        }
    }

    #[test]
    fn no_name_of_a_field_means_anything_else() {
        // The JSON library itself refuses the first name in a nested object.
        let nested = "the body is not JSON: unsupported nesting of RawValue at line 1 column 3";
        for (name, refusal) in
            [("$serde_json::private::RawValue", nested), ("$serde_json::private::Number", INVALID_ARGUMENT)]
        {
            let object = format!("{{\"{name}\":\"1\"}}");
            assert_eq!(pairs(object.as_bytes(), false).as_ref().map(read), Ok(vec![name.to_owned(), "1".to_owned()]));
            assert_eq!(elements(format!("[{object}]").as_bytes()).expect_err("no word"), refusal);
        }
    }

    #[test]
    fn batches_are_what_they_say_and_nothing_else() {
        let (commands, mode) = batch(br#"{"commands":[["SET","k",1],["GET","k"]],"atomic":true}"#).expect("a batch");
        assert_eq!(mode, BatchMode::Transaction);
        assert_eq!(commands.count(), 2);
        assert_eq!(commands.args(0).iter().collect::<Vec<_>>(), [&b"SET"[..], b"k", b"1"]);
        for invalid in [
            "[]",
            "{}",
            r#"{"commands":[[]]}"#,
            r#"{"commands":[["a",null]]}"#,
            r#"{"commands":[],"atomic":1}"#,
            r#"{"commands":[],"x":1}"#,
            r#"{"commands":["PING"]}"#,
            r#"{"commands":[[false]]}"#,
        ] {
            assert!(batch(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn times_have_units() {
        for (text, ms) in [
            ("1", 1_000),
            ("0", 0),
            ("30s", 30_000),
            ("5ms", 5),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(milliseconds(text.as_bytes()), Some(ms), "{text}");
        }
        for text in ["", "s", "-1", "1.5", "1w", "18446744073709551615", "9223372036854775s1"] {
            assert_eq!(milliseconds(text.as_bytes()), None, "{text}");
        }
    }
}
