//! Describes an administrative change in one line without secrets.
//!
//! Invariant: an argument is shown only if it is known to be safe. A client may put a password in the wrong place, so an unknown
//! setting or ACL rule is not.

use config::redact::{REDACTED, UserData, without_credentials};
use config::{Effect, SettingId};
use engine::acl::{AMQP_RULE_PREFIX, Categories, S3_RULE_PREFIX};
use engine::audit::Audit;
use engine::redact::secrets_of;
use engine::run::Resolved;
use engine::table;
use engine::touches::Secrets;
use wire::args::Args;

/// A longer argument is cut.
const ARGUMENT_BYTES_MAX: usize = 512;
/// No further argument is shown after this many bytes.
const LINE_BYTES_MAX: usize = 4096;

/// The ACL rules without an argument.
const PLAIN_RULES: &str = "allchannels allcommands alldbs allkeys clearselectors nocommands nopass off on reset \
                           resetchannels resetdbs resetkeys resetpass sanitize-payload skip-sanitize-payload";

/// A command with its safe arguments. It has its built-in name, because the names of `rename-command` are secrets.
pub(crate) fn describe_command(resolved: &Resolved, args: &Args<'_>) -> String {
    let name = resolved.full_name().to_ascii_uppercase().replace('|', " ");
    let first = name.split(' ').count();
    join(name, (first..args.count()).map(|index| describe_argument(resolved, args, first, index)))
}

/// A request of another protocol. `subjects` are the names that the client has given.
pub(super) fn describe_request(name: &str, subjects: &[&str]) -> String {
    join(name.to_owned(), subjects.iter().map(|subject| shown(subject.as_bytes())))
}

fn join(mut line: String, mut words: impl ExactSizeIterator<Item = String>) -> String {
    while line.len() < LINE_BYTES_MAX
        && let Some(word) = words.next()
    {
        line.extend([" ", &word]);
    }
    if words.len() == 0 { line } else { format!("{line} (and {} more)", words.len()) }
}

/// Describes argument `index`. `first` is the index of the first one after the name.
fn describe_argument(resolved: &Resolved, args: &Args<'_>, first: usize, index: usize) -> String {
    let (spec, arg, ordinal) = (resolved.spec, args.at(index), index - first);
    let keyword = || {
        // A secret may happen to be a keyword.
        let is_secret = matches!(spec.touches.secrets, Secrets::From(at) if usize::from(at) == index);
        keyword_of(spec.syntax, arg).filter(|_| !is_secret).map(str::to_owned)
    };
    let described = match spec.touches.audit {
        Audit::Rules if ordinal == 0 => Some(shown(arg)),
        Audit::Rules => Some(describe_rule(arg)),
        Audit::Settings if ordinal.is_multiple_of(2) => setting_of(arg).map(|id| id.row().name.to_owned()),
        Audit::Settings => {
            let is_plain = setting_of(args.at(index - 1)).is_some_and(|id| id.row().effect == Effect::Real);
            (is_plain && !secrets_of(table(), args).contains(index)).then(|| shown(arg))
        }
        Audit::AllArgs => Some(shown(arg)),
        Audit::Args(count) if ordinal < usize::from(count) => Some(shown(arg)),
        Audit::Args(_) | Audit::ByFlags | Audit::IfReset | Audit::Never => keyword(),
    };
    described.unwrap_or_else(|| REDACTED.to_owned())
}

/// The uppercase word of a syntax that an argument spells.
fn keyword_of(syntax: &'static str, arg: &[u8]) -> Option<&'static str> {
    let mut words = syntax.split([' ', '[', ']', '<', '>', '|']);
    words.find(|word| {
        word.starts_with(|first: char| first.is_ascii_uppercase()) && word.as_bytes().eq_ignore_ascii_case(arg)
    })
}

fn setting_of(name: &[u8]) -> Option<SettingId> {
    SettingId::find(str::from_utf8(name).ok()?).map(|(id, _)| id)
}

/// An ACL rule, or a selector with several. A password may contain spaces, so nothing is shown after an unknown word.
fn describe_rule(rule: &[u8]) -> String {
    let mut safe_bytes = 0;
    for word in rule.split_inclusive(u8::is_ascii_whitespace) {
        if !is_safe_rule(word.trim_ascii()) {
            let sign = word.first().filter(|sign| b"><#!".contains(sign)).map(|sign| char::from(*sign));
            let start = if safe_bytes == 0 { sign.map_or_default(String::from) } else { shown(&rule[..safe_bytes]) };
            return format!("{start}{REDACTED}");
        }
        safe_bytes += word.len();
    }
    shown(rule)
}

fn is_safe_rule(word: &[u8]) -> bool {
    let word = word.strip_prefix(b"(").unwrap_or(word);
    match word.strip_suffix(b")").unwrap_or(word) {
        [] | [b'~' | b'%' | b'&', ..] => true,
        [b'+' | b'-', b'@', name @ ..] => name.eq_ignore_ascii_case(b"all") || Categories::named(name).is_some(),
        [b'+' | b'-', name @ ..] => table().number_of_name(name).is_some(),
        word => {
            [AMQP_RULE_PREFIX, S3_RULE_PREFIX, b"db="].iter().any(|prefix| word.starts_with(prefix))
                || PLAIN_RULES.split(' ').any(|rule| rule.as_bytes().eq_ignore_ascii_case(word))
        }
    }
}

/// A client's text as one word of printable ASCII.
fn shown(text: &[u8]) -> String {
    // Before the cut, which could remove the `@` after a password.
    let text = String::from_utf8_lossy(text);
    let text = without_credentials(&text);
    let kept = &text.as_bytes()[..text.len().min(ARGUMENT_BYTES_MAX)];
    let quote = if kept.is_empty() || kept.contains(&b' ') { "'" } else { "" };
    let cut = if kept.len() < text.len() { "..." } else { "" };
    UserData(format_args!("{quote}{}{cut}{quote}", kept.escape_ascii())).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::args::ArgsQueue;

    fn described(words: &[&str]) -> String {
        let mut commands = ArgsQueue::default();
        commands.push(words.iter().map(|word| word.as_bytes()));
        let args = commands.args(0);
        describe_command(&engine::run::resolve(table(), &args).expect("it is a command"), &args)
    }

    #[test]
    fn only_known_rules_are_shown() {
        for (rule, expected) in [
            ("ON", "ON"),
            ("+config|get", "+config|get"),
            ("-@all", "-@all"),
            ("(~a +get)", "'(~a +get)'"),
            (">secret ~more", ">(redacted)"),
            ("#0123", "#(redacted)"),
            ("secret", "(redacted)"),
            ("-secret", "(redacted)"),
            ("+@secret", "(redacted)"),
            ("(+get >secret ~more)", "'(+get '(redacted)"),
            ("(>secret)", "(redacted)"),
        ] {
            assert_eq!(described(&["acl", "setuser", "bob", rule]), format!("ACL SETUSER bob {expected}"));
        }
    }

    #[test]
    fn only_the_values_of_plain_settings_are_shown() {
        let line = described(&["config", "set", "MAXMEMORY", "1gb", "requirepass", "a", "b", "c", "requirepass"]);
        assert_eq!(line, "CONFIG SET maxmemory 1gb requirepass (redacted) (redacted) (redacted) requirepass");
    }

    #[test]
    fn keywords_are_shown_unless_they_are_the_secret() {
        let line = described(&["accesskey", "add", "bob", "id", "description", "status", "off", "name", "text"]);
        assert_eq!(line, "ACCESSKEY ADD bob id (redacted) STATUS OFF NAME (redacted)");
    }

    #[test]
    fn long_commands_are_cut_without_showing_the_password_of_a_url() {
        let url = format!("s3://key:{}@bucket", "x".repeat(ARGUMENT_BYTES_MAX));
        assert_eq!(described(&["backup", &url]), "BACKUP s3://(redacted)@bucket");
        let name = "n".repeat(2 * ARGUMENT_BYTES_MAX);
        let line = described(&[&["acl", "deluser"][..], &[name.as_str(); 100]].concat());
        assert!(line.ends_with("n... (and 92 more)"), "{line}");
    }
}
