//! The rows of a result, and the steps of FT.AGGREGATE on them.
//!
//! Deliberately not here: names. A step refers to a value by its *slot*, which is its index in every row.

mod reducers;

use crate::error::Error;
use crate::expression::{Expression, IfAbsent};
use crate::guard::Guard;
use crate::value::{Value, compare_lists};
use std::cmp::Ordering;

pub(crate) use reducers::Reducer;

/// About the work of one step on one row, in the steps of a [`Guard`].
const ROW_STEP_COUNT: usize = 64;

/// The name and the value of a field.
type Pair = (Box<[u8]>, Box<[u8]>);

/// A document or a group in a result.
#[derive(Debug, Default)]
pub(crate) struct Row {
    pub key: Box<[u8]>,
    /// The value by which the rows are sorted before any step.
    pub rank: Value,
    /// The distance in a `KNN` clause.
    pub distance: f64,
    pub score: f64,
    /// By slot.
    pub values: Vec<Value>,
    /// The names and values of all fields, if the request wants them.
    pub fields: Vec<Pair>,
}

impl Row {
    /// About the work of copying its largest value, in the steps of a [`Guard`].
    fn copy_step_count(&self) -> usize {
        8 + self.values.iter().map(Value::bytes).max().unwrap_or(0) / 16
    }

    /// About its memory.
    pub fn bytes(&self) -> usize {
        let fields_bytes: usize = self.fields.iter().map(|(name, value)| 64 + name.len() + value.len()).sum();
        size_of::<Row>()
            + self.key.len()
            + self.rank.bytes()
            + self.values.iter().map(Value::bytes).sum::<usize>()
            + fields_bytes
    }
}

/// Sorts with one copy of the algorithm for all orders.
pub(crate) fn sort_rows(rows: &mut [Row], compare: &dyn Fn(&Row, &Row) -> Ordering) {
    rows.sort_by(compare);
}

/// A step of FT.AGGREGATE.
#[derive(Debug)]
pub(crate) enum Step {
    Apply(usize, Expression),
    Filter(Expression),
    /// Slots, each with whether it descends.
    Sort(Vec<(usize, bool)>),
    Limit {
        skipped_count: usize,
        count: usize,
    },
    /// The slots of the group's key, and the reducers with the slots of their results.
    Group(Vec<usize>, Vec<(Reducer, usize)>),
}

impl Step {
    /// Whether the number of all results counts the rows after this step.
    pub fn changes_total(&self) -> bool {
        matches!(self, Step::Filter(_) | Step::Group(..))
    }

    pub fn run(&self, mut rows: Vec<Row>, random: u64, guard: &Guard<'_>) -> Result<Vec<Row>, Error> {
        guard.spend(rows.len() * ROW_STEP_COUNT)?;
        match self {
            Step::Apply(slot, expression) => {
                let part_count = expression.part_count();
                for row in &mut rows {
                    guard.spend(part_count * row.copy_step_count())?;
                    row.values[*slot] = expression.evaluate(&row.values, IfAbsent::Fail)?;
                    guard.hold(row.values[*slot].bytes())?;
                }
            }
            Step::Filter(expression) => {
                let part_count = expression.part_count();
                for row in std::mem::take(&mut rows) {
                    guard.spend(part_count * row.copy_step_count())?;
                    if expression.evaluate(&row.values, IfAbsent::Fail)?.is_true() {
                        rows.push(row);
                    }
                }
            }
            Step::Sort(keys) => sort_rows(&mut rows, &|one, other| {
                let compare = |(slot, descends): &(usize, bool)| {
                    one.values[*slot].rank().compare(other.values[*slot].rank(), *descends)
                };
                keys.iter().map(compare).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            }),
            Step::Limit { skipped_count, count } => {
                rows.drain(..rows.len().min(*skipped_count));
                rows.truncate(*count);
            }
            Step::Group(slots, reducers) => return group(&rows, slots, reducers, random, guard),
        }
        Ok(rows)
    }
}

/// The groups come in the order of their keys. A row with a list in its key belongs to the group of each element.
fn group(
    rows: &[Row],
    slots: &[usize],
    reducers: &[(Reducer, usize)],
    random: u64,
    guard: &Guard<'_>,
) -> Result<Vec<Row>, Error> {
    let mut members: Vec<(Vec<Value>, &Row)> = rows.iter().map(|row| (Vec::new(), row)).collect();
    for slot in slots {
        for (key, row) in std::mem::take(&mut members) {
            for element in row.values[*slot].elements() {
                let element = if element.is_missing() { Value::Null } else { element.clone() };
                let key: Vec<Value> = key.iter().cloned().chain([element]).collect();
                guard.hold(size_of::<(Vec<Value>, &Row)>() + key.iter().map(Value::bytes).sum::<usize>())?;
                members.push((key, row));
            }
        }
    }
    members.sort_by(|(one, _), (other, _)| compare_lists(one, other));
    let mut groups = Vec::new();
    for members in members.chunk_by(|(one, _), (other, _)| compare_lists(one, other).is_eq()) {
        let rows: Vec<&Row> = members.iter().map(|(_, row)| *row).collect();
        let mut values = vec![Value::Absent; rows[0].values.len()];
        for (slot, value) in slots.iter().zip(&members[0].0) {
            values[*slot] = value.clone();
        }
        let group: &mut Row = groups.push_mut(Row { values, ..Row::default() });
        guard.hold(group.bytes())?;
        for (reducer, slot) in reducers {
            guard.spend(rows.len() * ROW_STEP_COUNT)?;
            group.values[*slot] = reducer.reduce(&rows, random, guard)?;
        }
    }
    Ok(groups)
}
