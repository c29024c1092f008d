//! Fetches the values of stale keys from the primary, over a second connection (ADR 0082).
//!
//! ```text
//! MULTI  (SELECT db  DUMP key  PEXPIRETIME key)…  INFO replication  EXEC
//! ```
//! The transaction gives the values together with the offset at which the primary had them. The link installs them when it has
//! applied the stream up to that offset.

use super::connection::Connection;
use super::link::{PrimaryConnection, Stop};
use super::rewrite::{Rewritten, command};
use super::stale::Name;
use base::number::parse_i64;
use base::slot::slot_of;
use budget::{Charge, Part};
use config::redact::without_arguments;
use env::{Clock, RealClock};
use std::io::{self, BufRead, BufReader, Read};
use std::time::{Duration, Instant};
use wire::args::Args;

/// The keys of one fetch. The number starts at 1, and doubles while the values are small, because DUMP blocks the primary.
const KEY_COUNT_MAX: usize = 1024;
const SMALL_BYTES_MAX: usize = 4 << 20;
/// Once the values of a fetch exceed this, further ones are dropped, and stay stale.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// A larger Bloom filter is installed in chunks, because it may not fit one record.
const WHOLE_FILTER_BYTES_MAX: usize = 16 << 20;
/// The installation of a value takes up to this many times the size of its dump.
const INSTALLATION_FACTOR: usize = 7;
const CHUNK_BYTES: usize = 1 << 20;
const LINE_BYTES_MAX: u64 = 4 << 10;
/// The type byte of a module's value.
const MODULE_TYPE: u8 = 7;

/// Why a fetch has failed.
pub(super) enum FetchError {
    /// The primary refuses a command for good, with this error.
    Forbidden(String),
    /// The next attempt may succeed.
    Transient(String),
}

impl From<io::Error> for FetchError {
    fn from(error: io::Error) -> FetchError {
        FetchError::Transient(error.to_string())
    }
}

/// A key, the reply to DUMP, and the expiry time or 0. The reply is empty if it is too large to install.
pub(super) type FetchedKey = (Name, Option<Vec<u8>>, i64);

/// Keys as the primary had them at one offset.
pub(super) struct Fetched {
    pub offset: u64,
    /// The first of the requested keys.
    pub values: Vec<FetchedKey>,
    /// How long the fetch took.
    pub time: Duration,
    /// The memory for their installation.
    pub memory: Charge,
}

/// The second connection.
pub(super) struct Fetcher<'f> {
    reader: BufReader<Connection<'f>>,
    key_count: usize,
}

fn malformed() -> FetchError {
    FetchError::Transient("the primary's reply is malformed".to_owned())
}

impl<'f> Fetcher<'f> {
    pub(super) fn open(link: &'f PrimaryConnection<'f>) -> Result<Fetcher<'f>, Stop> {
        let upstream = link.upstream()?;
        let mut connection = Connection::open_plain(link, &upstream.host, upstream.port)?;
        // The primary may itself be a replica, which otherwise redirects reads.
        if connection.primary.is_cluster {
            connection.query(&[b"READONLY"])?;
        }
        Ok(Fetcher { reader: BufReader::new(connection), key_count: 1 })
    }

    /// Fetches the first few of `names`. The primary must still have the replication ID `id`. After an error, drop the fetcher.
    pub(super) fn fetch<'n>(&mut self, names: impl Iterator<Item = &'n Name>, id: &str) -> Result<Fetched, FetchError> {
        let (begun, mut names) = (Instant::now(), names.take(self.key_count).collect::<Vec<_>>());
        let primary = self.reader.get_ref().primary;
        if primary.is_cluster {
            let has_first_slot = |name: &&&Name| slot_of(name.key()) == slot_of(names[0].key());
            names.truncate(names.iter().take_while(has_first_slot).count());
        }
        let expiry: &[u8] = if primary.has_expiry_times { b"PEXPIRETIME" } else { b"PTTL" };
        let mut commands = vec![command(&[b"MULTI"])];
        for name in &names {
            let db = name.db().0.to_string();
            commands.extend(
                [[b"SELECT", db.as_bytes()], [b"DUMP", name.key()], [expiry, name.key()]].map(|one| command(&one)),
            );
        }
        commands.extend([command(&[b"INFO", b"replication"]), command(&[b"EXEC"])]);
        self.reader.get_mut().send_all(&commands)?;
        // Each command has a line. That of EXEC has the number of replies that follow.
        commands[1..].iter().try_for_each(|_| self.line().map(drop))?;
        if parse_i64(&self.line()?) != Some(commands.len() as i64 - 2) {
            return Err(malformed());
        }
        let (mut values, mut bytes, mut memory) = (Vec::new(), 0, Charge::new(Part::Pages, 0));
        let mut is_full = false;
        for name in names {
            self.line()?;
            let fits = |own_bytes| bytes <= KEPT_BYTES_MAX && claim(&mut memory, bytes, own_bytes);
            let payload = if is_full { self.bulk(|_| false)? } else { self.bulk(fits)? };
            let time = parse_i64(&self.line()?).ok_or_else(malformed)?;
            // A later value is fetched again, because it may fit alone.
            is_full |= !values.is_empty() && payload.as_ref().is_some_and(Vec::is_empty);
            let base_ms = if primary.has_expiry_times { 0 } else { RealClock::new().wall_ms().0 };
            bytes += payload.as_ref().map_or(0, Vec::len);
            values.extend((!is_full).then(|| (name.clone(), payload, if time < 0 { 0 } else { base_ms + time })));
        }
        self.key_count =
            if bytes <= SMALL_BYTES_MAX { KEY_COUNT_MAX.min(2 * self.key_count) } else { values.len().div_ceil(2) };
        let info = self.bulk(|_| true)?.unwrap_or_default();
        let info = String::from_utf8_lossy(&info);
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        if field("master_replid") != Some(id) {
            return Err(FetchError::Transient("the primary has another replication ID".to_owned()));
        }
        let offset = field("master_repl_offset").and_then(|digits| digits.parse().ok()).ok_or_else(malformed)?;
        Ok(Fetched { offset, values, time: begun.elapsed(), memory })
    }

    /// Asks for the keys of a command. After an error, drop the fetcher.
    pub(super) fn keys_of(&mut self, args: &Args<'_>) -> Result<Vec<Vec<u8>>, FetchError> {
        let words: Vec<&[u8]> = [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(args.iter()).collect();
        self.reader.get_mut().send_all(&[command(&words)])?;
        // The primary would give the same `ERR` for these arguments again, unlike `LOADING` or `BUSY`.
        let line = self.line_unless(&[b"NOPERM ", b"ERR "])?;
        let count = parse_i64(&line).filter(|count| (1..args.count() as i64).contains(count));
        let count = count.ok_or_else(|| FetchError::Forbidden("the primary names none".to_owned()))?;
        (0..count).map(|_| self.bulk(|_| true)?.ok_or_else(malformed)).collect()
    }

    /// The next line without its first byte, unless it is an error.
    fn line(&mut self) -> Result<Vec<u8>, FetchError> {
        self.line_unless(&[b"NOPERM ", b"ERR unknown command"])
    }

    /// As [`Fetcher::line`]. An error reply of the primary is final if it begins with one of `final_errors`.
    fn line_unless(&mut self, final_errors: &[&[u8]]) -> Result<Vec<u8>, FetchError> {
        let mut line = Vec::new();
        self.reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        match line.strip_suffix(b"\r\n").ok_or_else(malformed)? {
            [b'-', error @ ..] => {
                let is_forbidden = final_errors.iter().any(|start| error.starts_with(start));
                let error = without_arguments(&String::from_utf8_lossy(error)).to_string();
                Err(if is_forbidden { FetchError::Forbidden(error) } else { FetchError::Transient(error) })
            }
            line => Ok(line.get(1..).unwrap_or_default().to_vec()),
        }
    }

    /// The next string, or `None` for null. It is empty unless `fits` accepts its size.
    fn bulk(&mut self, fits: impl FnOnce(usize) -> bool) -> Result<Option<Vec<u8>>, FetchError> {
        let Ok(bytes) = u64::try_from(parse_i64(&self.line()?).ok_or_else(malformed)?) else { return Ok(None) };
        let (mut string, mut rest) = (Vec::new(), self.reader.by_ref().take(bytes));
        if bytes <= rdb::VALUE_BYTES_MAX as u64 && fits(bytes as usize) {
            rest.read_to_end(&mut string)?;
        }
        io::copy(&mut rest, &mut io::sink())?;
        self.line().map(|_| Some(string))
    }
}

/// Counts the memory for installing a dump of `bytes` after earlier ones, and spills values for it. Returns whether it fits.
fn claim(memory: &mut Charge, earlier_bytes: usize, bytes: usize) -> bool {
    let is_small = earlier_bytes + bytes <= SMALL_BYTES_MAX;
    let needed_bytes = INSTALLATION_FACTOR * bytes;
    let fits = is_small || needed_bytes <= Part::Pages.free_bytes() || Part::Pages.make_room(needed_bytes);
    if fits {
        memory.set(memory.bytes() + needed_bytes);
    }
    fits
}

fn lacks_type(name: &Name) -> Stop {
    Stop::Failed(format!(
        "the key {name} cannot be stored: Larder lacks its type, or it is too large. Delete it on the primary, and repeat \
         REPLICAOF"
    ))
}

/// The error for the first value in these [installations](installation) that cannot be decoded, such as an array of Redis 8.8.
pub(super) fn find_undecodable(transactions: &[Rewritten]) -> Option<Stop> {
    transactions.iter().find_map(|(db, commands)| {
        let mut restores = commands.iter().filter(|words| words[0] == b"RESTORE");
        let words = restores.find(|words| rdb::decode_dump(&words[3]).is_err())?;
        Some(lacks_type(&Name::new(*db, &words[1])))
    })
}

/// The transactions that give a key its fetched value.
pub(super) fn installation(name: &Name, payload: Option<Vec<u8>>, expires: i64) -> Result<Vec<Rewritten>, Stop> {
    let (db, key, time) = (name.db(), name.key(), expires.to_string());
    let Some(payload) = payload else { return Ok(vec![(db, vec![command(&[b"DEL", key])])]) };
    if payload.is_empty() {
        return Err(Stop::Failed(format!(
            "the key {name} cannot be stored: it exceeds 1 GiB, or the memory that a fetch can get. A full sync can load larger \
             values: run REPLICAOF with REPLACE"
        )));
    }
    match (payload.first() == Some(&MODULE_TYPE)).then(|| rdb::decode_dump(&payload)) {
        Some(Err(_)) => Err(lacks_type(name)),
        Some(Ok(rdb::Object::Bloom(filter))) if WHOLE_FILTER_BYTES_MAX < filter.bits.len() => {
            let load = |end: usize, chunk| command(&[b"BF.LOADCHUNK", key, (end + 1).to_string().as_bytes(), chunk]);
            let chunks =
                filter.bits.chunks(CHUNK_BYTES).enumerate().filter(|(_, chunk)| chunk.iter().any(|byte| *byte != 0));
            let header = filter.shape.encode();
            let first = (db, vec![command(&[b"DEL", key]), load(0, &header)]);
            let loads = chunks.map(|(index, chunk)| load(index * CHUNK_BYTES + chunk.len(), chunk));
            let expire = (expires != 0).then(|| command(&[b"PEXPIREAT", key, time.as_bytes()]));
            Ok([first].into_iter().chain(loads.chain(expire).map(|one| (db, vec![one]))).collect())
        }
        _ => Ok(vec![(db, vec![command(&[b"RESTORE", key, time.as_bytes(), &payload, b"REPLACE", b"ABSTTL"])])]),
    }
}
