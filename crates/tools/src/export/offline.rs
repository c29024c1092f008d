//! Serves a backup or an unused data directory to this process alone, so that it can be exported like a running server.
//!
//! The server runs on a scratch copy (`scratch.rs`), so the source stays as it is. The copy of a cluster member becomes
//! a cluster of its own, which contacts no other node. The copy of a replica does not contact its primary.

use super::scratch::Scratch;
use crate::remote::{Connection, Failure};
use config::{SettingId, Settings, shell_word};
use datadir::backup::verify;
use datadir::data_dir;
use datadir::layout::replica_dirs;
use datadir::offline::{self, Gap};
use env::{Entropy, RealEntropy};
use node::inspect;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

const USER: &str = "larder-offline-export";
/// A part of the error of a replica with an incomplete snapshot. Unlike other LOADING errors, it does not pass.
const REPLICA_LOADING: &str = "has not loaded all keys of its primary";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A transaction never ends in a database of which the directory lacks a shard. That database is not exported.
const TRANSACTION_POLLS_MAX: usize = 500;

/// A server in a child process. Dropping this value stops it.
pub(super) struct ChildServer {
    process: Child,
    port: u16,
    password: String,
    /// The keys in shards of which the directory has no replica.
    pub gaps: Vec<Gap>,
    _scratch: Scratch,
}

impl ChildServer {
    /// Starts the server and waits until it serves the data. The scratch copy is made in `work_dir`.
    pub fn start(settings: &Settings, work_dir: &Path) -> Result<ChildServer, String> {
        let data_dir = settings.data_dir();
        let disk = data_dir::existing(&data_dir).map_err(|error| data_dir::describe_error(&error, &data_dir))?;
        if let Some(held) = inspect::holder(&*disk) {
            return Err(format!("{held}; without --data-dir, `larder export` connects to that server"));
        }
        let dir = shell_word(&data_dir);
        if !inspect::holds_data(&*disk).map_err(|error| error.to_string())? {
            return Err(format!("{dir} holds no data of Larder"));
        }
        if let Some(problem) = verify::mismatches(&data_dir).map_err(|error| error.to_string())?.first() {
            return Err(format!("the backup is damaged: {problem}"));
        }
        let scratch = Scratch::copy(&*disk, work_dir)
            .map_err(|error| format!("cannot make a working copy of {dir} in {}: {error}", work_dir.display()))?;
        for notice in verify::check_unlisted(&data_dir, scratch.path()).map_err(|error| error.to_string())? {
            eprintln!("larder: notice: {notice}");
        }
        let rescued = data_dir::existing(scratch.path())
            .and_then(|copy| node::cluster::files::rescue(&copy, &RealEntropy))
            .map_err(|error| data_dir::describe_error(&error, &data_dir))?;
        if let Some((me, _)) = &rescued {
            let rescue = |(shard, dir): (&u32, &std::path::PathBuf)| offline::rescue(dir, *shard, me.0);
            replica_dirs(scratch.path()).iter().try_for_each(rescue).map_err(|error| error.to_string())?;
        }
        let gaps = offline::gaps(scratch.path())
            .map_err(|error| error.to_string().replace(&*scratch.path().to_string_lossy(), &dir))?;
        let whole = (0..base::DB_COUNT as u8).find(|db| gaps.iter().all(|gap| gap.db.0 != *db));
        let whole =
            whole.ok_or_else(|| format!("{dir} has no database completely; export a backup instead"))?.to_string();
        let mut child_server =
            ChildServer::spawn(settings, scratch, rescued.is_some()).map_err(|error| error.to_string())?;
        child_server.gaps = gaps;
        let probe = |mut connection: Connection| {
            connection.execute(&[b"SELECT", whole.as_bytes()])?;
            connection.execute(&[b"DBSIZE"])
        };
        // A member refuses commands until it has elected itself.
        while let Err(failure) = child_server.connect().and_then(probe) {
            if matches!(failure, Failure::Refused(why) if why.contains(REPLICA_LOADING)) {
                return Err(format!("{dir} is a replica that has not loaded all keys of its primary"));
            }
            if let Ok(Some(status)) = child_server.process.try_wait() {
                return Err(format!("{dir} could not be opened ({status})"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        if rescued.is_some() {
            drop(child_server.await_transactions()); // The export meets the same failure, and reports it.
        }
        Ok(child_server)
    }

    /// Waits until the shards have completed the transactions that were under way. A scan would miss the keys that those create.
    fn await_transactions(&self) -> Result<(), Failure> {
        let mut connection = self.connect()?;
        // Each shard finds its intents when it has elected its leader.
        for db in (0..base::DB_COUNT as u8).filter(|db| self.gaps.iter().all(|gap| gap.db.0 != *db)) {
            connection.execute(&[b"SELECT", db.to_string().as_bytes()])?;
            connection.execute(&[b"DBSIZE"])?;
        }
        for _ in 0..TRANSACTION_POLLS_MAX {
            let info = connection.execute(&[b"INFO", b"clients"])?.to_bytes();
            if String::from_utf8_lossy(&info).contains("locking_transactions:0") {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn spawn(settings: &Settings, scratch: Scratch, is_member: bool) -> io::Result<ChildServer> {
        let [port, cluster_port] = free_ports()?;
        let password = format!("{:016x}{:016x}", RealEntropy.random_u64()?, RealEntropy.random_u64()?);
        let mut command = datadir::program::command();
        command.args(["serve", "--http-port", "0", "--admin-port", "0", "--log-level", "warn"]);
        // Nothing expires while it is read.
        command.args(["--import-mode=yes", "--port", &port.to_string(), "--data-dir"]).arg(scratch.path());
        command.args(["--maxmemory", &settings.text(SettingId::of("maxmemory"))]);
        if is_member {
            command.args(["--cluster-port", &cluster_port.to_string()]);
        }
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"LARDER_")) {
            command.env_remove(name);
        }
        command.env(datadir::replicaof::OFFLINE_VARIABLE, "yes");
        // The users that are stored with the data may lack permissions, or be disabled.
        command.env("LARDER_USERS", format!("{USER} on >{password} ~* &* +@all"));
        command.env("LARDER_REQUIREPASS", &password).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(ChildServer { process: command.spawn()?, port, password, gaps: Vec::new(), _scratch: scratch })
    }

    /// Opens an authenticated connection to the server.
    pub fn connect(&self) -> Result<Connection, Failure> {
        let mut connection = Connection::open("127.0.0.1", self.port, None, None)?;
        connection.execute(&[b"AUTH", USER.as_bytes(), self.password.as_bytes()])?;
        Ok(connection)
    }
}

impl Drop for ChildServer {
    fn drop(&mut self) {
        // It has written only to the scratch copy, which is removed next.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn free_ports() -> io::Result<[u16; 2]> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let (first, second) = (bind()?, bind()?);
    Ok([first.local_addr()?.port(), second.local_addr()?.port()])
}
