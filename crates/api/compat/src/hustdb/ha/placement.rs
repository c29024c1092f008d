//! The table that says which two servers keep an item, in the JSON of hustdb's HA module:
//!
//! ```text
//! {"table":[{"item":{"key":[0,512],"val":["10.0.0.1:8085","10.0.0.2:8085"]}}, …]}      from bucket 0 up to bucket 1024
//! ```
//!
//! With `"decrease":{"remove":…,"replace_by":…}` beside an `item`, one server has the place of another.
//!
//! Deliberately not: `increase`, which splits a range over new servers. A cluster does that with `larder cluster spread`.

use commands::hustdb::walk::{BUCKET_COUNT, bucket};
use serde_json::Value;
use std::net::SocketAddr;

/// Why a table with `increase` is refused.
pub(super) const NO_INCREASE: &str = "`increase` is not supported. To divide the data among more servers, join them to a cluster and run `larder cluster spread 0`";

/// The two servers that keep an item. The first leads while it is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Masters(pub(super) [SocketAddr; 2]);

impl Masters {
    /// Names both, in order.
    pub(super) fn name(self) -> String {
        format!("{},{}", self.0[0], self.0[1])
    }
}

/// A parsed HA table, which maps each bucket to two masters.
#[derive(Debug)]
pub(super) struct Placement {
    /// As it was given.
    pub(super) text: String,
    /// Each two servers that keep items together, once.
    pub(super) masters: Vec<Masters>,
    /// All servers, in the order in which the table names them first.
    pub(super) hosts: Vec<SocketAddr>,
    /// For each bucket, the index of its servers in `masters`.
    buckets: Vec<u16>,
}

impl Placement {
    /// Reads a table. The error says what is wrong with it.
    ///
    /// # Errors
    /// It is no such table.
    pub(super) fn read(text: &str) -> Result<Placement, &'static str> {
        let json: Value = serde_json::from_str(text).map_err(|_| "it is not JSON")?;
        let ranges = json.get("table").and_then(Value::as_array).ok_or("it has no array `table`")?;
        let mut placement =
            Placement { text: text.to_owned(), masters: Vec::new(), hosts: Vec::new(), buckets: Vec::new() };
        for range in ranges {
            placement.add(range)?;
        }
        if placement.buckets.len() != usize::from(BUCKET_COUNT) {
            return Err("its ranges do not end at 1024");
        }
        Ok(placement)
    }

    fn add(&mut self, range: &Value) -> Result<(), &'static str> {
        let item = range.get("item").ok_or("a range has no `item`")?;
        let two = |name: &str| item.get(name).and_then(Value::as_array).filter(|array| array.len() == 2);
        let key = two("key").ok_or("the `key` of a range is not its first and last bucket")?;
        let [Some(start), Some(end)] = [key[0].as_u64(), key[1].as_u64()] else { return Err("a bucket is no number") };
        if start != self.buckets.len() as u64 || end <= start || u64::from(BUCKET_COUNT) < end {
            return Err("a range does not begin where the one before it ends");
        }
        let val = two("val").ok_or("the `val` of a range is not two servers")?;
        let mut hosts = [address(&val[0])?, address(&val[1])?];
        if range.get("increase").is_some() {
            return Err(NO_INCREASE);
        }
        if let Some(change) = range.get("decrease") {
            let named = |name| change.get(name).ok_or("`decrease` needs `remove` and `replace_by`").and_then(address);
            let (removed, replacement) = (named("remove")?, named("replace_by")?);
            let host = hosts.iter_mut().find(|host| **host == removed).ok_or("`remove` is no server of its range")?;
            *host = replacement;
        }
        if hosts[0] == hosts[1] {
            return Err("the two servers of a range are the same");
        }
        for host in hosts {
            if !self.hosts.contains(&host) {
                self.hosts.push(host);
            }
        }
        let masters = Masters(hosts);
        let index = self.masters.iter().position(|other| *other == masters).unwrap_or_else(|| {
            self.masters.push(masters);
            self.masters.len() - 1
        });
        // There are no more pairs than buckets.
        self.buckets.resize(end as usize, index as u16);
        Ok(())
    }

    /// The index of the servers that keep an item with this name: its key, or the table of a sorted set.
    pub(super) fn place(&self, name: &[u8]) -> usize {
        usize::from(self.buckets[usize::from(bucket(name))])
    }
}

fn address(value: &Value) -> Result<SocketAddr, &'static str> {
    let address = value.as_str().and_then(|text| text.parse::<SocketAddr>().ok());
    address.filter(|address| address.port() != 0).ok_or("a server is not an IP address with a port")
}

/// A table that spreads all buckets evenly over these servers. Each range is on a server and on the one behind it, as the
/// module's own generator has it.
pub(super) fn table_over(hosts: &[String]) -> String {
    let bucket = |index: usize| index * usize::from(BUCKET_COUNT) / hosts.len();
    let range = |(index, host): (usize, &String)| {
        let other = &hosts[(index + 1) % hosts.len()];
        let (start, end) = (bucket(index), bucket(index + 1));
        format!("{{\"item\":{{\"key\":[{start},{end}],\"val\":[\"{host}\",\"{other}\"]}}}}")
    };
    let ranges: Vec<String> = hosts.iter().enumerate().map(range).collect();
    format!("{{\"table\":[{}]}}", ranges.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("10.0.0.{number}:85")).collect()
    }

    #[test]
    fn every_bucket_is_on_two_servers() {
        let one = r#"{"table":[{"item":{"key":[0,1024],"val":["10.0.0.0:85","10.0.0.0:85"]}}]}"#;
        assert_eq!(table_over(&hosts(1)), one);
        let placement = Placement::read(&table_over(&hosts(3))).expect("a table");
        assert_eq!((placement.hosts.len(), placement.masters.len()), (3, 3));
        assert_eq!(placement.masters[2].name(), "10.0.0.2:85,10.0.0.0:85");
        // Bucket 97, and bucket 0.
        assert_eq!((placement.place(b"a"), placement.place(b"")), (0, 0));
        assert_eq!(placement.buckets[1023], 2);
    }

    #[test]
    fn a_server_takes_the_place_of_another() {
        let range = |end: &str| {
            let table = r#"{"table":[{"item":{"key":[0,1024],"val":["1.1.1.1:1","2.2.2.2:2"]},"decrease":{"remove":"2.2.2.2:2","#;
            Placement::read(&format!("{table}{end}")).map(|placement| placement.masters[0].name())
        };
        assert_eq!(range(r#""replace_by":"3.3.3.3:3"}}]}"#).as_deref(), Ok("1.1.1.1:1,3.3.3.3:3"));
        assert!(range(r#""replace_by":"1.1.1.1:1"}}]}"#).is_err());
        assert!(range("\"x\":1}}]}").is_err());
    }

    #[test]
    fn other_tables_are_refused() {
        let range = |key: &str, val: &str| format!(r#"{{"item":{{"key":{key},"val":{val}}}}}"#);
        let good = r#"["1.1.1.1:1","2.2.2.2:2"]"#;
        for invalid in [
            String::new(),
            "{}".to_owned(),
            r#"{"table":[]}"#.to_owned(),
            range("[0,1023]", good),
            range("[1,1024]", good),
            range("[0,1025]", good),
            range("[0,1024]", r#"["1.1.1.1:1"]"#),
            range("[0,1024]", r#"["1.1.1.1:1","1.1.1.1:1"]"#),
            range("[0,1024]", r#"["1.1.1.1:1","host:2"]"#),
            range("[0,1024]", r#"["1.1.1.1:1","2.2.2.2"]"#),
            format!("{},{}", range("[0,512]", good), range("[511,1024]", good)),
        ] {
            let table = if invalid.starts_with(r#"{"item"#) { format!(r#"{{"table":[{invalid}]}}"#) } else { invalid };
            assert!(Placement::read(&table).is_err(), "{table}");
        }
    }
}
