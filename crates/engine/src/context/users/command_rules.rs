//! Which commands a selector allows: a bit for each row of the table, and the rules that led to them, in order.
//!
//! The rules are kept as text, because the bits cannot say what `+@all -@hash` means for commands that a later release
//! adds. A rule replaces earlier ones about the same command or category. `+@all` and `-@all` replace all rules.
//!
//! Invariant: applying [`CommandRules::describe`] to new rules gives the same bits.

use super::foreign::{is_foreign_category, is_foreign_command};
use super::user::RuleError;
use crate::context::categories::Categories;
use crate::context::spec::Spec;
use crate::context::table::Table;
use crate::types::attributes::Flags;

/// The commands that one selector allows, both as a bit set and as the rules that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandRules {
    table: &'static Table,
    /// The rules start from `+@all`, not from `-@all`.
    starts_with_all: bool,
    /// Nothing was removed since `+@all`.
    is_all: bool,
    bits: Vec<u64>,
    /// Commands that are allowed only with certain first arguments: `+select|0`.
    first_args: Vec<(u16, Vec<u8>)>,
    /// `+get`, `-@hash`, …
    rules: Vec<String>,
}

impl CommandRules {
    /// Allows no command.
    pub fn none(table: &'static Table) -> Self {
        let words = table.number_count().div_ceil(64);
        CommandRules {
            table,
            starts_with_all: false,
            is_all: false,
            bits: vec![0; words],
            first_args: Vec::new(),
            rules: Vec::new(),
        }
    }

    /// `+@all` or `-@all`.
    pub fn set_all(&mut self, allowed: bool) {
        let bits = vec![if allowed { u64::MAX } else { 0 }; self.bits.len()];
        *self = CommandRules {
            table: self.table,
            starts_with_all: allowed,
            is_all: allowed,
            bits,
            first_args: vec![],
            rules: vec![],
        };
    }

    /// Whether every command is allowed.
    pub fn is_all(&self) -> bool {
        self.is_all
    }

    /// Whether the command with this number may run. `first_arg` is the argument after its name.
    pub fn allow(&self, number: u16, first_arg: Option<&[u8]>) -> bool {
        let is_set = self.bits[usize::from(number) / 64] >> (number % 64) & 1 == 1;
        is_set || first_arg.is_some_and(|arg| self.allow_first_arg(number, arg))
    }

    fn allow_first_arg(&self, number: u16, arg: &[u8]) -> bool {
        self.first_args.iter().any(|(of, allowed)| *of == number && allowed.eq_ignore_ascii_case(arg))
    }

    /// Applies `+name`, `-name`, `+name|subcommand` or `+name|argument`. `name` has no sign.
    pub fn change_command(&mut self, name: &[u8], allowed: bool) -> Result<(), RuleError> {
        if is_foreign_command(self.table, name) {
            self.add_rule(&name.to_ascii_lowercase(), allowed);
            return Ok(());
        }
        let subcommand = name.iter().rposition(|byte| *byte == b'|').filter(|_| allowed);
        match subcommand {
            Some(at) if takes_first_args(self.table, &name[..at], name)? => {
                self.add_first_arg(&name[..at], &name[at + 1..])?;
            }
            _ => self.change(self.table.number_of_name(name).ok_or(RuleError::CommandUnknown)?, allowed),
        }
        self.add_rule(&name.to_ascii_lowercase(), allowed);
        Ok(())
    }

    fn add_first_arg(&mut self, parent: &[u8], arg: &[u8]) -> Result<(), RuleError> {
        let number = self.table.number_of_name(parent).ok_or(RuleError::CommandUnknown)?;
        if arg.is_empty() {
            return Err(RuleError::Syntax);
        }
        if !self.allow_first_arg(number, arg) {
            self.first_args.push((number, arg.to_vec()));
        }
        Ok(())
    }

    /// Applies `+@name` or `-@name`. `name` has neither sign nor `@`.
    pub fn change_category(&mut self, name: &[u8], allowed: bool) -> Result<(), RuleError> {
        if name.eq_ignore_ascii_case(b"all") {
            self.set_all(allowed);
            return Ok(());
        }
        let wanted = match Categories::named(name) {
            Some(wanted) => wanted,
            None if is_foreign_category(name) => Categories::NONE,
            None => return Err(RuleError::CommandUnknown),
        };
        for number in 0..self.table.number_count() as u16 {
            let is_denied = !allowed && Categories::denying(self.table.by_number(number)).overlap(wanted);
            if is_denied || self.table.categories(number).overlap(wanted) {
                // An administrative subcommand is allowed only by its own categories, not by those of its command.
                self.change_where(number, allowed, |subcommand| !(allowed && subcommand.flags.has(Flags::ADMIN)));
            }
        }
        let rule = [b"@", &name.to_ascii_lowercase()[..]].concat();
        let replaces_denial = allowed && self.rules.iter().any(|old| old.as_bytes().strip_prefix(b"-") == Some(&rule));
        self.add_rule(&rule, allowed);
        // The replaced rule may have denied more than this one allows.
        if replaces_denial { self.reapply() } else { Ok(()) }
    }

    /// Computes the bits from the rules.
    fn reapply(&mut self) -> Result<(), RuleError> {
        let rules = std::mem::take(&mut self.rules);
        self.set_all(self.starts_with_all);
        rules.iter().try_for_each(|rule| self.change_as_stored(&rule.as_bytes()[1..], rule.starts_with('+')))
    }

    /// Applies a rule that a server has accepted, perhaps one of a later release. `name` has no sign.
    ///
    /// A rule about an unknown command is kept without effect. An unknown category may contain any command, so denying it
    /// denies all that the earlier rules allow.
    pub fn change_as_stored(&mut self, name: &[u8], allowed: bool) -> Result<(), RuleError> {
        let category = name.strip_prefix(b"@");
        let changed = match category {
            Some(category) => self.change_category(category, allowed),
            None => self.change_command(name, allowed),
        };
        if changed != Err(RuleError::CommandUnknown) {
            return changed;
        }
        if category.is_some() && !allowed {
            self.bits.fill(0);
            self.first_args.clear();
            self.is_all = false;
        }
        self.add_rule(&name.to_ascii_lowercase(), allowed);
        Ok(())
    }

    /// The first rule about a command or category that only a later release has.
    pub fn unknown_rule(&self) -> Option<&str> {
        let is_unknown = |rule: &&str| match rule.as_bytes() {
            [_, b'@', category @ ..] => Categories::named(category).is_none() && !is_foreign_category(category),
            rule => CommandRules::none(self.table).change_command(&rule[1..], rule[0] == b'+').is_err(),
        };
        self.rules.iter().map(String::as_str).find(is_unknown)
    }

    /// Whether a rule would be read back as several.
    pub fn has_white_space(&self) -> bool {
        self.rules.iter().any(|rule| rule.bytes().any(|byte| byte.is_ascii_whitespace()))
    }

    /// A command and all of its subcommands.
    fn change(&mut self, number: u16, allowed: bool) {
        self.change_where(number, allowed, |_| true);
    }

    /// A command and the selected ones of its subcommands.
    fn change_where(&mut self, number: u16, allowed: bool, is_selected: impl Fn(&Spec) -> bool) {
        self.set_bit(number, allowed);
        let mut next = number;
        for subcommand in self.table.by_number(number).subcommands {
            next += 1;
            if is_selected(subcommand) {
                self.set_bit(next, allowed);
            }
        }
        if !self.first_args.is_empty() {
            self.first_args.retain(|(of, _)| *of != number);
        }
        self.is_all &= allowed;
    }

    fn set_bit(&mut self, number: u16, allowed: bool) {
        let (word, bit) = (&mut self.bits[usize::from(number) / 64], 1 << (number % 64));
        if allowed {
            *word |= bit;
        } else {
            *word &= !bit;
        }
    }

    /// Adds a rule, and removes those that it replaces: the same one, and those about its subcommands.
    fn add_rule(&mut self, name: &[u8], allowed: bool) {
        let name = String::from_utf8_lossy(name);
        self.rules.retain(|rule| {
            let rest = rule[1..].strip_prefix(&*name);
            !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
        self.rules.push(format!("{}{name}", if allowed { '+' } else { '-' }));
    }

    /// The rules in the form of ACL LIST.
    pub fn describe(&self) -> String {
        let start = if self.starts_with_all { "+@all" } else { "-@all" };
        let rules = self.rules.iter().map(String::as_str);
        std::iter::once(start).chain(rules).collect::<Vec<_>>().join(" ")
    }
}

/// Whether the part behind the `|` in `name` is an argument of `parent`, not a subcommand.
fn takes_first_args(table: &Table, parent: &[u8], name: &[u8]) -> Result<bool, RuleError> {
    let number = table.number_of_name(parent).ok_or(RuleError::CommandUnknown)?;
    if parent.contains(&b'|') {
        return Err(RuleError::ArgumentOfSubcommand);
    }
    let spec = table.by_number(number);
    // Redis's DEBUG has arguments where Larder's has subcommands. So that Redis's files can be read, other names are
    // accepted as arguments.
    let is_foreign = spec.name == "debug" && table.number_of_name(name).is_none();
    Ok(spec.subcommands.is_empty() || is_foreign)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::few_rows::table;

    fn apply(rules: &mut CommandRules, text: &str) -> Result<(), RuleError> {
        for rule in text.split(' ') {
            let (allowed, name) = (rule.starts_with('+'), &rule.as_bytes()[1..]);
            match name.strip_prefix(b"@") {
                Some(category) => rules.change_category(category, allowed)?,
                None => rules.change_command(name, allowed)?,
            }
        }
        Ok(())
    }

    fn rules(text: &str) -> CommandRules {
        let mut rules = CommandRules::none(table());
        apply(&mut rules, text).expect("rules of a test");
        rules
    }

    fn allows(rules: &CommandRules, name: &str, first_arg: Option<&str>) -> bool {
        rules.allow(table().number_of_name(name.as_bytes()).expect("a command"), first_arg.map(str::as_bytes))
    }

    #[test]
    fn rules_are_compacted_without_loss() {
        for (given, shown) in [
            ("+@all -@hash -@slow +hget -@hash", "+@all -@slow +hget -@hash"),
            ("-@all +@HASH +@hash +@HaSh", "-@all +@hash"),
            ("-@all +HGET +hget +hGeT", "-@all +hget"),
            ("-@all +hget -hset +hset -hget", "-@all +hset -hget"),
            ("-@all +client|list +client|list +config|get +config +acl|list -acl", "-@all +client|list +config -acl"),
            ("-@all +select|0 +select|0", "-@all +select|0"),
            ("-@all +select|0 +debug|segfault +debug", "-@all +select|0 +debug"),
            ("-@all -@dangerous", "-@all -@dangerous"),
            ("-@string -@slow +@all", "+@all"),
            ("+@all -@write -get +@write", "+@all -get +@write"),
            ("-@all +config +config|get -config|set +config", "-@all +config"),
        ] {
            let rules = rules(given);
            assert_eq!(rules.describe(), shown);
            assert_eq!(super::tests::rules(&rules.describe()), rules, "{given}");
        }
    }

    #[test]
    fn a_command_takes_its_subcommands_along() {
        let some = rules("+@all -client +client|id");
        assert!(allows(&some, "client|id", None) && !allows(&some, "client|list", None));
        let most = rules("+config -config|set");
        assert!(allows(&most, "config|get", None) && !allows(&most, "config|set", None));
        assert!(!allows(&most, "get", None));
    }

    #[test]
    fn a_first_argument_is_allowed_until_the_command_is_decided_upon() {
        let mut select = rules("-@all +select|0");
        assert!(allows(&select, "select", Some("0")) && !allows(&select, "select", Some("1")));
        assert!(!allows(&select, "select", None));
        apply(&mut select, "-select").expect("a rule");
        assert!(!allows(&select, "select", Some("0")));
    }

    #[test]
    fn only_nothing_taken_away_is_all() {
        assert!(rules("+@all").is_all());
        assert!(rules("+@all +get").is_all());
        assert!(!rules("+@all -get +get").is_all());
        assert!(!rules("-@all +@read").is_all());
    }

    #[test]
    fn what_does_not_exist_is_refused() {
        let refused = |text: &str| apply(&mut CommandRules::none(table()), text).expect_err("an error");
        assert_eq!(refused("+nosuch"), RuleError::CommandUnknown);
        assert_eq!(refused("-@nosuch"), RuleError::CommandUnknown);
        assert_eq!(refused("+config|nosuch"), RuleError::CommandUnknown);
        assert_eq!(refused("-config|nosuch"), RuleError::CommandUnknown);
        assert_eq!(refused("+get|a|b"), RuleError::CommandUnknown);
        assert_eq!(refused("+config|get|a"), RuleError::ArgumentOfSubcommand);
        assert_eq!(refused("+select|"), RuleError::Syntax);
    }
}
