//! Reads hustdb export files, which consist of concatenated JSON objects.
//!
//! ```text
//! EXPORT/db.all@0[0-1024].kv.data     {"key":"base64","val":"base64","ver":3,"ttl":1700000000,"gz":1,"tb":"table","ty":"H"}{…
//! ```
//!
//! Each object becomes a HUSTDB command, which stores the item with its version. Expired items are skipped.
//!
//! Source: hustdb's published source (`kv_array_t::export_db`).

use base::base64;
use base::number::leading_number;
use serde_json::{Deserializer, Value};
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use wire::args::Ranges;

/// Whether a file with this beginning is such an export. An edited line of `larder export` can begin with its key, too.
pub(super) fn is_export(head: &[u8]) -> bool {
    let has = |member: &[u8]| head.windows(member.len()).any(|window| window == member);
    head.starts_with(b"{\"key\":") && !has(b"\"db\":") && !has(b"\"type\":") && !has(b"\"value\":")
}

/// The exported files with values in a directory, sorted.
pub(super) fn files_in(paths: &[PathBuf]) -> Vec<PathBuf> {
    let has_values = |path: &&PathBuf| Path::new(path).to_string_lossy().ends_with(".kv.data");
    paths.iter().filter(has_values).cloned().collect()
}

/// The command for each item. An error says what is wrong with the file.
pub(super) fn commands(file: impl Read) -> impl Iterator<Item = Result<Ranges, String>> {
    let now_seconds = clients::wall_us() / 1_000_000;
    let items = Deserializer::from_reader(BufReader::new(file)).into_iter::<Value>().enumerate();
    items.filter_map(move |(index, item)| {
        let words = match item {
            Ok(item) => command(&item, now_seconds).map_err(|what| format!("has {what} at item {index}")),
            Err(error) => Err(format!("is damaged at item {index}: {error}")),
        };
        let ranges = |words: Vec<Vec<u8>>| {
            let mut ranges = Ranges::new();
            ranges.begin_own();
            for word in &words {
                ranges.add(word);
            }
            ranges
        };
        words.map(|words| (!words.is_empty()).then(|| ranges(words))).transpose()
    })
}

/// The arguments of the command that stores an item; empty if the item has expired.
fn command(item: &Value, now_seconds: i64) -> Result<Vec<Vec<u8>>, &'static str> {
    if !item["type"].is_null() {
        return Err("a line of `larder export` that does not begin with `db`");
    }
    let text = |name: &str| item[name].as_str().unwrap_or_default().as_bytes();
    let (key, tb) = (base64::decode(text("key")).ok_or("a key that is not base64")?, text("tb").to_vec());
    let ttl = match item["ttl"].as_i64() {
        None | Some(0) => 0,
        Some(ends) if ends <= now_seconds => return Ok(Vec::new()),
        Some(ends) => ends - now_seconds,
    };
    let ttl = ttl.to_string().into_bytes();
    let version = item["ver"].as_u64().unwrap_or(1).max(1).to_string().into_bytes();
    let value = || {
        let value = base64::decode(text("val")).ok_or("a value that is not base64")?;
        match item["gz"].as_u64() {
            None | Some(0) => Ok(value),
            _ => {
                miniz_oxide::inflate::decompress_to_vec_zlib(&value).map_err(|_| "a value that cannot be decompressed")
            }
        }
    };
    let word = |word: &str| word.as_bytes().to_vec();
    let mut words = match text("ty") {
        b"" => vec![word("PUT"), key, value()?, ttl, version],
        b"H" => vec![word("HSET"), tb, key, value()?, ttl, version],
        b"S" => vec![word("SADD"), tb, key, ttl, version],
        b"Z" => {
            let score = leading_number(text("val")).to_string().into_bytes();
            vec![word("ZADD"), tb, score, key, word("0"), ttl, version]
        }
        _ => return Err("an unknown type"),
    };
    words.insert(0, word("HUSTDB"));
    words.push(word("EXACT"));
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let printable = |ranges: Ranges| {
            ranges.args(b"").iter().map(|arg| arg.escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
        };
        commands(text.as_bytes()).map(|command| command.map(printable)).collect()
    }

    #[test]
    fn every_type_becomes_its_command() {
        let text = concat!(
            r#"{"key":"aw==","val":"dg==","ver":3}{"key":"Zg==","val":"dg==","ver":4,"tb":"h","ty":"H"}"#,
            r#"{"key":"bQ==","ver":1,"tb":"s","ty":"S"}{"key":"bQ==","val":"0060","ver":2,"tb":"z","ty":"Z"}"#,
            r#"{"key":"aw==","val":"dg==","ver":3,"ttl":1}"#
        );
        let expected = [
            "HUSTDB PUT k v 0 3 EXACT",
            "HUSTDB HSET h f v 0 4 EXACT",
            "HUSTDB SADD s m 0 1 EXACT",
            "HUSTDB ZADD z 60 m 0 0 2 EXACT",
        ];
        assert_eq!(read(text).as_deref(), Ok(&expected.map(str::to_owned)[..]));
    }

    #[test]
    fn damage_is_named() {
        for (text, what) in [
            (r#"{"key":"aw==","val":"dg==""#, "is damaged at item 0"),
            (r#"{"key":"?","val":"dg=="}"#, "has a key that is not base64 at item 0"),
            (r#"{"key":"aw==","val":"dg==","gz":1}"#, "has a value that cannot be decompressed at item 0"),
            (r#"{"key":"aw==","ty":"X"}"#, "has an unknown type at item 0"),
        ] {
            assert!(read(text).expect_err("it is damaged").starts_with(what), "{text}");
        }
    }
}
