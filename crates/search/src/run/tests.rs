//! A search that is advanced while its documents change has the result of one that runs afterwards, on a new index.

use super::*;
use crate::{Answer, Command, Context, Cursors, Defaults, Definition, Owner, Verb};
use base::{DbId, TimeMs};
use std::collections::BTreeMap;
use wire::reply::{Protocol, Reply};

const SCHEMA: &str = "i ON JSON SCHEMA $.text AS text TEXT $.tags AS tags TAG $.n AS n NUMERIC INDEXMISSING $.name AS name TAG \
                      $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 64 DISTANCE_METRIC L2";
const WORDS: [&str; 8] = ["run", "runs", "running", "red", "reds", "green", "blue", "the"];

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) as usize % end
    }

    fn vector(&mut self) -> Vec<f32> {
        (0..64).map(|_| self.below(2001) as f32 / 1000.0 - 1.0).collect()
    }

    fn document(&mut self) -> String {
        let text: Vec<&str> = (0..self.below(6)).map(|_| WORDS[self.below(WORDS.len())]).collect();
        let number =
            ["null".to_owned(), self.below(50).to_string(), format!("[{},7]", self.below(50))][self.below(3)].clone();
        let (tag, name, vector) = (self.below(4), self.below(1000), self.vector());
        let document =
            format!(r#"{{"text":"{}","tags":["t{tag}"],"n":{number},"name":"{name}","v":{vector:?},"#, text.join(" "));
        json_text(&format!(r#"{document}"extra":0}}"#))
    }
}

fn json_text(text: &str) -> String {
    String::from_utf8(json::normalize(text.as_bytes()).unwrap().text).unwrap()
}

struct Partition {
    index: Index,
    documents: BTreeMap<Vec<u8>, String>,
}

impl Part for Partition {
    fn index(&self) -> &Index {
        &self.index
    }

    fn index_mut(&mut self) -> &mut Index {
        &mut self.index
    }

    fn is_in_memory(&self, key: &[u8]) -> bool {
        !key.ends_with(b"7")
    }

    fn read(&self, key: &[u8], read: &mut dyn FnMut(Document<'_>)) -> Result<(), Error> {
        self.documents.get(key).into_iter().for_each(|text| read(Document::Json(text.as_bytes())));
        Ok(())
    }
}

struct Database {
    partitions: Vec<Partition>,
    random: Random,
    key_count: usize,
    /// The random writes before each visit.
    write_count: usize,
}

impl Database {
    fn new(definition: &Arc<Definition>, partition_count: usize, key_count: usize) -> Database {
        let empty = |_| Partition { index: Index::new(Arc::clone(definition)), documents: BTreeMap::new() };
        Database { partitions: (0..partition_count).map(empty).collect(), random: Random(1), key_count, write_count: 0 }
    }

    fn put(&mut self, number: usize, key: Vec<u8>, text: String) {
        let count = self.partitions.len();
        let partition = &mut self.partitions[number % count];
        partition.index.put(&key, Document::Json(text.as_bytes()), None, None);
        partition.documents.insert(key, text);
    }

    fn write(&mut self) {
        let number = self.random.below(self.key_count);
        let (key, count) = (format!("key:{number}").into_bytes(), self.partitions.len());
        let partition = &mut self.partitions[number % count];
        let text = match (self.random.below(5), partition.documents.get(&key)) {
            (0, _) => {
                partition.documents.remove(&key);
                return partition.index.remove(&key);
            }
            (1, Some(text)) => text.replace("\"extra\":", "\"extra\":1,\"earlier\":"),
            _ => self.random.document(),
        };
        self.put(number, key, text);
    }

    /// The same documents in one partition.
    fn copy(&self) -> Database {
        let mut copy = Database::new(self.partitions[0].index.definition(), 1, 0);
        let documents = self.partitions.iter().flat_map(|partition| partition.documents.clone());
        documents.for_each(|(key, text)| copy.put(0, key, text));
        copy
    }

    fn finish(&mut self, mut search: Search) -> String {
        self.write_count = 0;
        let (guard, request, cursors) = (Guard::new(&|| false), Arc::clone(&search.request), Cursors::default());
        while !search.advance(self, &guard, false).unwrap() {}
        let context = Context {
            cursors: &cursors,
            owner: Owner { user: b"", db: DbId(0) },
            now: TimeMs(0),
            elapsed_us: 0,
            random: 0,
        };
        let mut out = Vec::new();
        let answer = Answer::Found(Arc::clone(&request), search.into_found());
        answer.reply(&request.definition, &context, &guard, &mut Reply::new(&mut out, Protocol::Resp2)).unwrap();
        String::from_utf8(out).unwrap()
    }
}

impl Parts for Database {
    fn count(&self) -> usize {
        self.partitions.len()
    }

    fn visit(&mut self, number: usize, visit: &mut dyn FnMut(&mut dyn Part) -> Result<(), Error>) -> Result<(), Error> {
        (0..self.write_count).for_each(|_| self.write());
        visit(&mut self.partitions[number])
    }
}

fn definition() -> Arc<Definition> {
    Arc::new(Definition::parse(&SCHEMA.split_whitespace().map(str::as_bytes).collect::<Vec<_>>()).unwrap())
}

fn search_of(definition: &Arc<Definition>, verb: Verb, query: &str, options: &str, vector: &[f32]) -> Search {
    let vector: Vec<u8> = vector.iter().flat_map(|number| number.to_le_bytes()).collect();
    let mut arguments = vec![query.as_bytes(), b"DIALECT", b"2", b"PARAMS", b"2", b"v", &vector];
    arguments.extend(options.split_whitespace().map(str::as_bytes));
    let Command::Query(request) = Command::parse(verb, definition, &arguments, Defaults::STANDARD).unwrap() else {
        panic!()
    };
    Search::new(request)
}

#[test]
fn writes_during_a_search_change_nothing_but_what_it_finds() {
    let requests = [
        (Verb::Search, "*", "RETURN 1 $.extra LIMIT 5 20"),
        (Verb::Search, "run | @tags:{t1}", "SORTBY n DESC RETURN 2 n $.extra"),
        (Verb::Search, "\"red green\" | re* -blue", "SORTBY name NOCONTENT LIMIT 0 1000"),
        (Verb::Search, "%gren% @n:[5 (20]", "SCORER DISMAX WITHSCORES NOCONTENT"),
        (Verb::Search, "(-ismissing(@n))=>[KNN 8 @v $v HYBRID_POLICY ADHOC_BF]", "SORTBY name RETURN 1 name"),
        (Verb::Search, "*=>[KNN 3 @v $v EF_RUNTIME 100000000]", "RETURN 2 __v_score $.extra"),
        (Verb::Aggregate, "*ns", "LOAD 3 $.extra AS extra GROUPBY 2 @n @extra REDUCE COUNT 0"),
    ];
    let definition = definition();
    let mut database = Database::new(&definition, 4, 400);
    (0..800).for_each(|_| database.write());
    for (round, (verb, query, options)) in requests.into_iter().cycle().take(140).enumerate() {
        let vector = database.random.vector();
        let mut search = search_of(&definition, verb, query, options, &vector);
        database.write_count = round % 4;
        for is_brief in [true, false] {
            search.advance(&mut database, &Guard::new(&|| false), is_brief).unwrap();
        }
        let expected = database.copy().finish(search_of(&definition, verb, query, options, &vector));
        assert_eq!(database.finish(search), expected, "round {round}: {query}");
    }
    assert!(database.partitions.iter().all(|partition| partition.index.documents.end() < 200), "compactions have run");
}

#[test]
fn scores_count_only_live_documents() {
    let definition = definition();
    let mut database = Database::new(&definition, 3, 100);
    (0..330).for_each(|_| database.write());
    assert!(database.partitions.iter().any(|partition| 0 < partition.index.documents.hidden_count()));
    let search = || search_of(&definition, Verb::Search, "running | red blue", "WITHSCORES NOCONTENT LIMIT 0 100", &[]);
    assert_eq!(database.finish(search()), database.copy().finish(search()));
}

#[test]
fn sketches_find_nearly_all_neighbours() {
    let definition = definition();
    let mut database = Database::new(&definition, 4, 100_000);
    (0..2500).for_each(|_| database.write());
    let mut found_count = 0;
    for _ in 0..30 {
        let vector = database.random.vector();
        let mut keys = |query| database.finish(search_of(&definition, Verb::Search, query, "NOCONTENT", &vector));
        let (exact, approximate) = (keys("*=>[KNN 10 @v $v HYBRID_POLICY ADHOC_BF]"), keys("*=>[KNN 10 @v $v]"));
        found_count +=
            exact.lines().filter(|key| key.starts_with("key:") && approximate.lines().any(|line| line == *key)).count();
    }
    assert!(290 <= found_count, "{found_count} of 300");
}

#[test]
fn a_long_search_stops_at_its_time_limit() {
    let definition = definition();
    let mut database = Database::new(&definition, 2, 1000);
    (0..1000).for_each(|_| database.write());
    let mut search = search_of(&definition, Verb::Search, &"-green ".repeat(1000), "", &[]);
    assert_eq!(search.advance(&mut database, &Guard::new(&|| true), false), Err(Error::TimedOut));
}
