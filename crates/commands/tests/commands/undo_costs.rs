//! A transaction allocates in proportion to its changes, whatever the size of the value and the number of its consumers.
//!
//! Each writing command of the table runs once, 1,000 times and 10,000 times in one transaction: on a small and on a large value, paged
//! and not. The single run finds a copy for each transaction, and the others one for each command. The merge check runs
//! fewer repetitions on fewer elements.
//!
//! Deliberately not here: whether a rollback is correct (`aborts.rs`).

use crate::harness::Node;
use crate::harness::allocated::peak_bytes;
use commands::groups::table;
use engine::nested::Origin;
use engine::run::{Engine, Scratch, resolve};
use engine::runner::{Mode, Runner, Work};
use engine::{Flags, Session, Spec};
use std::sync::atomic::Ordering;
use values::pages::PAGE_BYTES_MAX;
use wire::args::ArgsQueue;

/// What any transaction may allocate, and what each command may add: for its undo, its effects, its reply and its new element.
const TRANSACTION_BYTES_MAX: usize = 96 << 10;
const COMMAND_BYTES_MAX: usize = 1_600;

/// The size of the value `k`.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Size {
    element_count: usize,
    /// The bytes of one further element.
    long_bytes: usize,
}

const SMALL: Size = Size { element_count: 100, long_bytes: 40 };
const LONG_BYTES: usize = 256 << 10;

/// The commands on one type.
///
/// In a line, `#` is the number of the element or of the repetition, `JOB` the ID of that job, and `LONG` the long element. `FIRST` is the
/// ID of the first job, and `DUMP` a payload. `;` separates the commands of one repetition.
struct Subject {
    /// A line with `#` runs for each element.
    setup: &'static [&'static str],
    is_pageable: bool,
    /// After `!`, the handler itself builds the value or its long element anew, and frees the old one.
    lines: &'static [&'static str],
}

const KEYS: Subject = Subject {
    setup: &["sadd k member:#", "sadd other 1 2", "set text x"],
    is_pageable: true,
    lines: &[
        "copy other k replace",
        "del k",
        "unlink k",
        "expire k 100#",
        "pexpire k 100000#",
        "expireat k 2000000000#",
        "pexpireat k 2000000000000#",
        "expire k 100; persist k",
        "set new v; rename new k",
        "set new v; renamenx new n#",
        "set n# v; move n# 1",
        "restore k 0 DUMP replace",
        "sort other store k",
        "delifver k VERSION",
        "flushdb",
        "flushall",
        "swapdb 0 1",
    ],
};

const STRINGS: Subject = Subject {
    setup: &["set k LONG", "append k x", "set other x"],
    is_pageable: true,
    lines: &[
        "append k x",
        "setrange k # y",
        "setbit k # 1; setbit k # 0",
        "bitfield k incrby u8 # 1",
        "bitop not k other",
        "set k #",
        "setex k 100 #",
        "psetex k 100 #",
        "mset k #",
        "msetex 1 k # ex 100",
        "delex k",
        "!getset k #",
        "!getdel k",
    ],
};

/// The HyperLogLog is dense. Each effect on a sparse one has the whole value, of at most 3,000 bytes.
const SHORT_STRINGS: Subject = Subject {
    setup: &["set n# 1", "pfadd k #", "pfdebug todense k", "pfadd other x"],
    is_pageable: false,
    lines: &[
        "incr n#",
        "decr n#",
        "incrby n# 2",
        "decrby n# 2",
        "incrbyfloat n# 0.5",
        "increx n# ex 9000",
        "getex n# ex 100",
        "delifeq n# 1",
        "setnx new# v",
        "msetnx new# v",
        "pfadd k new# more# most#",
        "pfmerge new",
        "pfdebug todense other",
        "pfcount k",
    ],
};

const HASHES: Subject = Subject {
    setup: &["hset k # 1", "hset k long LONG", "hexpire k 100 fields 1 9"],
    is_pageable: true,
    lines: &[
        "hset k # v",
        "hmset k new# v",
        "hsetnx k new# v",
        "hsetex k ex 100 fields 1 # v",
        "hdel k #",
        "hgetdel k fields 1 #",
        "hgetex k ex 100 fields 1 #",
        "hincrby k # 1",
        "hincrbyfloat k # 0.5",
        "hpexpire k 100000 fields 1 #",
        "!hexpire k 100# fields 1 long",
        "hexpireat k 2000000000 fields 1 #",
        "hpexpireat k 2000000000000 fields 1 #",
        "hexpire k 100 fields 1 #; hpersist k fields 1 #",
        "hustdb hset k # v 0 0",
        "eval SCRIPT 1 k hset # v",
        "eval ATOMIC 1 k hset 1 #",
        "fcall run 1 k hset # v",
    ],
};

const SETS: Subject = Subject {
    setup: &["sadd k m#", "sadd other 1 2"],
    is_pageable: true,
    lines: &[
        "sadd k new#",
        "srem k m#",
        "spop k",
        "smove k other m#",
        "sdiffstore k other",
        "sinterstore k other",
        "sunionstore k other",
    ],
};

const SORTED_SETS: Subject = Subject {
    setup: &["zadd k 0 #", "geoadd other 1 1 a"],
    is_pageable: true,
    lines: &[
        "zadd k # new#",
        "zincrby k 1 #",
        "zrem k #",
        "zpopmin k",
        "zpopmax k",
        "zmpop 1 k min",
        "bzpopmin k 0",
        "bzpopmax k 0",
        "bzmpop 0 1 k max",
        "zremrangebyrank k 0 0",
        "zadd k 1 #; zremrangebyscore k 1 1",
        "zremrangebylex k [# [#",
        "zdiffstore k 1 other",
        "zinterstore k 1 other",
        "zunionstore k 1 other",
        "zrangestore k other 0 0",
        "geoadd k 1 1 #",
        "georadius other 1 1 1 km store k",
        "georadiusbymember other a 1 km store k",
        "geosearchstore k other frommember a byradius 1 km",
    ],
};

const LISTS: Subject = Subject {
    setup: &["rpush k an-element-of-the-list:#"],
    is_pageable: true,
    lines: &[
        "lpush k #",
        "rpush k #",
        "lpushx k #",
        "rpushx k #",
        "lpop k",
        "rpop k",
        "blpop k 0",
        "brpop k 0",
        "lmpop 1 k left",
        "blmpop 0 1 k right",
        "lmove k k left right",
        "blmove k other left right 0",
        "lmovem k k left left count 2 obo",
        "blmovem k other left right 0 exactly 2 bulk",
        "rpoplpush k other",
        "brpoplpush k k 0",
        "lset k 50 #",
        "ltrim k 1 -1",
        "linsert k after an-element-of-the-list:1 #",
        "lrem k 1 an-element-of-the-list:#",
    ],
};

/// Each entry is pending with a consumer of its own.
const STREAMS: Subject = Subject {
    setup: &[
        "xadd k # field a-value-of-about-thirty-bytes:#",
        "xgroup create k g 0; xgroup create k unread 0",
        "xreadgroup group g c# count 1 streams k >",
    ],
    is_pageable: true,
    lines: &[
        "xadd k * field #",
        "xadd k minid #-1 * field #",
        "xdel k #",
        "xdelex k delref ids 1 #",
        "xack k g #",
        "xackdel k g ids 1 #",
        "xtrim k minid #-1",
        "xclaim k g c1 0 #",
        "xnack k g fail ids 1 #",
        "xadd k idmp p m# * field #",
        "xidmprecord k p r# 1",
        "xcfgset k idmp-maxsize 7",
        "xautoclaim k g c1 0 # count 1",
        "xreadgroup group unread c count 1 streams k >",
        "xreadgroup group g c# streams k 0",
        "xsetid k 100000#",
        "xgroup setid k g #",
        "xgroup createconsumer k g new#",
        "xgroup delconsumer k g c#",
        "xgroup destroy k g; xgroup create k g 0",
        "eval ATOMIC 1 k xack g #",
    ],
};

const WAITING_JOBS: Subject = Subject {
    setup: &["addjob k # 0"],
    is_pageable: false,
    lines: &[
        "addjob k # 0",
        "getjob nohang from k",
        "deljob JOB",
        "dequeue JOB",
        "fastack JOB",
        "pause k out; pause k none",
        "qset k retry #",
        "qrepeat k name # cron @hourly",
        "addjob k # 0 priority 1; qpurge k priority 1",
        "gearman grab worker 0 k",
        "hustmq put k 0 #",
        "hustmq get k worker 1",
        "amqp publish headers # k add 0",
    ],
};

/// `BODY` is nearly the largest body that stays in its queue.
const LEASED_JOBS: Subject = Subject {
    setup: &["addjob k BODY 0; getjob from k", "addjob k # 0 attempts 1; getjob from k"],
    is_pageable: false,
    lines: &["ackjob JOB", "working FIRST", "nack JOB", "enqueue JOB", "nack JOB; qrevive k count 1"],
};

/// The document has changed, so the undo log cannot refer to its record in the journal.
const DOCUMENTS: Subject = Subject {
    setup: &[r#"json.set k $ {"n":1,"b":true,"s":"","a":[1],"long":"LONG"}"#, "json.set k .n 3"],
    is_pageable: false,
    lines: &[
        "json.numincrby k .n 1; json.numincrby k .n -1",
        "!json.nummultby k .n -1",
        "json.set k .n 2; json.numpowby k .n 2",
        "!json.toggle k .b",
        "!json.mset k $ #",
        "!json.merge k .n #0",
        r#"!json.strappend k .s "x"; json.set k .s """#,
        "!json.arrappend k .a #; json.arrpop k .a",
        "!json.arrinsert k .a 0 #; json.arrtrim k .a 0 0",
        "json.set k .n 2; json.clear k .n",
        "!json.del k .n",
        "!json.forget k .n",
    ],
};

const FILTERS: Subject = Subject {
    setup: &["bf.reserve k 0.01 BYTES", "bf.add k #"],
    is_pageable: true,
    lines: &[
        "bf.add k new#",
        "bf.madd k new#",
        "bf.insert k items new#",
        "bf.loadchunk k 9 #",
        "bf.reserve new# 0.1 2",
    ],
};

/// An index that is built takes memory for its documents, so these cover no key.
const INDEXES: Subject = Subject {
    setup: &["hset k field:# v", "ft.create kept prefix 1 none schema f tag"],
    is_pageable: false,
    lines: &[
        "ft.aliasadd alias kept; ft.aliasupdate alias kept; ft.aliasdel alias",
        "ft.create new prefix 1 none schema f tag; ft.alter new schema add g tag; ft.dropindex new",
        "ft.create new prefix 1 none schema f tag; ft.drop new",
    ],
};

const BLOBS: Subject = Subject {
    setup: &["blob create photos", "blob put photos # v"],
    is_pageable: false,
    lines: &["blob put photos # new", "blob del photos #"],
};

/// MIGRATE writes through DELIFVER. The others change the server, which an abort does not undo.
const WITHOUT_UNDO: [&str; 4] = ["migrate", "accesskey", "cluster", "function"];

const SCRIPT: &str = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";

/// A node with the value of a subject.
struct Fixture {
    node: Node,
    session: Session,
    size: Size,
    jobs: Vec<String>,
    dump: Vec<u8>,
}

/// The content of a bulk string.
fn bulk(reply: &[u8]) -> &[u8] {
    &reply[reply.iter().position(|byte| *byte == b'\n').expect("it has a length") + 1..reply.len() - 2]
}

impl Fixture {
    fn new(subject: &Subject, size: Size) -> Fixture {
        let (mut node, mut session) = (Node::with_partitions(1), Node::connect(1));
        node.host.is_member.store(true, Ordering::Relaxed);
        let library = format!("#!lua name=test\nredis.register_function('run', function(KEYS, ARGV) {SCRIPT} end)");
        node.call(&mut session, &["function", "load", &library]);
        node.line(&mut session, "set dumped v");
        let dump = bulk(&node.line(&mut session, "dump dumped").reply).to_vec();
        let mut fixture = Fixture { node, session, size, jobs: Vec::new(), dump };
        // The Lua states are created on first use.
        for line in ["eval SCRIPT 1 k type; fcall run 1 k type"].iter().chain(subject.setup) {
            for number in 1..=if line.contains('#') { size.element_count } else { 1 } {
                fixture.send(line, number);
            }
        }
        fixture
    }

    fn argument(&self, word: &str, number: usize) -> Vec<u8> {
        match word {
            "JOB" => self.jobs[number.min(self.jobs.len() - 1)].clone().into(),
            "FIRST" => self.jobs[0].clone().into(),
            "DUMP" => self.dump.clone(),
            "BYTES" => self.size.long_bytes.to_string().into(),
            "BODY" => vec![b'v'; 4_000],
            "SCRIPT" => SCRIPT.into(),
            "ATOMIC" => format!("#!lua flags=atomic\n{SCRIPT}").into(),
            "VERSION" => {
                let partition = self.node.keyspace.lock(base::PartitionId(0));
                partition
                    .find(0, b"k")
                    .map_or(1, |place| partition.index(0).entry(place).version().0)
                    .to_string()
                    .into()
            }
            _ if word.contains('#') => word.replace('#', &number.to_string()).into(),
            _ if word.contains("LONG") => word.replace("LONG", &"v".repeat(self.size.long_bytes)).into(),
            _ => word.into(),
        }
    }

    fn send(&mut self, line: &str, number: usize) {
        for command in commands_of(line) {
            let args: Vec<Vec<u8>> = command.split(' ').map(|word| self.argument(word, number)).collect();
            let reply = self.node.call(&mut self.session, &args).reply;
            assert!(!reply.starts_with(b"-"), "{command}: {}", reply.escape_ascii());
            if command.starts_with("addjob") && reply.starts_with(b"$") {
                self.jobs.push(String::from_utf8_lossy(bulk(&reply)).into());
            }
        }
    }

    fn page_bytes(&self) -> usize {
        self.node.keyspace.lock(base::PartitionId(0)).page_bytes()
    }

    /// Runs the transactions of a line. Describes the first one that allocates too much.
    fn measure(&mut self, line: &str, repetitions: &[usize]) -> Result<(), String> {
        let (mut numbers, tail) = (1.., self.node.journal.tail());
        for &count in repetitions {
            self.send("multi", 0);
            numbers.by_ref().take(count).for_each(|number| self.send(line, number));
            let page_bytes = self.page_bytes();
            let (answer, bytes) = peak_bytes(|| self.node.line(&mut self.session, "exec"));
            let has_error = !answer.reply.starts_with(b"*")
                || answer.reply.windows(3).any(|three| three[..2] == *b"\n-" && three[2].is_ascii_uppercase());
            if has_error {
                return Err(format!("{:.200}", answer.reply.escape_ascii().to_string()));
            }
            // A page that changes is read, and copied once.
            let bytes_max = TRANSACTION_BYTES_MAX
                + count * commands_of(line).count() * COMMAND_BYTES_MAX
                + 2 * self.page_bytes().max(page_bytes)
                + if line.starts_with('!') { 4 * self.size.long_bytes } else { 0 };
            if bytes_max < bytes {
                return Err(format!("{count} repetitions allocate {bytes} bytes, but may take {bytes_max}"));
            }
        }
        if self.node.journal.tail() == tail { Err("it has changed nothing".into()) } else { Ok(()) }
    }
}

fn commands_of(line: &str) -> impl Iterator<Item = &str> {
    line.trim_start_matches('!').split("; ")
}

fn check(subject: &Subject, repetitions: &[usize]) {
    let large = Size { element_count: repetitions.iter().sum::<usize>() + 1_200, long_bytes: LONG_BYTES };
    let mut failures = Vec::new();
    for line in subject.lines {
        for (size, is_paged) in [(SMALL, false), (large, false), (SMALL, true), (large, true)] {
            if is_paged && !subject.is_pageable {
                continue;
            }
            let mut fixture = Fixture::new(subject, size);
            if is_paged {
                fixture.node.page_all_into(PAGE_BYTES_MAX, usize::MAX);
            }
            failures.extend(
                fixture
                    .measure(line, repetitions)
                    .err()
                    .map(|why| format!("{line} ({size:?}, paged: {is_paged}): {why}")),
            );
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

macro_rules! subjects {
    ($($test:ident: $subject:ident,)*) => {
        const SUBJECTS: &[Subject] = &[$($subject),*];
        mod quick {
            $(#[test]
            fn $test() {
                super::check(&super::$subject, &[1, 200]);
            })*
        }
        mod long {
            $(#[test]
            fn $test() {
                super::check(&super::$subject, &[1, 1_000, 10_000]);
            })*
        }
    };
}

subjects! {
    keys: KEYS,
    strings: STRINGS,
    short_strings: SHORT_STRINGS,
    hashes: HASHES,
    sets: SETS,
    sorted_sets: SORTED_SETS,
    lists: LISTS,
    streams: STREAMS,
    waiting_jobs: WAITING_JOBS,
    leased_jobs: LEASED_JOBS,
    documents: DOCUMENTS,
    filters: FILTERS,
    indexes: INDEXES,
    blobs: BLOBS,
}

#[test]
fn every_write_command_is_measured() {
    let commands = SUBJECTS.iter().flat_map(|subject| subject.lines).flat_map(|line| commands_of(line));
    let known: Vec<&str> = commands.filter_map(|command| command.split(' ').next()).chain(WITHOUT_UNDO).collect();
    let writes = |spec: &Spec| spec.flags.has(Flags::WRITE);
    let writing = table().all().iter().filter(|spec| writes(spec) || spec.subcommands.iter().any(writes));
    let missing: Vec<&str> = writing.map(|spec| spec.name).filter(|name| !known.contains(name)).collect();
    assert!(missing.is_empty(), "write commands without a line: {missing:?}");
}

#[test]
fn a_lack_of_memory_aborts_no_decided_or_replicated_transaction() {
    for (mode, aborts) in [(Mode::Client, true), (Mode::Prepared, false), (Mode::Replicated, false)] {
        let Fixture { node, mut session, .. } = Fixture::new(&HASHES, Size { long_bytes: LONG_BYTES, ..SMALL });
        node.host.lacks_memory.store(true, Ordering::Relaxed);
        let (mut queue, mut out, mut scratch) = (ArgsQueue::default(), Vec::new(), Scratch::default());
        queue.push(["hset", "k", "long", &"w".repeat(LONG_BYTES)].into_iter().map(str::as_bytes));
        let args = queue.args(0);
        let engine = Engine {
            table: table(),
            keyspace: &node.keyspace,
            journal: &node.journal,
            host: &node.host,
            observer: &(),
        };
        let work = Work { mode, partitions: &[base::PartitionId(0)], flags: Flags::WRITE, args, has_steps: true };
        let Ok(mut runner) = Runner::begin(engine, &mut session, work, &node.moment(), &mut out, &mut scratch) else {
            panic!("the node is alone and idle");
        };
        runner.call.begin_undo(false);
        let resolved = resolve(table(), &args).expect("the command is valid");
        let is_refused = (0..50).any(|_| runner.call.step(resolved, args, Origin::Queue).is_refused);
        assert_eq!((is_refused, runner.call.is_aborting()), (aborts, aborts), "{mode:?}");
        runner.call.abort();
    }
}
