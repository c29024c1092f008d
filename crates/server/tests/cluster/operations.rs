//! The requests that are tested: one for each way in which a command reaches its keys. Each has a model.
//!
//! All work on two lists of numbers, `A` and `B`. In database 0, they are in different shards. A write appends or moves an element,
//! so the lists show whether it was applied twice.

use crate::client::Client;
use crate::history::Outcome;
use std::io;
use wire::value::Value;

/// The two lists in the model, and the blob with the name of the first one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lists {
    a: Vec<i64>,
    b: Vec<i64>,
    blob: Option<i64>,
}

/// The names of the two lists.
pub type Keys = [String; 2];

/// Commands that take effect together, with the last one.
pub struct Operation {
    pub name: &'static str,
    /// Database 0 is spread, and database 1 is in shard 0.
    pub db: u8,
    commands: &'static [&'static [&'static str]],
    /// Changes the lists as the commands do, and returns all numbers in their replies.
    pub model: fn(&mut Lists) -> Vec<i64>,
}

fn push(list: &mut Vec<i64>, element: i64) -> i64 {
    list.push(element);
    length(list)
}

fn length(list: &[i64]) -> i64 {
    list.len() as i64
}

fn pop(list: &mut Vec<i64>) -> Option<i64> {
    (!list.is_empty()).then(|| list.remove(0))
}

const COUNT_SCRIPT: &str = "return redis.call('RPUSH', KEYS[2], redis.call('LLEN', KEYS[1]))";
const EXCHANGE_SCRIPT: &str = "redis.call('RPUSH', KEYS[1], redis.call('LLEN', KEYS[2])) \
                               return redis.call('RPUSH', KEYS[2], redis.call('LLEN', KEYS[1]))";

const STRAYING_SCRIPT: &str = "return redis.call('RPUSH', ARGV[1], redis.call('RPUSH', KEYS[1], 1))";

/// The bucket that every cluster has.
pub const BUCKET: &str = "box";

/// These are sent together. Other clients may come between them, so only the last one uses a list that others see.
const PIPELINE: &[&[&str]] = &[&["LLEN", "OWN"], &["RPUSH", "OWN", "1"], &["LLEN", "OWN"], &["RPUSH", "A", "1"]];

/// Each is one call to shard 0, or runs on its leader.
pub const WHOLE_OPERATIONS: &[Operation] = &[
    WHOLE_WRITE,
    Operation {
        name: "a pipeline in a whole database",
        db: 1,
        commands: PIPELINE,
        model: |lists| vec![0, 1, 1, push(&mut lists.a, 1)],
    },
    Operation {
        name: "a transaction in a whole database",
        db: 1,
        commands: &[&["MULTI"], &["LLEN", "A"], &["RPUSH", "B", "1"], &["EXEC"]],
        model: |lists| vec![length(&lists.a), push(&mut lists.b, 1)],
    },
    Operation {
        name: "a script in a whole database",
        db: 1,
        commands: &[&["EVAL", COUNT_SCRIPT, "2", "A", "B"]],
        model: |lists| vec![push(&mut lists.b, length(&lists.a))],
    },
    Operation {
        name: "a blocking pop in a whole database",
        db: 1,
        commands: &[&["BLPOP", "A", "0"]],
        model: |lists| Vec::from_iter(pop(&mut lists.a)),
    },
];

const WHOLE_WRITE: Operation = Operation {
    name: "a write in a whole database",
    db: 1,
    commands: &[&["RPUSH", "A", "1"]],
    model: |lists| vec![push(&mut lists.a, 1)],
};

pub const OPERATIONS: &[Operation] = &[
    WHOLE_WRITE,
    Operation {
        name: "a routed call",
        db: 0,
        commands: &[&["RPUSH", "A", "1"]],
        model: |lists| vec![push(&mut lists.a, 1)],
    },
    Operation {
        name: "a transaction in one shard",
        db: 0,
        commands: &[&["MULTI"], &["LLEN", "A"], &["RPUSH", "A", "1"], &["EXEC"]],
        model: |lists| vec![length(&lists.a), push(&mut lists.a, 1)],
    },
    Operation {
        name: "a transaction that writes in both shards",
        db: 0,
        commands: &[&["MULTI"], &["RPUSH", "A", "1"], &["RPUSH", "B", "1"], &["EXEC"]],
        model: |lists| vec![push(&mut lists.a, 1), push(&mut lists.b, 1)],
    },
    Operation {
        name: "a transaction that watches the other shard",
        db: 0,
        commands: &[&["WATCH", "A"], &["LLEN", "A"], &["MULTI"], &["RPUSH", "B", "1"], &["EXEC"]],
        model: |lists| vec![length(&lists.a), push(&mut lists.b, 1)],
    },
    Operation {
        name: "a transaction that only reads",
        db: 0,
        commands: &[&["MULTI"], &["LLEN", "A"], &["LLEN", "B"], &["EXEC"]],
        model: |lists| vec![length(&lists.a), length(&lists.b)],
    },
    Operation {
        name: "a script that writes in the second shard",
        db: 0,
        commands: &[&["EVAL", COUNT_SCRIPT, "2", "A", "B"]],
        model: |lists| vec![push(&mut lists.b, length(&lists.a))],
    },
    Operation {
        name: "a script that writes in the first shard",
        db: 0,
        commands: &[&["EVAL", COUNT_SCRIPT, "2", "B", "A"]],
        model: |lists| vec![push(&mut lists.a, length(&lists.b))],
    },
    Operation {
        name: "a script that writes in both shards",
        db: 0,
        commands: &[&["EVAL", EXCHANGE_SCRIPT, "2", "A", "B"]],
        model: |lists| {
            let a_length = push(&mut lists.a, length(&lists.b));
            vec![push(&mut lists.b, a_length)]
        },
    },
    Operation {
        name: "a script that writes an undeclared key in the first shard",
        db: 0,
        commands: &[&["EVAL", STRAYING_SCRIPT, "1", "B", "A"]],
        model: |lists| {
            let b_length = push(&mut lists.b, 1);
            vec![push(&mut lists.a, b_length)]
        },
    },
    Operation {
        name: "a transaction with a blob, which reads the first shard and writes in the second",
        db: 0,
        commands: &[&["MULTI"], &["LLEN", "A"], &["BLOB", "PUT", BUCKET, "A", "3"], &["RPUSH", "B", "1"], &["EXEC"]],
        model: |lists| {
            lists.blob = Some(3);
            vec![length(&lists.a), push(&mut lists.b, 1)]
        },
    },
    Operation {
        name: "a move",
        db: 0,
        commands: &[&["LMOVE", "A", "B", "LEFT", "RIGHT"]],
        model: |lists| Vec::from_iter(pop(&mut lists.a).inspect(|element| lists.b.push(*element))),
    },
    Operation {
        name: "a pop from the first list that has an element",
        db: 0,
        commands: &[&["LMPOP", "2", "A", "B", "LEFT"]],
        model: |lists| Vec::from_iter(pop(&mut lists.a).or_else(|| pop(&mut lists.b))),
    },
];

/// Precedes the operation that is tested. Like the following ones, it runs in the database of that operation.
pub const FILL: Operation = Operation {
    name: "the first write",
    db: 0,
    commands: &[&["MULTI"], &["RPUSH", "A", "7"], &["RPUSH", "B", "8"], &["EXEC"]],
    model: |lists| vec![push(&mut lists.a, 7), push(&mut lists.b, 8)],
};

/// The writes of another client, to each of the lists.
pub const RIVALS: &[Operation; 2] = &[
    Operation {
        name: "another client's write to A",
        db: 0,
        commands: &[&["RPUSH", "A", "50"]],
        model: |lists| vec![push(&mut lists.a, 50)],
    },
    Operation {
        name: "another client's write to B",
        db: 0,
        commands: &[&["RPUSH", "B", "60"]],
        model: |lists| vec![push(&mut lists.b, 60)],
    },
];

/// Reads both lists.
pub const READ: Operation = Operation {
    name: "a read of both lists",
    db: 0,
    commands: &[&["MULTI"], &["LLEN", "A"], &["LRANGE", "A", "0", "-1"], &["LRANGE", "B", "0", "-1"], &["EXEC"]],
    model: |lists| [&[length(&lists.a)], &lists.a[..], &lists.b[..]].concat(),
};

const READ_WITH_BLOB: Operation = Operation {
    name: "a read of both lists and the blob",
    db: 0,
    commands: &[
        &["MULTI"],
        &["LLEN", "A"],
        &["LRANGE", "A", "0", "-1"],
        &["LRANGE", "B", "0", "-1"],
        &["BLOB", "GET", BUCKET, "A"],
        &["EXEC"],
    ],
    model: |lists| [&[length(&lists.a)], &lists.a[..], &lists.b[..], lists.blob.as_slice()].concat(),
};

/// Appends the numbers in a reply. Returns false if a part of the reply was lost.
fn collect_numbers(reply: &Value, numbers: &mut Vec<i64>) -> bool {
    match reply {
        Value::Integer(number) => numbers.push(*number),
        Value::Bulk(text) => numbers.extend(base::number::parse_i64(text)),
        Value::Array(elements) => return elements.iter().all(|element| collect_numbers(element, numbers)),
        Value::Error(text) if text.starts_with(b"UNCERTAIN the transaction is committed") => return false,
        Value::Error(text) if text.starts_with(b"NOBLOB") => {}
        Value::Error(text) => panic!("a client gets the error {}", String::from_utf8_lossy(text)),
        _ => {}
    }
    true
}

fn is_cluster_down(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with(b"CLUSTERDOWN"))
}

async fn run_pipeline(client: &mut Client, commands: &[Vec<&str>]) -> io::Result<Outcome> {
    client.send(commands).await?;
    let mut replies = Vec::new();
    for _ in commands {
        replies.push(client.read().await?);
    }
    if replies.last().is_some_and(is_cluster_down) {
        return Ok(Outcome::NotApplied);
    }
    let mut numbers = Vec::new();
    let is_whole = replies.iter().all(|reply| !is_cluster_down(reply) && collect_numbers(reply, &mut numbers));
    Ok(if is_whole { Outcome::Replied(numbers) } else { Outcome::Applied })
}

impl Operation {
    /// The operation that reads all that this one writes.
    pub fn reader(&self) -> &'static Operation {
        if self.commands.iter().any(|words| words[0] == "BLOB") { &READ_WITH_BLOB } else { &READ }
    }

    /// Sends the commands. Unless the outcome is `Replied`, the connection must not be used again.
    pub async fn run(&self, client: &mut Client, [a, b]: &Keys) -> Outcome {
        let own = format!("{{{a}}}own");
        let fill_in = |word: &&'static str| match *word {
            "A" => a.as_str(),
            "B" => b,
            "OWN" => &own,
            word => word,
        };
        let commands: Vec<Vec<&str>> = self.commands.iter().map(|words| words.iter().map(fill_in).collect()).collect();
        if self.commands == PIPELINE {
            return run_pipeline(client, &commands).await.unwrap_or(Outcome::Unknown);
        }
        let mut numbers = Vec::new();
        for (index, command) in commands.iter().enumerate() {
            match client.call(command).await {
                Err(_) if index + 1 < self.commands.len() => return Outcome::NotApplied,
                Err(_) => return Outcome::Unknown,
                Ok(reply) if is_cluster_down(&reply) => return Outcome::NotApplied,
                Ok(Value::NullArray) if *command == ["EXEC"] => return Outcome::NotApplied,
                Ok(reply) if !collect_numbers(&reply, &mut numbers) => return Outcome::Applied,
                Ok(_) => {}
            }
        }
        Outcome::Replied(numbers)
    }
}
