//! `larder import`: copies the keys of a Redis or Valkey RDB file or append-only file, or of a JSON or hustdb export,
//! into a data directory. No server may use the directory.
//!
//! ```text
//! source ─► read once without changes: is it complete? ─► open the directory ─► read again, key by key and command
//! by command ─► checkpoint, close ─► summary
//! ```
//! Keys become ordinary journal batches, and commands run through the command table. Memory is limited as in a server:
//! values spill at `maxmemory`. Only one key, command or part of a large collection is in memory at a time.
//!
//! Deliberately not here: the format of RDB files and values (`rdb`), and what commands do (`commands`).
//!
//! Invariants: nothing is changed before the whole source was read without errors. Everything that is not imported is
//! listed. An invalid value replaces no key (`load/trial.rs`).

mod args;
mod commands_file;
mod extras;
mod hustdb_export;
mod json_lines;
mod load;
mod long_line;
mod manifest;
mod parts;
mod progress;
mod slots;
mod summary;
mod torn;
mod walk;

pub use args::{ImportRequest, Target};
use config::Loaded;
use config::exit::Exit;
use datadir::data_dir;
use datadir::exit_status::exit_of;
use datadir::open::open_node;
use load::Loader;
use load::trial::Trial;
use node::{MemoryLimit, MemoryPolicy, Node, OpenError};
use progress::Progress;
use service::memory_limit::memory_limit;
use service::signals;
use std::fmt;
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;
use summary::Summary;
use walk::Check;

/// Why an import stopped.
#[derive(Debug)]
enum Failure {
    /// A file of the source cannot be read, or has the wrong contents.
    Source {
        /// The file.
        path: std::path::PathBuf,
        /// What is wrong. The text follows the file's name.
        what: String,
    },
    /// The request does not suit what was found. The text suggests another one.
    Refused(String),
    /// The data directory cannot be opened.
    Open {
        /// The directory.
        data_dir: std::path::PathBuf,
        /// The reason.
        error: OpenError,
    },
    /// The data directory's device is full.
    NoSpace,
    /// The data directory cannot be written or read back.
    Target(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Source { path, what } => write!(f, "{} {what}", path.display()),
            Failure::Refused(why) | Failure::Target(why) => f.write_str(why),
            Failure::Open { data_dir, error } => f.write_str(&data_dir::describe_error(error, data_dir)),
            Failure::NoSpace => f.write_str("the disk of the data directory is full"),
        }
    }
}

impl Failure {
    fn exit(&self) -> Exit {
        match self {
            Failure::Source { .. } => Exit::Failed,
            Failure::Refused(_) => Exit::Usage,
            Failure::Open { error, .. } => exit_of(error),
            Failure::NoSpace | Failure::Target(_) => Exit::DataDirUnusable,
        }
    }
}

/// Runs the import and writes a summary to `out`.
pub fn import(request: ImportRequest, loaded: Loaded, out: &mut dyn Write) -> Exit {
    datadir::data_dir::create_private_files();
    for warning in &loaded.warnings {
        eprintln!("larder: {warning}");
    }
    match run(&request, loaded) {
        Ok(summary) => match summary.write(out) {
            Ok(()) if summary.missing.is_empty() => Exit::Success,
            Ok(()) => Exit::Incomplete,
            Err(_) => Exit::Failed,
        },
        Err(failure) => {
            eprintln!("larder: {failure}");
            failure.exit()
        }
    }
}

fn run(request: &ImportRequest, loaded: Loaded) -> Result<Summary, Failure> {
    let started = Instant::now();
    let parts = parts::of(&request.source)?;
    let mut check = Check::default();
    walk::walk(&parts, &Progress::new("checking", &parts), &mut check)?;
    let found = check.found();
    if let Some(what) = found.empty_reason(parts.iter().map(|part| part.bytes).sum(), request.target) {
        return Err(Failure::Source { path: request.source.clone(), what: what.to_owned() });
    }
    if found.command_count > 0 && request.target == Target::Merge {
        return Err(Failure::Refused(
            "an append-only file cannot be merged, because its commands depend on the data they ran against; import \
             it into an empty directory or with --replace, or merge an RDB file of the same data (BGSAVE)"
                .to_owned(),
        ));
    }
    let settings = Arc::new(loaded.settings);
    // An import must keep all keys, whatever the server's policy evicts later.
    let limit = MemoryLimit { policy: MemoryPolicy::Spill, refusal_bytes: 0, ..memory_limit(&settings) };
    let refused = |error| Failure::Open { data_dir: settings.data_dir(), error };
    signals::ignore(&[signals::FILE_TOO_LONG]).map_err(|error| Failure::Target(format!("cannot start: {error}")))?;
    let node = Arc::new(open_node(&settings, limit).map_err(refused)?);
    if node.cluster.is_some() {
        return Err(Failure::Refused(format!(
            "{} belongs to a member of a cluster: import into an empty directory, then form the cluster from that \
             directory",
            settings.data_dir().display()
        )));
    }
    if node.keyspace.is_standby() {
        return Err(Failure::Refused(format!("{} is a standby: promote it first", settings.data_dir().display())));
    }
    if datadir::replicaof::follows_primary(&node) {
        let dir = settings.data_dir();
        return Err(Failure::Refused(format!("{} is a replica: run REPLICAOF NO ONE first", dir.display())));
    }
    if request.target == Target::Empty && 0 < summary::key_count(&node) {
        return Err(Failure::Refused(format!(
            "{} already contains keys: use --merge to keep them, or --replace to remove them first",
            settings.data_dir().display()
        )));
    }
    let mut loader = Loader::new(&node, Arc::clone(&settings), &found)?;
    let running = Arc::clone(&node).start();
    if request.target == Target::Replace {
        loader.empty();
    }
    let tried = if request.target == Target::Merge && found.has_divided_keys {
        walk::walk(&parts, &Progress::new("checking large collections", &parts), &mut Trial::new(&mut loader))
    } else {
        Ok(())
    };
    let loaded = tried.and_then(|()| walk::walk(&parts, &Progress::new("importing", &parts), &mut loader));
    let report = loader.finish();
    let key_counts = summary::KeyCounts::of(&node);
    let stopped = running.stop(true).map_err(|error| Failure::Target(format!("the checkpoint failed: {error}")));
    node.record_clean_stop();
    loaded.map_err(|failure| with_leftovers(failure, &node))?;
    stopped?;
    let key_counts = key_counts.map_err(|error| Failure::Target(format!("cannot count the keys: {error}")))?;
    Ok(Summary {
        source: request.source.clone(),
        data_dir: settings.data_dir(),
        found,
        read: report.read,
        missing: report.missing,
        key_counts,
        duration: started.elapsed(),
    })
}

/// Adds to an error what the interrupted import has left behind.
fn with_leftovers(failure: Failure, node: &Node) -> Failure {
    let kept = summary::key_count(node);
    let with_hint =
        |what: String| format!("{what}; the data directory now contains {kept} keys; import again with --replace");
    match failure {
        Failure::Source { path, what } => Failure::Source { path, what: with_hint(what) },
        Failure::Refused(why) => Failure::Refused(with_hint(why)),
        other => Failure::Target(with_hint(other.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{Inputs, SettingId, load};
    use std::fmt::Write as _;
    use std::path::PathBuf;

    /// A data directory, and a file to import.
    struct Bench(tempfile::TempDir);

    impl Bench {
        fn new() -> Self {
            Bench(tempfile::tempdir().unwrap())
        }

        fn put(&self, name: &str, bytes: &[u8]) -> PathBuf {
            let path = self.0.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, bytes).unwrap();
            path
        }

        /// The exit status of an import, and its summary or error.
        fn import(&self, source: PathBuf, target: Target, maxmemory: &str) -> (Exit, String) {
            let data_dir = self.0.path().join("data").display().to_string();
            let flags = [("data-dir", data_dir.as_str()), ("maxmemory", maxmemory), ("partitions", "1")];
            let flags = flags.map(|(name, text)| (SettingId::find_own(name).unwrap(), text.to_owned())).to_vec();
            let loaded = load(Inputs { flags, ..Inputs::default() }).unwrap();
            match run(&ImportRequest { source, target }, loaded) {
                Ok(summary) => {
                    let mut text = Vec::new();
                    summary.write(&mut text).unwrap();
                    let exit = if summary.missing.is_empty() { Exit::Success } else { Exit::Incomplete };
                    (exit, String::from_utf8(text).unwrap())
                }
                Err(failure) => (failure.exit(), failure.to_string()),
            }
        }
    }

    /// Commands in the format of an append-only file.
    fn recorded(lines: &str) -> Vec<u8> {
        let mut out = String::new();
        for line in lines.split("; ") {
            let _ = write!(out, "*{}\r\n", line.split(' ').count());
            for word in line.split(' ') {
                let _ = write!(out, "${}\r\n{word}\r\n", word.len());
            }
        }
        out.into_bytes()
    }

    #[test]
    fn what_is_no_append_only_file_replaces_nothing() {
        let bench = Bench::new();
        let good = recorded("SELECT 0; SET kept 1");
        assert_eq!(bench.import(bench.put("good", &good), Target::Empty, "0").0, Exit::Success);
        let many = recorded(&vec!["SET key value"; 1000].join("; "));
        let middle = many.len() / 2 + many[many.len() / 2..].iter().position(|byte| *byte == b'$').unwrap() + 1;
        let without_cr = |bytes: &[u8]| bytes.iter().copied().filter(|byte| *byte != b'\r').collect::<Vec<_>>();
        let sources: [(&str, Vec<u8>); 11] = [
            ("shopping list", b"* milk\n* bread\n".into()),
            ("numbered list", b"*1. milk\n*2. bread\n".into()),
            ("comments", b"# milk\n# bread\n".into()),
            ("lines of Unix", without_cr(&good)),
            ("many lines of Unix", without_cr(&many)),
            ("damaged length", [&many[..middle], b"9999", &many[middle + 1..]].concat()),
            ("zeros", vec![0; 5000]),
            ("begun", good[..9].into()),
            ("replies", recorded("one two; three four")),
            ("unended transaction", recorded("SET a 1; MULTI; SET b 2; EXDC; SET c 3; SET d 4")),
            ("hole", [&many[..100], &[0; 4096], &many[4196..]].concat()),
        ];
        for (what, bytes) in sources {
            let (exit, output) = bench.import(bench.put("bad", &bytes), Target::Replace, "0");
            assert_eq!(exit, Exit::Failed, "{what}: {output}");
        }
        let (_, output) = bench.import(bench.put("good", &good), Target::Empty, "0");
        assert!(output.contains("already contains keys"), "the key is still there: {output}");
    }

    #[test]
    fn a_crash_costs_what_it_cut_off_and_no_more() {
        let bench = Bench::new();
        let whole = recorded("SELECT 0; SET a 1; SET b 2");
        let begun = recorded("MULTI; SET c 3");
        for (what, end) in [
            ("a command", &begun[..begun.len() - 2]),
            ("a transaction", &begun),
            ("zeros", &[0; 5000]),
            ("a command and zeros", &[&begun[15..begun.len() - 4], &[0; 5000]].concat()),
        ] {
            let source = bench.put("torn", &[&whole[..], end].concat());
            let (exit, output) = bench.import(source, Target::Replace, "0");
            assert_eq!(exit, Exit::Success, "{what}: {output}");
            assert!(output.contains(&format!("transaction at the end: bytes {}", end.len())), "{what}: {output}");
            assert!(output.contains("database 0: keys 2 (strings 2)"), "{what}: {output}");
        }
        let end = recorded("MULTI; TS.ADD d 1 1; SET c 3");
        let (exit, output) = bench.import(bench.put("torn", &[&whole[..], &end].concat()), Target::Replace, "0");
        assert!(exit == Exit::Incomplete && output.contains("keys 2 (strings 2)"), "a module's command: {output}");
    }

    #[test]
    fn what_other_servers_record_is_run_under_its_name_here() {
        let bench = Bench::new();
        let lines = "RPUSH a 1 2; BRPOPLPUSH a b 0; PFADD h x; PFCOUNT h; SET k v IFDEQ 0; XADD s 1-1 f v; XDELEX s IDS 1 1-1; \
                     PUBLISH c m; BLMOVE a c LEFT LEFT 0; SET foo 1; SET bar 2; SET hello 3; \
                     TRIMSLOTS RANGES 2 12182 12182 0 9; SFLUSH 5061 5061 SYNC";
        let (exit, output) = bench.import(bench.put("aof", &recorded(lines)), Target::Empty, "0");
        assert_eq!(exit, Exit::Success, "{output}");
        assert!(output.contains("keys 6 (strings 3, lists 2, streams 1)"), "{output}");
        let lost = recorded("SADD s m; EXPIREMEMBER s m 10; VADD v VALUES 1 1 e");
        let (exit, output) = bench.import(bench.put("aof", &lost), Target::Replace, "0");
        assert!(exit == Exit::Incomplete && output.contains("EXPIREMEMBER") && output.contains("VADD"), "{output}");
    }

    #[test]
    fn all_databases_are_emptied_from_any() {
        let bench = Bench::new();
        let lines = recorded("SELECT 0; SET a 1; SELECT 20; SET b 2; FLUSHALL; SELECT 0; SET c 3");
        let (exit, output) = bench.import(bench.put("aof", &lines), Target::Empty, "0");
        assert!(exit == Exit::Incomplete && output.contains("database 0: keys 1 (strings 1)"), "{output}");
    }

    #[test]
    fn keys_are_merged_beside_every_kind_of_value() {
        let bench = Bench::new();
        let every_kind = "SET a 1; RPUSH b 1; SADD c 1; ZADD d 1 1; HSET e f 1; XADD f 1-1 f 1; ADDJOB g job 0";
        let (_, output) = bench.import(bench.put("aof", &recorded(every_kind)), Target::Empty, "0");
        assert!(output.contains("keys 7") && output.contains("queues 1"), "{output}");
        let (exit, output) = bench.import(bench.put("rdb", b"REDIS0003\xfe\x00\x00\x01h\x011\xff"), Target::Merge, "0");
        assert!(exit == Exit::Success && output.contains("keys 8"), "{output}");
    }

    #[test]
    fn files_that_belong_together_are_not_imported_apart() {
        let bench = Bench::new();
        let base = bench.put("aof/a.aof.1.base.aof", &recorded("SET a 1"));
        let increment = bench.put("aof/a.aof.1.incr.aof", &recorded("SET b 2"));
        for part in [&base, &increment] {
            let (exit, output) = bench.import(part.clone(), Target::Empty, "0");
            assert!(exit == Exit::Failed && output.contains("specify its directory"), "{output}");
        }
        let dir = base.parent().unwrap().to_owned();
        let (exit, output) = bench.import(dir.clone(), Target::Empty, "0");
        assert!(exit == Exit::Failed && output.contains("printf 'file a.aof.1.base.aof seq 1 type b"), "{output}");
        let lines = "\u{feff}file a.aof.1.base.aof seq 1 type b\r\nfile a.aof.1.incr.aof seq 1 type i\r\n";
        bench.put("aof/a.aof.manifest", lines.as_bytes());
        let (exit, output) = bench.import(dir, Target::Empty, "0");
        assert!(exit == Exit::Success && output.contains("database 0: keys 2"), "{output}");
    }

    #[test]
    fn values_leave_memory_for_keys_that_fit_in_it() {
        let bench = Bench::new();
        let lines: Vec<String> = (0..40_000).map(|number| format!("SET key:{number:028} {number:0100}")).collect();
        let source = bench.put("aof", &recorded(&lines.join("; ")));
        let (exit, output) = bench.import(source, Target::Empty, "4mb");
        assert!(exit == Exit::Success && output.contains("keys 40000"), "{output}");
    }

    #[test]
    fn keys_that_exceed_the_memory_are_imported_and_counted() {
        let bench = Bench::new();
        let lines: Vec<String> = (0..40_000).map(|number| format!("SET key:{number:064} v")).collect();
        let source = bench.put("aof", &recorded(&lines.join("; ")));
        let (exit, output) = bench.import(source, Target::Empty, "1mb");
        assert!(exit == Exit::Success && output.contains("keys 40000 (strings 40000)"), "{output}");
    }

    #[test]
    fn queues_that_exceed_the_memory_are_refused() {
        let bench = Bench::new();
        let lines: Vec<String> = (0..10_000).map(|number| format!("ADDJOB queue:{number} body 0")).collect();
        let source = bench.put("aof", &recorded(&lines.join("; ")));
        let (exit, output) = bench.import(source, Target::Empty, "1mb");
        assert!(exit == Exit::Usage && output.contains("--maxmemory 1mb is too small"), "{output}");
    }
}
