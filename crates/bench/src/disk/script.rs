//! The data and the requests of `disk`, with the reply that each request must get.
//!
//! Element `index` is in collection `index / length`, at position `index % length`. The position is also its score and its
//! stream ID. Reads are measured before overwrites, so their replies follow from the index alone.

use std::collections::VecDeque;
use std::fmt;

use clap::ValueEnum;

use crate::error::Error;
use crate::load::Script;
use crate::resp::{self, Reply};
use crate::workload::{KEY_BYTES, Random, Values, key};

/// Connections of a load without pipelining.
pub const CONNECTIONS: usize = 50;
/// Entries that an XRANGE asks for.
pub const RANGE_COUNT: u64 = 10;
/// The exponent of the Zipfian distribution, as in YCSB.
pub const ZIPF_EXPONENT: f64 = 0.99;
/// A prime above any count of elements. Multiplying by it scatters the popular elements over the pages.
const SCATTER: u128 = 11_400_714_819_323_198_549;
/// New keys are drawn from so many. A name has twelve digits.
const NEW_KEY_COUNT: u64 = 900_000_000_000;
/// Elements in each batch that fills a server.
const FILL_COUNT: u64 = 128;

/// A type of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    String,
    Hash,
    Set,
    Zset,
    List,
    Stream,
    /// A string that does not compress. Every third one has a TTL.
    #[value(skip)]
    SmallKey,
}

/// A command, or two that each connection sends in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Get,
    Set,
    SetNew,
    Hget,
    Hset,
    Sismember,
    Zscore,
    Zrank,
    Zadd,
    RpushLpop,
    XaddXrange,
}

/// What the clients do in one row of the results.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// What they send.
    pub op: Op,
    /// How many they are.
    pub connections: usize,
    pipeline: u64,
    is_zipfian: bool,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.op {
            Op::SetNew => "SET of new keys".into(),
            Op::RpushLpop => "RPUSH+LPOP".into(),
            Op::XaddXrange => "XADD+XRANGE".into(),
            op => format!("{op:?}").to_uppercase(),
        };
        write!(f, "{name}, {}", if self.is_zipfian { "Zipfian" } else { "uniform" })?;
        if self.connections != CONNECTIONS {
            write!(f, ", {} × pipeline {}", self.connections, self.pipeline)?;
        }
        Ok(())
    }
}

/// The contents of a server.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    /// The type of all keys.
    pub kind: Kind,
    /// The number of collections. For strings, only its product with `length` matters.
    pub collections: u64,
    /// Elements in each collection.
    pub length: u64,
    /// Bytes of each value or member.
    pub element_bytes: usize,
}

impl Data {
    /// The loads of this type, reads first.
    pub fn loads(self) -> Vec<Load> {
        let ops: &[Op] = match self.kind {
            Kind::String => &[Op::Get, Op::Set],
            Kind::SmallKey => &[Op::Get, Op::Set, Op::SetNew],
            Kind::Hash => &[Op::Hget, Op::Hset],
            Kind::Set => &[Op::Sismember],
            Kind::Zset => &[Op::Zscore, Op::Zrank, Op::Zadd],
            Kind::List => &[Op::RpushLpop],
            Kind::Stream => &[Op::XaddXrange],
        };
        let mut loads = Vec::new();
        for &op in ops {
            // Kvrocks scans a sorted set for ZRANK. With this bound, a run overruns its time by at most one scan of all data.
            let connections = if op == Op::Zrank { CONNECTIONS.min(self.collections as usize) } else { CONNECTIONS };
            loads.push(Load { op, connections, pipeline: 1, is_zipfian: false });
            loads.extend((op != Op::SetNew).then_some(Load { op, connections, pipeline: 1, is_zipfian: true }));
            if matches!(op, Op::Get | Op::Hget) || self.kind == Kind::SmallKey {
                loads.push(Load { op, connections: 4, pipeline: 32, is_zipfian: false });
            }
        }
        loads
    }

    fn count(self) -> u64 {
        self.collections * self.length
    }

    /// Returns the key of `index`, then random bytes from `seed`, and all of that again. So it compresses by half.
    fn text(self, index: u64, seed: u64) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.element_bytes);
        if self.kind == Kind::SmallKey {
            Values { bytes: self.element_bytes, generation: 0 }.append(seed, &mut text);
            return text;
        }
        text.extend(key(index));
        Values { bytes: self.element_bytes.div_ceil(2) - KEY_BYTES, generation: 0 }.append(seed, &mut text);
        text.extend_from_within(..self.element_bytes / 2);
        text
    }

    /// Appends the SET that gives the string `index` the text of `seed`.
    fn set(self, index: u64, seed: u64, out: &mut Vec<u8>) -> Expected {
        let args: [&[u8]; 5] = [b"SET", &key(index), &self.text(index, seed), b"EX", b"86400"];
        resp::encode(&args[..if self.kind == Kind::SmallKey && index.is_multiple_of(3) { 5 } else { 3 }], out);
        Expected::ok()
    }

    fn element(self, index: u64) -> Vec<u8> {
        self.text(index, index)
    }

    /// Returns the collection of an element, or `None` if the element is damaged.
    fn collection_of(self, element: &[u8]) -> Option<u64> {
        let digits = element.get(..KEY_BYTES)?.strip_prefix(b"key:")?;
        let index: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
        (element == self.element(index)).then_some(index / self.length)
    }

    fn stream_id(self, index: u64) -> Vec<u8> {
        format!("1-{}", index % self.length).into_bytes()
    }
}

/// A correct reply. Only the first kind does not depend on the order in which the connections are served.
enum Expected {
    Exactly(Vec<u8>),
    ListLength,
    ElementOf { collection: u64 },
    StreamId,
}

impl Expected {
    fn ok() -> Self {
        Self::Exactly(b"+OK\r\n".to_vec())
    }

    fn integer(number: u64) -> Self {
        Self::Exactly(format!(":{number}\r\n").into_bytes())
    }

    fn check(self, data: Data, reply: &[u8]) -> Result<(), Error> {
        let is_correct = match self {
            Self::Exactly(bytes) => reply == bytes,
            Self::ListLength => matches!(resp::read(reply)?, Reply::Integer(length) if length > data.length as i64),
            Self::ElementOf { collection } => {
                matches!(resp::read(reply)?, Reply::Bulk(Some(text)) if data.collection_of(&text) == Some(collection))
            }
            Self::StreamId => matches!(resp::read(reply)?, Reply::Bulk(Some(id)) if id.contains(&b'-')),
        };
        if is_correct {
            return Ok(());
        }
        let start = reply[..reply.len().min(64)].escape_ascii();
        Err(Error::WrongAnswer { detail: format!("a command on a {:?} answered {start}", data.kind) })
    }
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

/// Writes all elements in order, over one connection.
pub struct Fill {
    data: Data,
    next: u64,
    expected: VecDeque<Expected>,
}

impl Fill {
    /// Starts with the first element.
    pub fn new(data: Data) -> Self {
        Self { data, next: 0, expected: VecDeque::new() }
    }
}

impl Script for Fill {
    fn next_batch(&mut self, _connection: usize, out: &mut Vec<u8>) -> u64 {
        let (data, first) = (self.data, self.next);
        if first == data.count() {
            return 0;
        }
        let (name, position) = (key(first / data.length), first % data.length);
        let count = FILL_COUNT.min(data.length - position);
        self.next += count;
        let (command, expected): (&[&[u8]], _) = match data.kind {
            Kind::String => (&[b"MSET"], Expected::ok()),
            Kind::Hash => (&[b"HSET", &name], Expected::integer(count)),
            Kind::Set => (&[b"SADD", &name], Expected::integer(count)),
            Kind::Zset => (&[b"ZADD", &name], Expected::integer(count)),
            Kind::List => (&[b"RPUSH", &name], Expected::integer(position + count)),
            Kind::SmallKey => {
                self.expected.extend((first..self.next).map(|index| data.set(index, index, out)));
                return count;
            }
            Kind::Stream => {
                for index in first..self.next {
                    let id = data.stream_id(index);
                    resp::encode(&[b"XADD", &name, &id, b"f", &data.element(index)], out);
                    self.expected.push_back(Expected::Exactly(bulk(&id)));
                }
                return count;
            }
        };
        let mut args = Vec::new();
        for index in first..self.next {
            match data.kind {
                Kind::String | Kind::Hash => args.push(key(index).to_vec()),
                Kind::Zset => args.push((index % data.length).to_string().into_bytes()),
                Kind::Set | Kind::List | Kind::Stream | Kind::SmallKey => {}
            }
            args.push(data.element(index));
        }
        resp::encode(&command.iter().copied().chain(args.iter().map(Vec::as_slice)).collect::<Vec<_>>(), out);
        self.expected.push_back(expected);
        1
    }

    fn on_reply(&mut self, _connection: usize, reply: &[u8]) -> Result<(), Error> {
        self.expected.pop_front().expect("a reply follows its request").check(self.data, reply)
    }
}

/// Sends the requests of a load without end.
pub struct Requests {
    data: Data,
    load: Load,
    random: Random,
    expected: Vec<VecDeque<Expected>>,
    /// For each connection, the element that it has just appended. Its next request reads the same collection.
    appended: Vec<Option<u64>>,
}

impl Requests {
    /// The same `seed` chooses the same elements.
    pub fn new(data: Data, load: Load, seed: u64) -> Self {
        let expected = (0..load.connections).map(|_| VecDeque::new()).collect();
        Self { data, load, random: Random::new(seed), expected, appended: vec![None; load.connections] }
    }

    /// Chooses an element. Zipfian ranks are rounded from the continuous power law, which needs no table.
    fn choose(&mut self) -> u64 {
        let count = self.data.count();
        if !self.load.is_zipfian {
            return self.random.below(count);
        }
        let (share, power) = (self.random.draw() as f64 / u64::MAX as f64, 1.0 - ZIPF_EXPONENT);
        let [low, high] = [0.5, count as f64 + 0.5].map(|end| end.powf(power));
        let rank = (low + share * (high - low)).powf(power.recip()).round() as u128;
        (rank * SCATTER % u128::from(count)) as u64
    }

    fn request(&mut self, connection: usize, out: &mut Vec<u8>) -> Expected {
        let (data, appended) = (self.data, self.appended[connection].take());
        let index = appended.unwrap_or_else(|| self.choose());
        let (collection, position) = (index / data.length, index % data.length);
        let (name, field, element) = (key(collection), key(index), data.element(index));
        let mut send = |args: &[&[u8]], expected| {
            resp::encode(args, out);
            expected
        };
        // Every write has a new value or score, because a server may skip a write that changes nothing.
        match self.load.op {
            Op::Get => send(&[b"GET", &field], Expected::Exactly(bulk(&element))),
            Op::Set => data.set(index, self.random.draw(), out),
            Op::SetNew => data.set(data.count() + self.random.below(NEW_KEY_COUNT), self.random.draw(), out),
            Op::Hget => send(&[b"HGET", &name, &field], Expected::Exactly(bulk(&element))),
            Op::Hset => send(&[b"HSET", &name, &field, &data.text(index, self.random.draw())], Expected::integer(0)),
            Op::Sismember => send(&[b"SISMEMBER", &name, &element], Expected::integer(1)),
            Op::Zscore => send(&[b"ZSCORE", &name, &element], Expected::Exactly(bulk(position.to_string().as_bytes()))),
            Op::Zrank => send(&[b"ZRANK", &name, &element], Expected::integer(position)),
            Op::Zadd => {
                let score = format!("{}.{:06}", self.random.below(data.length), self.random.below(1_000_000));
                send(&[b"ZADD", &name, score.as_bytes(), &element], Expected::integer(0))
            }
            Op::RpushLpop if appended.is_none() => {
                self.appended[connection] = Some(index);
                send(&[b"RPUSH", &name, &data.element(self.choose_in(collection))], Expected::ListLength)
            }
            Op::RpushLpop => send(&[b"LPOP", &name], Expected::ElementOf { collection }),
            Op::XaddXrange if appended.is_none() => {
                self.appended[connection] = Some(index);
                send(&[b"XADD", &name, b"*", b"f", &data.text(index, self.random.draw())], Expected::StreamId)
            }
            Op::XaddXrange => {
                let count = RANGE_COUNT.min(data.length - position);
                let mut reply = format!("*{count}\r\n").into_bytes();
                for entry in index..index + count {
                    reply.extend(b"*2\r\n");
                    reply.extend(bulk(&data.stream_id(entry)));
                    resp::encode(&[b"f", &data.element(entry)], &mut reply);
                }
                let (start, count) = (data.stream_id(index), count.to_string());
                send(&[b"XRANGE", &name, &start, b"+", b"COUNT", count.as_bytes()], Expected::Exactly(reply))
            }
        }
    }

    /// Chooses uniformly within a collection. Repeating a popular element would make its list compress better.
    fn choose_in(&mut self, collection: u64) -> u64 {
        collection * self.data.length + self.random.below(self.data.length)
    }
}

impl Script for Requests {
    fn next_batch(&mut self, connection: usize, out: &mut Vec<u8>) -> u64 {
        for _ in 0..self.load.pipeline {
            let expected = self.request(connection, out);
            self.expected[connection].push_back(expected);
        }
        self.load.pipeline
    }

    fn on_reply(&mut self, connection: usize, reply: &[u8]) -> Result<(), Error> {
        self.expected[connection].pop_front().expect("a reply follows its request").check(self.data, reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: Data = Data { kind: Kind::List, collections: 10, length: 100, element_bytes: 65 };

    #[test]
    fn a_popped_element_must_be_intact_and_from_its_list() {
        let check = |text: &[u8]| Expected::ElementOf { collection: 2 }.check(DATA, &bulk(text));
        assert!(check(&DATA.element(250)).is_ok());
        assert!(check(&DATA.element(350)).is_err());
        assert!(check(&DATA.text(250, 1)).is_err());
    }

    #[test]
    fn a_hundredth_of_the_elements_gets_two_fifths_of_zipfian_requests() {
        let mut requests = Requests::new(DATA, DATA.loads()[1], 1);
        let mut counts = [0; 1000];
        for _ in 0..100_000 {
            counts[requests.choose() as usize] += 1;
        }
        counts.sort_unstable();
        assert!(0 < counts[0]);
        assert!((37_000..41_000).contains(&counts[990..].iter().sum::<u32>()));
    }
}
