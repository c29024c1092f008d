//! The syntax of expressions.

use super::functions::Function;
use super::{Expression, Operator};
use crate::error::{Error, invalid};
use crate::text::{is_escapable, is_word_byte};
use crate::value::Value;
use base::number::parse_f64;

/// The longest expression.
const EXPRESSION_BYTES_MAX: usize = 64 << 10;
/// The deepest nesting of parentheses, calls and signs.
const DEPTH_MAX: usize = 64;

/// The operators by precedence, the loosest first. A longer one precedes its own prefix.
const LEVELS: [&[(&str, Operator)]; 6] = [
    &[("||", Operator::Or)],
    &[("&&", Operator::And)],
    &[
        ("==", Operator::Equal),
        ("!=", Operator::NotEqual),
        ("<=", Operator::AtMost),
        (">=", Operator::AtLeast),
        ("<", Operator::Less),
        (">", Operator::Greater),
    ],
    &[("+", Operator::Add), ("-", Operator::Subtract)],
    &[("*", Operator::Multiply), ("/", Operator::Divide), ("%", Operator::Remainder)],
    &[("^", Operator::Power)],
];

type SlotOf<'s> = dyn FnMut(&[u8]) -> Result<usize, Error> + 's;

/// Parses an expression. `slot_of` finds a property in the rows.
pub(crate) fn parse(text: &[u8], slot_of: &mut SlotOf<'_>) -> Result<Expression, Error> {
    if EXPRESSION_BYTES_MAX < text.len() {
        return Err(invalid!("An expression has at most {EXPRESSION_BYTES_MAX} bytes"));
    }
    let mut parser = Parser { text, at: 0, depth: 0, slot_of };
    let expression = parser.chain(0)?;
    if parser.rest().is_empty() { Ok(expression) } else { Err(parser.syntax_error()) }
}

struct Parser<'a, 's> {
    text: &'a [u8],
    at: usize,
    depth: usize,
    slot_of: &'a mut SlotOf<'s>,
}

impl<'a> Parser<'a, '_> {
    /// Skips whitespace, and returns what follows.
    fn rest(&mut self) -> &'a [u8] {
        let rest = self.text[self.at..].trim_ascii_start();
        self.at = self.text.len() - rest.len();
        rest
    }

    fn take(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.take(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn syntax_error(&self) -> Error {
        Error::at("Syntax error", self.text, self.at)
    }

    fn chain(&mut self, level: usize) -> Result<Expression, Error> {
        let Some(operators) = LEVELS.get(level) else { return self.operand() };
        let first = self.chain(level + 1)?;
        let mut others = Vec::new();
        while let Some((_, operator)) = operators.iter().find(|(token, _)| self.take(token)) {
            others.push((*operator, self.chain(level + 1)?));
        }
        Ok(if others.is_empty() { first } else { Expression::Chain(Box::new(first), others) })
    }

    fn operand(&mut self) -> Result<Expression, Error> {
        self.depth += 1;
        if DEPTH_MAX < self.depth {
            return Err(Error::at("Too many levels", self.text, self.at));
        }
        let signed = |operator, operand| {
            Expression::Chain(Box::new(Expression::Constant(Value::Number(0.0))), vec![(operator, operand)])
        };
        let operand = match self.rest().first() {
            _ if self.take("!") => Expression::Not(Box::new(self.operand()?)),
            _ if self.take("-") => signed(Operator::Subtract, self.operand()?),
            _ if self.take("+") => signed(Operator::Add, self.operand()?),
            _ if self.take("(") => {
                let inner = self.chain(0)?;
                self.expect(")")?;
                inner
            }
            _ if self.take("@") => {
                let name = self.read(|byte| is_word_byte(byte) || matches!(byte, b'$' | b'.'));
                Expression::Property((self.slot_of)(&name)?, name.into())
            }
            Some(&quote @ (b'"' | b'\'')) => {
                self.at += 1;
                let text = self.read(|byte| byte != quote);
                self.expect(if quote == b'"' { "\"" } else { "'" })?;
                Expression::Constant(Value::text(text))
            }
            Some(b'0'..=b'9' | b'.') => self.number()?,
            _ => self.named()?,
        };
        self.depth -= 1;
        Ok(operand)
    }

    /// Reads escaped bytes, and those that are wanted.
    fn read(&mut self, is_wanted: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut text = Vec::new();
        loop {
            let (byte, width) = match self.text[self.at..] {
                [b'\\', escaped, ..] if is_escapable(escaped) => (escaped, 2),
                [byte, ..] if is_wanted(byte) => (byte, 1),
                _ => return text,
            };
            text.push(byte);
            self.at += width;
        }
    }

    fn number(&mut self) -> Result<Expression, Error> {
        let rest = self.rest();
        let is_part = |at: &usize| match rest[*at] {
            b'+' | b'-' => rest[*at - 1].eq_ignore_ascii_case(&b'e'),
            byte => byte.is_ascii_alphanumeric() || byte == b'.',
        };
        let digits = &rest[..(0..rest.len()).take_while(is_part).count()];
        let number = parse_f64(digits).ok_or_else(|| self.syntax_error())?;
        self.at += digits.len();
        Ok(Expression::Constant(Value::Number(number)))
    }

    /// Reads a constant with a name, or a call.
    fn named(&mut self) -> Result<Expression, Error> {
        let start = self.at;
        let name = self.read(is_word_byte).to_ascii_lowercase();
        match &name[..] {
            b"inf" => return Ok(Expression::Constant(Value::Number(f64::INFINITY))),
            b"null" => return Ok(Expression::Constant(Value::Null)),
            _ if name.is_empty() || !self.take("(") => return Err(Error::at("Syntax error", self.text, start)),
            _ => {}
        }
        let mut arguments = Vec::new();
        while !self.take(")") {
            if !arguments.is_empty() {
                self.expect(",")?;
            }
            arguments.push(self.chain(0)?);
        }
        let call = match &name[..] {
            b"exists" => <[_; 1]>::try_from(arguments).ok().map(|[operand]| Expression::Exists(Box::new(operand))),
            b"case" => arguments.try_into().ok().map(Expression::Case),
            _ => {
                let function = Function::named(&name).ok_or_else(|| Error::at("Unknown function", self.text, start))?;
                function.takes(arguments.len()).then_some(Expression::Call(function, arguments))
            }
        };
        call.ok_or_else(|| Error::at("Wrong number of arguments", self.text, start))
    }
}
