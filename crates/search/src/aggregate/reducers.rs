//! The functions of `REDUCE`, which compute one value from the rows of a group.

use super::Row;
use crate::arguments::Arguments;
use crate::error::{Error, invalid};
use crate::guard::Guard;
use crate::value::Value;
use twox_hash::XxHash3_64;

/// A reducer with its arguments. The first number is the slot that it reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reducer {
    Count,
    CountDistinct(usize),
    Sum(usize),
    Minimum(usize),
    Maximum(usize),
    Average(usize),
    Deviation(usize),
    Quantile(usize, f64),
    List(usize),
    /// With the slot that orders the rows, and whether it descends.
    First(usize, Option<(usize, bool)>),
    Sample(usize, usize),
}

impl Reducer {
    /// Parses a reducer whose name is in upper case.
    pub fn parse(
        name: &str,
        all: &[&[u8]],
        slot_of: &mut dyn FnMut(&[u8]) -> Result<usize, Error>,
    ) -> Result<Reducer, Error> {
        let mut arguments = Arguments(all);
        let mut slot = |arguments: &mut Arguments<'_>| slot_of(arguments.operand(name)?);
        let reducer = match name {
            "COUNT" => Reducer::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Reducer::CountDistinct(slot(&mut arguments)?),
            "SUM" => Reducer::Sum(slot(&mut arguments)?),
            "MIN" => Reducer::Minimum(slot(&mut arguments)?),
            "MAX" => Reducer::Maximum(slot(&mut arguments)?),
            "AVG" => Reducer::Average(slot(&mut arguments)?),
            "STDDEV" => Reducer::Deviation(slot(&mut arguments)?),
            "QUANTILE" => Reducer::Quantile(slot(&mut arguments)?, arguments.number(name)?),
            "TOLIST" => Reducer::List(slot(&mut arguments)?),
            "RANDOM_SAMPLE" => Reducer::Sample(slot(&mut arguments)?, arguments.count(name)?),
            "FIRST_VALUE" => {
                let value = slot(&mut arguments)?;
                let by = arguments.take("BY").then(|| slot(&mut arguments)).transpose()?;
                Reducer::First(value, by.map(|by| (by, !arguments.take("ASC") && arguments.take("DESC"))))
            }
            _ => return Err(Error::unsupported(format!("The reducer {name}"))),
        };
        let is_invalid = matches!(reducer, Reducer::Quantile(_, share) if !(0.0..=1.0).contains(&share));
        if is_invalid || arguments.peek().is_some() { Err(invalid!("Bad arguments for {name}")) } else { Ok(reducer) }
    }

    pub fn reduce(self, rows: &[&Row], random: u64, guard: &Guard<'_>) -> Result<Value, Error> {
        let copy = |value: &Value| guard.hold(value.bytes()).map(|()| value.clone());
        let list =
            |values: &[&Value]| values.iter().map(|value| copy(value)).collect::<Result<_, _>>().map(Value::List);
        let present = |slot: usize| rows.iter().map(move |row| &row.values[slot]).filter(|value| !value.is_missing());
        let numbers =
            |slot| -> Vec<f64> { present(slot).flat_map(Value::elements).filter_map(Value::to_number).collect() };
        let mean = |numbers: &[f64]| numbers.iter().sum::<f64>() / numbers.len() as f64;
        let distinct = |slot| {
            let mut values: Vec<&Value> = present(slot).flat_map(Value::elements).collect();
            values.sort_unstable_by(|one, other| one.compare(other));
            values.dedup_by(|one, other| one.compare(other).is_eq());
            values
        };
        Ok(Value::Number(match self {
            Reducer::Count => rows.len() as f64,
            Reducer::CountDistinct(slot) => distinct(slot).len() as f64,
            Reducer::Sum(slot) => numbers(slot).into_iter().reduce(|sum, number| sum + number).unwrap_or(f64::NAN),
            Reducer::Minimum(slot) => numbers(slot).into_iter().fold(f64::INFINITY, f64::min),
            Reducer::Maximum(slot) => numbers(slot).into_iter().fold(f64::NEG_INFINITY, f64::max),
            Reducer::Average(slot) => mean(&numbers(slot)),
            Reducer::Deviation(slot) => {
                let numbers = numbers(slot);
                let mean = mean(&numbers);
                (numbers.iter().map(|number| (number - mean).powi(2)).sum::<f64>() / (numbers.len().max(2) - 1) as f64)
                    .sqrt()
            }
            Reducer::Quantile(slot, share) => {
                let mut numbers = numbers(slot);
                numbers.sort_unstable_by(f64::total_cmp);
                let count = (share * numbers.len() as f64).ceil() as usize;
                numbers.get(count.saturating_sub(1)).copied().unwrap_or(f64::NAN)
            }
            Reducer::List(slot) => return list(&distinct(slot)),
            Reducer::First(slot, order) => {
                let first = order.map_or(rows.first(), |(by, descends)| {
                    rows.iter().min_by(|one, other| one.values[by].rank().compare(other.values[by].rank(), descends))
                });
                return first
                    .map(|row| &row.values[slot])
                    .filter(|value| !value.is_missing())
                    .map_or(Ok(Value::Null), copy);
            }
            Reducer::Sample(slot, count) => {
                let mut values: Vec<&Value> = present(slot).flat_map(Value::elements).collect();
                let count = count.min(values.len());
                for at in 0..count {
                    let offset =
                        XxHash3_64::oneshot_with_seed(random, &at.to_le_bytes()) as usize % (values.len() - at);
                    values.swap(at, at + offset);
                }
                return list(&values[..count]);
            }
        }))
    }
}
