//! `larder verify`: compares all keys of a Redis or Valkey server with those of a running Larder.
//!
//! ```text
//! SCAN the source ─► hash and expiry time on both sides ─► unequal ─► wait for replication, compare again
//! SCAN Larder ─► EXISTS on the source ───────────────────► missing ─┘
//! ```
//! Both servers may be in use. A key that stays unequal is excused only if the source changes it and Larder keeps up.
//!
//! Invariant: it changes nothing on either side.

mod args;
mod contents;

pub use args::VerifyRequest;

use self::contents::Contents;
use crate::doctor::to_json;
use crate::remote::{Connection, Failure};
use config::exit::Exit;
use config::{Loaded, Settings};
use service::executor::migrate::slots::ensure_all_slots;
use std::collections::{BTreeSet, VecDeque};
use std::io::Write;
use std::time::{Duration, Instant};
use wire::value::Value;

/// Keys that are read in one pipeline.
const PAGE_KEYS: &[u8] = b"200";
/// How often an unequal key is compared again.
const RECHECK_COUNT: usize = 3;
/// Longest wait for Larder to reach an offset of the source.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const REPLY_TIME_MAX: Duration = Duration::from_mins(2);
/// Most differences that are listed.
const LISTED_MAX: u64 = 100;
/// Allowed difference between expiry times if the source is older than Redis 7. It has no PEXPIRETIME, and sends
/// relative times to its replicas.
const TTL_TOLERANCE_MS: u64 = 2000;

/// Compares the servers and prints the differences.
pub fn run(request: &VerifyRequest, loaded: &Loaded, out: &mut dyn Write) -> Exit {
    compare(request, &loaded.settings, out).unwrap_or_else(|error| {
        eprintln!("larder: {error}");
        Exit::Failed
    })
}

fn compare(request: &VerifyRequest, settings: &Settings, out: &mut dyn Write) -> Result<Exit, String> {
    let mut source = request.source.connect(settings, REPLY_TIME_MAX).map(Side)?;
    source.ensure_all_slots()?;
    let larder = request.server.connect(settings, Some(REPLY_TIME_MAX));
    let larder = larder.map(Side).map_err(|failure| failure.message(&request.server.address(settings)))?;
    let mut comparison = Comparison::new(source, larder, out);
    let mut databases = comparison.source.databases()?;
    databases.extend(comparison.larder.databases()?);
    for db in request.source.db.map_or(databases, |db| BTreeSet::from([db])) {
        comparison.compare_database(db)?;
    }
    if request.source.db.is_none() {
        comparison.compare_functions()?;
    }
    comparison.source.ensure_all_slots()?;
    comparison.check_link()?;
    comparison.finish()
}

/// One of the two servers. Errors name it.
struct Side(Connection);

impl Side {
    fn pipeline(&mut self, commands: &[&[&[u8]]]) -> Result<VecDeque<Value>, String> {
        self.0.execute_pipeline(commands).map_err(|failure| self.error(&failure))
    }

    fn call(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.0.execute(command).map_err(|failure| self.error(&failure))
    }

    fn error(&self, failure: &Failure) -> String {
        match failure {
            Failure::Io(error) => format!("{}: {error}", self.0.address),
            Failure::Refused(why) => format!("{}: {why}", self.0.address),
        }
    }

    /// The names and values of a section of INFO.
    fn info(&mut self, section: &str) -> Result<Vec<(String, String)>, String> {
        let text = String::from_utf8_lossy(&self.call(&[b"INFO", section.as_bytes()])?.to_bytes()).into_owned();
        Ok(text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, text)| (name.into(), text.into()))
            .collect())
    }

    /// Refuses one shard of a Redis Cluster. A node of Larder serves all keys, whatever slots it reports.
    fn ensure_all_slots(&mut self) -> Result<(), String> {
        let is_cluster = field(&self.info("cluster")?, "cluster_enabled") == Some("1");
        if !is_cluster || field(&self.info("server")?, "larder_version").is_some() {
            return Ok(());
        }
        ensure_all_slots(&String::from_utf8_lossy(&self.call(&[b"CLUSTER", b"NODES"])?.to_bytes()))
            .map_err(|error| error.to_string())
    }

    /// Why Larder's link to its primary has stopped for good, if it has. `info` is its INFO REPLICATION.
    fn link_failure(&mut self, info: &[(String, String)]) -> Result<Option<String>, String> {
        match field(info, "replicaof_state") {
            Some("failed") => Ok(Some(field(info, "replicaof_error").unwrap_or_default().to_owned())),
            // A follower knows the state of the leader's link only from the leader's findings.
            Some("on-leader") => {
                let report = self.pipeline(&[&[b"HEALTH"]])?.front().map_or_default(to_json);
                let mut findings = report["findings"].as_array().into_iter().flatten();
                let failure = findings.find(|finding| finding["code"] == "replication-failed");
                Ok(failure.map(|finding| finding["detail"].as_str().unwrap_or_default().to_owned()))
            }
            _ => Ok(None),
        }
    }

    fn databases(&mut self) -> Result<BTreeSet<u32>, String> {
        let info = self.0.keyspace_info(&[]).map_err(|failure| self.error(&failure))?.to_bytes();
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        Ok(String::from_utf8_lossy(&info).lines().filter_map(number).collect())
    }

    /// The next keys of a scan. Sets `cursor` to `None` at the end.
    fn scan(&mut self, cursor: &mut Option<Vec<u8>>) -> Result<Option<Vec<Vec<u8>>>, String> {
        let Some(at) = cursor.take() else { return Ok(None) };
        let page = self.call(&[b"SCAN", &at, b"COUNT", PAGE_KEYS])?;
        let [next, keys] = page.elements() else { return Err(format!("{}: invalid reply to SCAN", self.0.address)) };
        *cursor = Some(next.to_bytes()).filter(|next| next != b"0");
        Ok(Some(keys.elements().iter().map(Value::to_bytes).collect()))
    }

    /// Reads keys. `expiry` is the command that returns the expiry time.
    fn read(&mut self, keys: &[Vec<u8>], expiry: &[u8]) -> Result<Vec<Contents>, String> {
        contents::read(&mut self.0, keys, expiry).map_err(|failure| self.error(&failure))
    }

    /// The code of all function libraries. Redis 6 has none.
    fn libraries(&mut self) -> Result<BTreeSet<Vec<u8>>, String> {
        match self.0.execute(&[b"FUNCTION", b"DUMP"]) {
            Ok(payload) => rdb::decode_functions(&payload.to_bytes(), rdb::VALUE_BYTES_MAX)
                .map(BTreeSet::from_iter)
                .map_err(|why| format!("{}: cannot decode the function libraries: {why}", self.0.address)),
            Err(Failure::Refused(why)) if why.starts_with("unknown command") => Ok(BTreeSet::new()),
            Err(failure) => Err(self.error(&failure)),
        }
    }
}

fn field<'i>(info: &'i [(String, String)], name: &str) -> Option<&'i str> {
    info.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

/// A key that has been unequal in every read so far.
struct Suspect {
    key: Vec<u8>,
    difference: &'static str,
    /// The last read from Larder.
    found: Option<Contents>,
    source_changes: bool,
    larder_changes: bool,
}

/// A comparison and its counts.
struct Comparison<'o> {
    source: Side,
    larder: Side,
    out: &'o mut dyn Write,
    /// The command that returns a key's expiry time.
    expiry: &'static [u8],
    tolerance_ms: u64,
    /// Whether to wait for replication. It is cleared if Larder does not catch up.
    waits: bool,
    has_failed_link: bool,
    compared_count: u64,
    skipped_count: u64,
    difference_count: u64,
}

impl<'o> Comparison<'o> {
    fn new(mut source: Side, larder: Side, out: &'o mut dyn Write) -> Self {
        let (expiry, tolerance_ms): (&[u8], _) = match source.0.execute(&[b"PEXPIRETIME", b""]) {
            Err(Failure::Refused(why)) if why.starts_with("unknown command") => (b"PTTL", TTL_TOLERANCE_MS),
            _ => (b"PEXPIRETIME", 0),
        };
        let (compared_count, skipped_count, difference_count) = (0, 0, 0);
        Comparison {
            source,
            larder,
            out,
            expiry,
            tolerance_ms,
            waits: true,
            has_failed_link: false,
            compared_count,
            skipped_count,
            difference_count,
        }
    }

    fn print(&mut self, line: &str) -> Result<(), String> {
        writeln!(self.out, "{line}").map_err(|error| format!("cannot write the result: {error}"))
    }

    fn report(&mut self, difference: &str) -> Result<(), String> {
        self.difference_count += 1;
        if self.difference_count <= LISTED_MAX { self.print(difference) } else { Ok(()) }
    }

    fn compare_database(&mut self, db: u32) -> Result<(), String> {
        if base::DB_COUNT <= db as usize {
            return self.report(&format!("database {db}: Larder has only databases 0 to {}", base::DB_COUNT - 1));
        }
        let select: [&[u8]; 2] = [b"SELECT", &db.to_string().into_bytes()];
        self.source.call(&select)?;
        self.larder.call(&select)?;
        let mut cursor = Some(b"0".to_vec());
        while let Some(keys) = self.source.scan(&mut cursor)? {
            self.compared_count += keys.len() as u64;
            let (expected, found) = (self.source.read(&keys, self.expiry)?, self.larder.read(&keys, self.expiry)?);
            let is_unequal = |(_, (expected, found)): &(_, (&Contents, &Contents))| {
                expected.difference(found, self.tolerance_ms).is_some()
            };
            let unequal = keys.into_iter().zip(expected.iter().zip(&found)).filter(is_unequal);
            self.recheck(db, unequal.map(|(key, _)| key).collect())?;
        }
        cursor = Some(b"0".to_vec());
        while let Some(keys) = self.larder.scan(&mut cursor)? {
            let commands: Vec<[&[u8]; 2]> = keys.iter().map(|key| [b"EXISTS", &key[..]]).collect();
            let replies = self.source.pipeline(&commands.iter().map(|command| &command[..]).collect::<Vec<_>>())?;
            let extra = keys.into_iter().zip(replies).filter(|(_, exists)| *exists != Value::Integer(1));
            self.recheck(db, extra.map(|(key, _)| key).collect())?;
        }
        Ok(())
    }

    /// Compares unequal keys again, each time after Larder has caught up, and reports those that stay unequal.
    fn recheck(&mut self, db: u32, keys: Vec<Vec<u8>>) -> Result<(), String> {
        let suspect = |key| Suspect { key, difference: "", found: None, source_changes: false, larder_changes: false };
        let mut suspects: Vec<Suspect> = keys.into_iter().map(suspect).collect();
        let (tolerance_ms, mut has_caught_up) = (self.tolerance_ms, false);
        for _ in 0..RECHECK_COUNT {
            if suspects.is_empty() {
                break;
            }
            let keys: Vec<Vec<u8>> = suspects.iter().map(|suspect| suspect.key.clone()).collect();
            let before = self.source.read(&keys, self.expiry)?;
            has_caught_up = self.catch_up()?;
            let (found, after) = (self.larder.read(&keys, self.expiry)?, self.source.read(&keys, self.expiry)?);
            let reads = suspects.into_iter().zip(found).zip(before.iter().zip(&after));
            let update = |((mut suspect, found), (before, after)): ((Suspect, Contents), (&Contents, &Contents))| {
                before.difference(&found, tolerance_ms)?;
                suspect.difference = after.difference(&found, tolerance_ms)?;
                suspect.source_changes |= !before.is_unchanged(after, tolerance_ms);
                suspect.larder_changes |=
                    suspect.found.as_ref().is_some_and(|old| !old.is_unchanged(&found, tolerance_ms));
                suspect.found = Some(found);
                Some(suspect)
            };
            suspects = reads.filter_map(update).collect();
        }
        for Suspect { key, difference, source_changes, larder_changes, .. } in suspects {
            if source_changes && (larder_changes || has_caught_up) {
                self.skipped_count += 1;
            } else {
                self.report(&format!("database {db}, key '{}': {difference}", key.escape_ascii()))?;
            }
        }
        Ok(())
    }

    /// If Larder follows a primary, waits until it has applied what the source has now. Returns whether it has, over a
    /// link that works.
    fn catch_up(&mut self) -> Result<bool, String> {
        let offset = |info: &[(String, String)], name| field(info, name).and_then(|text| text.parse::<i64>().ok());
        let (wanted, begun) = (offset(&self.source.info("replication")?, "master_repl_offset"), Instant::now());
        while self.waits {
            let info = self.larder.info("replication")?;
            let Some(state) = field(&info, "replicaof_state") else { break };
            let is_up = matches!(state, "connected" | "on-leader") && self.larder.link_failure(&info)?.is_none();
            if wanted <= offset(&info, "replicaof_offset") {
                return Ok(is_up);
            }
            if !is_up || CATCH_UP_TIME_MAX < begun.elapsed() {
                self.waits = false;
                self.print(&format!("Larder has not caught up with the source (replicaof_state: {state})."))?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Reports a failed link, even if the keys are equal: the next write to the source is lost.
    fn check_link(&mut self) -> Result<(), String> {
        self.catch_up()?;
        let info = self.larder.info("replication")?;
        let Some(error) = self.larder.link_failure(&info)? else { return Ok(()) };
        self.has_failed_link = true;
        self.print(&format!("Replication from the primary has stopped: {error}"))
    }

    fn compare_functions(&mut self) -> Result<(), String> {
        let expected = self.source.libraries()?;
        self.catch_up()?;
        let found = self.larder.libraries()?;
        for code in expected.symmetric_difference(&found) {
            let header = code.split(|byte| *byte == b'\n').next().unwrap_or_default().escape_ascii();
            let side = if expected.contains(code) { "on the source" } else { "in Larder" };
            self.report(&format!("function library '{header}': this code exists only {side}"))?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Exit, String> {
        let Comparison { compared_count, skipped_count, difference_count, .. } = self;
        if LISTED_MAX < difference_count {
            self.print(&format!("{} more differences are not listed.", difference_count - LISTED_MAX))?;
        }
        self.print(&format!(
            "Keys compared: {compared_count}. Keys skipped because they were being written: {skipped_count}. \
             Differences: {difference_count}."
        ))?;
        Ok(if difference_count == 0 && !self.has_failed_link { Exit::Success } else { Exit::ReplicasDiffer })
    }
}
