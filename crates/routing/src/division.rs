//! Divides the keys of a command among their shards, and puts the replies together.
//!
//! Deliberately not here: the calls (`service::executor::route::several`).
//!
//! Invariant: each shard gets its keys in the order of the command, also when they are sent again.

use super::merge::merge_replies;
use base::DbId;
use base::slot::slot_of;
use engine::route::{Dispatch, Merge};
use engine::{Keys, Spec};
use sharding::ShardMap;
use std::collections::BTreeMap;
use wire::args::Args;
use wire::value::Value;

/// A command whose keys are in several shards. Keys are identified by their positions among the arguments.
pub struct Division<'a> {
    keys: Keys,
    args: Args<'a>,
    /// The number of arguments that belong to each key, including the key.
    step: usize,
    /// The position after the last key and its values.
    rest: usize,
    /// The keys that must still be sent.
    open: Vec<usize>,
    /// The reply for each key, if shards reply with arrays.
    elements: BTreeMap<usize, Value>,
    /// All other replies.
    values: Vec<Value>,
}

impl<'a> Division<'a> {
    /// Begins to divide a command.
    ///
    /// # Errors
    /// The arguments after the keys are malformed. The error is the command without its keys, which reports that itself and
    /// changes nothing.
    pub fn new(spec: &Spec, args: Args<'a>) -> Result<Division<'a>, Vec<&'a [u8]>> {
        let step = if let Keys::Range { step, .. } = spec.keys { usize::from(step) } else { 1 };
        let mut open = Vec::new();
        spec.keys.each(&args, |position| open.extend((position + step <= args.count()).then_some(position)));
        let rest = open.len() * step + 1;
        let has_option = match spec.route.dispatch {
            Dispatch::Divided { option: Some(option) } => {
                rest + 2 == args.count() && args.at(rest).eq_ignore_ascii_case(option.as_bytes())
            }
            _ => false,
        };
        if rest < args.count() && !has_option {
            return Err(args.iter().take(1).chain(args.iter().skip(rest)).collect());
        }
        Ok(Division { keys: spec.keys, args, step, rest, open, elements: BTreeMap::new(), values: Vec::new() })
    }

    /// Whether no key remains to be sent.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes the keys that must be sent, by shard.
    pub fn take_parts(&mut self, map: &ShardMap, db: DbId) -> BTreeMap<u32, Vec<usize>> {
        // MSET keeps the last value of a key that it names twice.
        self.open.sort_unstable();
        let mut parts = BTreeMap::<u32, Vec<usize>>::new();
        for position in std::mem::take(&mut self.open) {
            let shard = map.locate(db, slot_of(self.keys.name_at(&self.args, position)));
            parts.entry(shard).or_default().push(position);
        }
        parts
    }

    /// Takes the keys that must be sent, in their order.
    pub fn take_keys(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.open)
    }

    /// The arguments of the command for some of its keys, without its name.
    pub fn args_of(&self, part: &[usize]) -> Vec<&'a [u8]> {
        let own = part.iter().flat_map(|at| *at..at + self.step);
        own.chain(self.rest..self.args.count()).map(|at| self.args.at(at)).collect()
    }

    /// Stores the reply of a shard.
    pub fn add_reply(&mut self, part: Vec<usize>, reply: Value) {
        match reply {
            Value::Array(found) => self.elements.extend(part.into_iter().zip(found)),
            value => self.values.push(value),
        }
    }

    /// Takes back the keys that a shard has refused.
    pub fn retry(&mut self, part: Vec<usize>) {
        self.open.extend(part);
    }

    /// The reply to the whole command.
    pub fn into_reply(self) -> Value {
        match self.values.first() {
            None => Value::Array(self.elements.into_values().collect()),
            Some(Value::Integer(_)) => merge_replies(Merge::Sum, self.values, 0),
            Some(_) => merge_replies(Merge::Same, self.values, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Command, SPREAD, bulks, error, line_of, map, map_of};
    use keyspace::Share;

    const JOB_A: &str = "D-0000000000001-a";
    const JOB_B: &str = "D-0000000000002-b";

    /// The arguments for shards 1 and 2, or the command that is sent instead.
    fn divided(line: &str) -> Result<Vec<String>, String> {
        let command = Command::new(line);
        let mut division = Division::new(command.resolved().spec, command.args()).map_err(line_of)?;
        let parts = division.take_parts(&map(), SPREAD);
        assert!(division.is_done() && parts.keys().eq(&[1, 2]));
        Ok(parts.values().map(|part| line_of(division.args_of(part))).collect())
    }

    /// The reply to a command, given those of shards 1 and 2.
    fn reply_to(line: &str, replies: [Value; 2]) -> Value {
        let command = Command::new(line);
        let mut division = Division::new(command.resolved().spec, command.args()).unwrap();
        for (part, reply) in division.take_parts(&map(), SPREAD).into_values().zip(replies) {
            division.add_reply(part, reply);
        }
        division.into_reply()
    }

    #[test]
    fn each_shard_gets_its_keys_with_their_values() {
        assert_eq!(divided("DEL a b c a").unwrap(), ["b c", "a a"]);
        assert_eq!(divided("MSET a b c a a c").unwrap(), ["c a", "a b a c"]);
    }

    #[test]
    fn jobs_go_to_the_shards_of_their_queues_and_each_gets_the_option() {
        let parts = divided(&format!("ACKJOB {JOB_A} {JOB_B} result done")).unwrap();
        assert_eq!(parts, [format!("{JOB_B} result done"), format!("{JOB_A} result done")]);
    }

    #[test]
    fn a_malformed_command_loses_all_its_keys() {
        assert_eq!(divided("MSET a 1 b 2 c").unwrap_err(), "MSET c");
        assert_eq!(divided(&format!("ACKJOB {JOB_A} {JOB_B} RESULT")).unwrap_err(), "ACKJOB RESULT");
        assert_eq!(divided(&format!("ACKJOB {JOB_A} {JOB_B} OTHER x")).unwrap_err(), "ACKJOB OTHER x");
        assert_eq!(divided(&format!("FASTACK {JOB_A} {JOB_B} RESULT x")).unwrap_err(), "FASTACK RESULT x");
    }

    #[test]
    fn replies_are_put_together_as_from_one_shard() {
        assert_eq!(reply_to("MGET b a c", [bulks(&["B", "C"]), bulks(&["A"])]), bulks(&["B", "A", "C"]));
        assert_eq!(reply_to("DEL b a c", [Value::Integer(2), Value::Integer(1)]), Value::Integer(3));
        let ok = || Value::Simple(b"OK".to_vec());
        assert_eq!(reply_to("MSET a 1 b 2", [ok(), ok()]), ok());
    }

    #[test]
    fn an_error_of_one_shard_is_the_reply() {
        for (line, other) in [("MGET a b", bulks(&["x"])), ("DEL a b", Value::Integer(1))] {
            assert_eq!(reply_to(line, [other.clone(), error("BUSY")]), error("BUSY"));
            assert_eq!(reply_to(line, [error("BUSY"), other]), error("BUSY"));
        }
    }

    #[test]
    fn refused_keys_are_divided_again_by_the_new_map() {
        let command = Command::new("MGET b a c");
        let mut division = Division::new(command.resolved().spec, command.args()).unwrap();
        let mut before_split = division.take_parts(&map_of(&[Share::of_database(SPREAD, true)]), SPREAD);
        assert_eq!(before_split, [(1, vec![1, 2, 3])].into());
        division.retry(before_split.remove(&1).unwrap());
        let mut parts = division.take_parts(&map(), SPREAD);
        division.add_reply(parts.remove(&2).unwrap(), bulks(&["A"]));
        division.retry(parts.remove(&1).unwrap());
        assert!(!division.is_done());
        assert_eq!(division.take_parts(&map(), SPREAD), [(1, vec![1, 3])].into(), "shard 2 has replied");
        division.add_reply(vec![1, 3], bulks(&["B", "C"]));
        assert_eq!(division.into_reply(), bulks(&["B", "A", "C"]));
    }
}
