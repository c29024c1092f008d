//! The expressions of `APPLY` and `FILTER`, such as `@price * 2 < 10 && startswith(@name, "a")`.

mod functions;
mod parse;
mod time;

use crate::error::{Error, invalid, shown};
use crate::value::Value;
use functions::Function;
use std::cmp::Ordering;

pub(crate) use parse::parse;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

/// What an expression does with a property that its row lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IfAbsent {
    /// It fails.
    Fail,
    /// Every comparison with the property is false, also `!=`.
    CompareFalse,
}

/// A parsed expression.
#[derive(Debug)]
pub(crate) enum Expression {
    Constant(Value),
    /// The value at this index of the row, and its name.
    Property(usize, Box<[u8]>),
    Not(Box<Expression>),
    /// A first operand, to which the others are applied from left to right.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    Exists(Box<Expression>),
    /// A condition and two branches.
    Case(Box<[Expression; 3]>),
    Call(&'static Function, Vec<Expression>),
}

impl Expression {
    /// The number of its parts. Each can copy a value of the row.
    pub fn part_count(&self) -> usize {
        1 + match self {
            Expression::Constant(_) | Expression::Property(..) => 0,
            Expression::Not(operand) | Expression::Exists(operand) => operand.part_count(),
            Expression::Chain(first, others) => {
                first.part_count() + others.iter().map(|(_, operand)| operand.part_count()).sum::<usize>()
            }
            Expression::Case(parts) => parts.iter().map(Expression::part_count).sum(),
            Expression::Call(_, arguments) => arguments.iter().map(Expression::part_count).sum(),
        }
    }

    /// Its value for a row.
    pub fn evaluate(&self, row: &[Value], if_absent: IfAbsent) -> Result<Value, Error> {
        Ok(match self {
            Expression::Constant(value) => value.clone(),
            Expression::Property(slot, name) if row[*slot] == Value::Absent && if_absent == IfAbsent::Fail => {
                return Err(invalid!("A row has no value for `{0}`; test for it with exists(@{0})", shown(name)));
            }
            Expression::Property(slot, _) => row[*slot].clone(),
            Expression::Not(operand) => Value::boolean(!operand.evaluate(row, if_absent)?.is_true()),
            Expression::Exists(operand) => Value::boolean(match &**operand {
                Expression::Property(slot, _) => !row[*slot].is_missing(),
                other => !other.evaluate(row, if_absent)?.is_missing(),
            }),
            Expression::Case(parts) => {
                parts[if parts[0].evaluate(row, if_absent)?.is_true() { 1 } else { 2 }].evaluate(row, if_absent)?
            }
            Expression::Call(function, arguments) => {
                function.call(arguments.iter().map(|one| one.evaluate(row, if_absent)))?
            }
            Expression::Chain(first, others) => {
                let mut value = first.evaluate(row, if_absent)?;
                for (operator, operand) in others {
                    value = match operator {
                        Operator::Or => Value::boolean(value.is_true() || operand.evaluate(row, if_absent)?.is_true()),
                        Operator::And => Value::boolean(value.is_true() && operand.evaluate(row, if_absent)?.is_true()),
                        _ => operator.apply(&value, &operand.evaluate(row, if_absent)?)?,
                    };
                }
                value
            }
        })
    }
}

impl Operator {
    fn apply(self, left: &Value, right: &Value) -> Result<Value, Error> {
        let calculate = |calculate: fn(f64, f64) -> f64| Ok(Value::Number(calculate(operand(left)?, operand(right)?)));
        let test = |is_met: fn(Ordering) -> bool| Ok(Value::boolean(compare(left, right)?.is_some_and(is_met)));
        let is_equal = || compare(left, right) == Ok(Some(Ordering::Equal));
        match self {
            Operator::Or | Operator::And => unreachable!("their right operand is evaluated only if needed"),
            Operator::Equal | Operator::NotEqual if [left, right].contains(&&Value::Absent) => {
                Ok(Value::boolean(false))
            }
            Operator::Equal => Ok(Value::boolean(is_equal())),
            Operator::NotEqual => Ok(Value::boolean(!is_equal())),
            Operator::Less => test(Ordering::is_lt),
            Operator::AtMost => test(Ordering::is_le),
            Operator::Greater => test(Ordering::is_gt),
            Operator::AtLeast => test(Ordering::is_ge),
            Operator::Add => calculate(|left, right| left + right),
            Operator::Subtract => calculate(|left, right| left - right),
            Operator::Multiply => calculate(|left, right| left * right),
            Operator::Divide => calculate(|left, right| left / right),
            Operator::Remainder => calculate(|left, right| left % right),
            Operator::Power => calculate(f64::powf),
        }
    }
}

fn operand(value: &Value) -> Result<f64, Error> {
    let text = || value.to_text().map_or_else(|| "null or a list".to_owned(), |text| format!("`{}`", shown(&text)));
    value.to_number().ok_or_else(|| invalid!("Could not convert {} to a number", text()))
}

/// Compares as numbers if either is one. Returns `None` for NaN, for an absent value, and for null beside another value.
fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, Error> {
    Ok(match (left, right) {
        (Value::Absent, _) | (_, Value::Absent) => None,
        _ if left.is_missing() != right.is_missing() => None,
        (Value::Number(_), _) | (_, Value::Number(_)) => operand(left)?.partial_cmp(&operand(right)?),
        _ => Some(left.compare(right)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(text: &str) -> Result<String, Error> {
        let row = [Value::Number(4.0), Value::text(*b"Hello"), Value::Absent];
        let mut slot_of =
            |name: &[u8]| [&b"n"[..], b"t", b"none"].iter().position(|one| *one == name).ok_or(Error::Unreadable);
        let value = parse(text.as_bytes(), &mut slot_of)?.evaluate(&row, IfAbsent::Fail)?;
        Ok(value.to_text().map_or_else(|| format!("{value:?}"), |text| shown(&text)))
    }

    #[test]
    fn operators_and_functions_have_their_results() {
        for (text, expected) in [
            ("1 + 2 * 3 ^ 2 - -1", "20"),
            ("10 - 3 - 2", "5"),
            ("@n % 3 == 1 && @t != 'x' || @none", "1"),
            ("exists(@none) && @none < 3", "0"),
            ("case(@n < 3, @none, lower(@t))", "hello"),
            ("'10' < 9", "0"),
            ("'10' < '9'", "1"),
            ("format('%s: %s%%', substr(@t, 1, -2), @n / 8)", "el: 0.5%"),
            ("strlen(substr(@t, -1000, 2))", "0"),
            ("contains(@t, \"l\")", "2"),
            ("contains('abababa ababa aba', 'aba')", "6"),
            ("contains('aabaabaaabaa', 'aabaa')", "3"),
            ("contains('abc', '')", "4"),
            ("timefmt(day(1700000000))", "2023-11-14T00:00:00Z"),
            ("parsetime('2023-11-14 01', '%Y-%m-%d %H')", "1699923600"),
            ("floor(geodistance('13.4,52.5', 2.35, 48.86) / 1000)", "876"),
            ("year('x')", "Null"),
        ] {
            assert_eq!(evaluate(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("1 + ", "Syntax error at offset 4"),
            ("nothing(1)", "Unknown function at offset 0"),
            ("@t + 1", "Could not convert `Hello`"),
            ("@none + 1", "exists(@none)"),
            ("strlen(1, 2)", "Wrong number of arguments at offset 0"),
            (&"(".repeat(1000), "Too many levels"),
        ] {
            assert!(evaluate(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }
}
