//! A server under test: starts it on its core with a fresh or an existing data directory, and stops or kills it.
//!
//! All differences between the servers are here. Any program that accepts larder's flags can take its place
//! (`--larder-command`), which is how this program itself is tested.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use rustix::process::{Pid, Signal, kill_process};

use crate::client::{self, Client};
use crate::error::Error;
use crate::peer;
use crate::resp::Reply;
use crate::setup::Setup;

/// How long a server may take until it answers.
const READY_WAIT_MAX: Duration = Duration::from_mins(10);
/// Pause between two looks at a server that is not ready.
const READY_WAIT_STEP: Duration = Duration::from_millis(2);
/// The ID of the root key of an S3 server.
pub const S3_KEY_ID: &str = "bench";
/// Its secret.
pub const S3_SECRET: &str = "bench-secret";

/// The servers that are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contestant {
    /// `valkey-server` or `redis-server`.
    Peer,
    /// `larder serve`.
    Larder,
    /// Another build of Larder.
    Baseline,
    /// The echo floor, which parses and answers but stores nothing.
    Floor,
    /// `nginx`, one worker, which answers everything with 200 and no body.
    Nginx,
    /// `etcd`, one member of a cluster.
    Etcd,
    /// `minio server`, with one drive.
    Minio,
    /// `kvrocks`.
    Kvrocks,
}

impl Contestant {
    /// Its name in tables and plots.
    pub fn name(self) -> &'static str {
        match self {
            Self::Peer => peer::name(),
            Self::Larder => "larder",
            Self::Baseline => "baseline",
            Self::Floor => "echo floor",
            Self::Nginx => "nginx",
            Self::Etcd => "etcd",
            Self::Minio => "minio",
            Self::Kvrocks => "kvrocks",
        }
    }

    /// Whether it stores data.
    pub fn stores(self) -> bool {
        matches!(self, Self::Peer | Self::Larder | Self::Baseline | Self::Etcd | Self::Minio | Self::Kvrocks)
    }
}

/// When a write is on disk before its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Sync {
    /// Valkey writes nothing to disk. Larder always has a journal, and runs as with `os`.
    None,
    /// In the page cache. It survives the end of the process, but not a loss of power.
    Os,
    /// A loss of power may cost the last second.
    Everysec,
    /// Nothing may be lost.
    Always,
}

impl Sync {
    /// Its name in tables and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Os => "os",
            Self::Everysec => "everysec",
            Self::Always => "always",
        }
    }

    fn larder_flag(self) -> &'static str {
        match self {
            Self::None | Self::Os => "os",
            Self::Everysec => "everysec",
            Self::Always => "always",
        }
    }

    fn appendfsync(self) -> &'static str {
        match self {
            Self::None | Self::Os => "no",
            Self::Everysec => "everysec",
            Self::Always => "always",
        }
    }
}

/// Whether Valkey may rewrite its append-only file on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AofRewrite {
    /// As Valkey is configured by default.
    Default,
    /// Never, so that no fork happens during a measurement. This favours Valkey.
    Off,
}

/// How a server is started.
#[derive(Clone, Debug)]
pub struct Launch {
    /// Which one.
    pub contestant: Contestant,
    /// When its writes reach the disk.
    pub sync: Sync,
    /// Larder's `--maxmemory`; `None` means its default. Valkey never gets a limit, because it would lose data.
    pub memory_max: Option<String>,
    /// For Valkey.
    pub aof_rewrite: AofRewrite,
    /// Bytes of each GET reply of the floor.
    pub floor_value_bytes: usize,
    /// larder's `--http-port`; 0 serves none.
    pub http_port: u16,
    /// Further flags: those of a member of a cluster.
    pub flags: Vec<String>,
    /// A program to start instead of the contestant's usual one.
    pub program: Option<String>,
    /// The directory of the cgroup that the server starts in.
    pub cgroup: Option<PathBuf>,
}

impl Launch {
    /// A launch with default settings.
    pub fn new(contestant: Contestant, sync: Sync) -> Self {
        let aof_rewrite = AofRewrite::Default;
        let flags = Vec::new();
        Self {
            contestant,
            sync,
            memory_max: None,
            aof_rewrite,
            floor_value_bytes: 0,
            http_port: 0,
            flags,
            program: None,
            cgroup: None,
        }
    }

    fn command(&self, setup: &Setup, dir: &Path, port: u16) -> Result<Command, Error> {
        let (data_dir, port_text) = (dir.display().to_string(), port.to_string());
        let (program, args) = match self.contestant {
            Contestant::Peer => (setup.valkey_command.clone(), self.peer_args(data_dir, port_text)),
            Contestant::Larder | Contestant::Baseline => {
                (setup.larder_command.clone(), self.larder_args(data_dir, port_text))
            }
            Contestant::Floor => {
                let bench = std::env::current_exe().map_err(Error::io("find this program"))?;
                let value_bytes = self.floor_value_bytes.to_string();
                let args = ["floor", "--port", &port_text, "--value-bytes", &value_bytes].map(String::from).to_vec();
                (bench.display().to_string(), args)
            }
            Contestant::Nginx => (setup.nginx_command.clone(), nginx_args(dir, port)?),
            Contestant::Etcd => (setup.etcd_command.clone(), etcd_args(data_dir, port)),
            Contestant::Kvrocks => {
                let sync = if self.sync == Sync::Always { "yes" } else { "no" };
                let args = [
                    "--dir",
                    &data_dir,
                    "--bind",
                    "127.0.0.1",
                    "--port",
                    &port_text,
                    "--rocksdb.write_options.sync",
                    sync,
                ];
                (setup.kvrocks_command.clone(), args.map(String::from).to_vec())
            }
            Contestant::Minio => {
                let args = vec!["server".into(), data_dir, "--address".into(), format!("127.0.0.1:{port}")];
                (setup.minio_command.clone(), args)
            }
        };
        let program = self.program.as_ref().unwrap_or(&program);
        let mut command = Command::new(if self.cgroup.is_some() { "sh" } else { program });
        if let Some(cgroup) = &self.cgroup {
            // The process joins before `exec`, because Larder reads its memory limit at startup.
            command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(cgroup).arg(program);
        }
        command.args(args).args(&self.flags);
        if self.contestant == Contestant::Minio {
            command.envs([("MINIO_ROOT_USER", S3_KEY_ID), ("MINIO_ROOT_PASSWORD", S3_SECRET)]);
            command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
        }
        Ok(command)
    }

    fn larder_args(&self, dir: String, port: String) -> Vec<String> {
        let mut args = vec!["serve".into(), "--data-dir".into(), dir, "--bind".into(), "127.0.0.1".into()];
        args.extend(["--port".into(), port, "--admin-port".into(), "0".into()]);
        args.extend(["--http-port".into(), self.http_port.to_string()]);
        args.extend(["--sync".into(), self.sync.larder_flag().into()]);
        args.extend(self.memory_max.iter().flat_map(|max| ["--maxmemory".into(), max.clone()]));
        args
    }

    fn peer_args(&self, dir: String, port: String) -> Vec<String> {
        let mut args = vec!["--dir".into(), dir, "--bind".into(), "127.0.0.1".into(), "--port".into(), port];
        args.extend(["--save".into(), String::new()]);
        let append_only = if self.sync == Sync::None { "no" } else { "yes" };
        args.extend(["--appendonly".into(), append_only.into()]);
        args.extend(["--appendfsync".into(), self.sync.appendfsync().into()]);
        if self.aof_rewrite == AofRewrite::Off {
            args.extend(["--auto-aof-rewrite-percentage".into(), "0".into()]);
        }
        args
    }
}

/// Paths at which nginx answers with a body, and its length.
pub const CONSTANTS: [(&str, usize); 2] = [("/64/", 64), ("/1024/", 1024)];

/// Writes the configuration of nginx: it answers every request with 200 and a constant. Only the paths in [`CONSTANTS`]
/// have a body, and `/files/` stores files. There is no log, no limit of requests for each connection, and a single process.
fn nginx_args(dir: &Path, port: u16) -> Result<Vec<String>, Error> {
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|what| format!("{what}_temp_path {what};\n"));
    let constants = [64, 1024].map(|bytes| format!("location /{bytes}/ {{ return 200 \"{}\"; }}\n", "x".repeat(bytes)));
    let dir = fs::canonicalize(dir).map_err(Error::io("find nginx's directory"))?;
    let text = format!(
        "daemon off;\nmaster_process off;\nworker_processes 1;\npid nginx.pid;\nerror_log stderr crit;\n\
         events {{ worker_connections 1024; }}\n\
         http {{\naccess_log off;\nkeepalive_requests 1000000000;\nkeepalive_timeout 1h;\n{}\
         server {{\nlisten 127.0.0.1:{port};\nlocation / {{ return 200; }}\n\
         location /files/ {{ root {}; dav_methods PUT; client_max_body_size 0; sendfile on; }}\n{}}}\n}}\n",
        temporary.concat(),
        dir.display(),
        constants.concat()
    );
    fs::write(dir.join("nginx.conf"), text).map_err(Error::io("write nginx's configuration"))?;
    let prefix = dir.display().to_string();
    Ok(["-p", &prefix, "-c", "nginx.conf", "-e", "stderr"].map(String::from).to_vec())
}

/// A quota for more data than a measurement writes: beyond its default of 2 GiB, etcd refuses every write.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;

fn etcd_args(data_dir: String, port: u16) -> Vec<String> {
    let url = format!("http://127.0.0.1:{port}");
    let mut args = vec!["--data-dir".into(), data_dir, "--listen-client-urls".into(), url.clone()];
    args.extend(["--advertise-client-urls".into(), url]);
    args.extend(["--quota-backend-bytes".into(), ETCD_QUOTA_BYTES.to_string()]);
    args.extend(["--log-level".into(), "error".into(), "--logger".into(), "zap".into()]);
    args
}

/// A data directory and a port, which remain when a server is restarted. The directory is removed when this is dropped.
pub struct Place {
    dir: tempfile::TempDir,
    /// The port servers of this place listen on.
    pub port: u16,
}

/// A port of the loopback address that was free a moment ago, and that no earlier call has returned.
pub fn free_port() -> Result<u16, Error> {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    // The kernel can choose a port again until its server has started.
    for _ in 0..u16::MAX {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(Error::io("find a free port"))?;
        let port = listener.local_addr().map_err(Error::io("find a free port"))?.port();
        if GIVEN.lock().unwrap_or_else(PoisonError::into_inner).insert(port) {
            return Ok(port);
        }
    }
    Err(Error::io("find a free port")(std::io::ErrorKind::AddrInUse.into()))
}

impl Place {
    /// A new empty directory under the setup's work directory, and a port that was free a moment ago.
    pub fn new(setup: &Setup) -> Result<Self, Error> {
        fs::create_dir_all(&setup.work_dir).map_err(Error::io("create the work directory"))?;
        let dir = tempfile::tempdir_in(&setup.work_dir).map_err(Error::io("create a data directory"))?;
        fs::create_dir(dir.path().join("data")).map_err(Error::io("create a data directory"))?;
        Ok(Self { dir, port: free_port()? })
    }

    /// Where the server keeps its files.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Where its server's output goes.
    pub fn log(&self) -> PathBuf {
        self.dir.path().join("server.log")
    }
}

/// A running server process. Dropping it kills it.
pub struct Server {
    child: Child,
    contestant: Contestant,
    port: u16,
    log: PathBuf,
}

impl Server {
    /// Starts a process pinned to the server core and returns at once; see [`Server::wait_ready`].
    pub fn spawn(setup: &Setup, place: &Place, launch: &Launch) -> Result<Self, Error> {
        let log = place.log();
        let out = File::create(&log).map_err(Error::io("create a log file"))?;
        let err = out.try_clone().map_err(Error::io("create a log file"))?;
        let mut command = launch.command(setup, &place.data_dir(), place.port)?;
        command.stdin(Stdio::null()).stdout(out).stderr(err);
        setup.pin_to_server_core()?;
        let spawned = command.spawn();
        setup.pin_to_load_core()?;
        let child = spawned.map_err(|source| {
            eprintln!("cannot start {}", command.get_program().display());
            Error::Io { op: "start a server", source }
        })?;
        Ok(Self { child, contestant: launch.contestant, port: place.port, log })
    }

    /// Starts a process and waits until it answers with `keys` keys.
    pub fn start(setup: &Setup, place: &Place, launch: &Launch, keys: u64) -> Result<Self, Error> {
        let mut server = Self::spawn(setup, place, launch)?;
        server.wait_ready(keys)?;
        Ok(server)
    }

    /// Waits until PING is answered with PONG and DBSIZE is `keys`. The floor has no DBSIZE, nginx only has to accept a
    /// connection, and etcd and MinIO must pass their health checks.
    pub fn wait_ready(&mut self, keys: u64) -> Result<(), Error> {
        let start = Instant::now();
        while start.elapsed() < READY_WAIT_MAX {
            if self.child.try_wait().map_err(Error::io("watch a server"))?.is_some() {
                return Err(Error::ServerDied { server: self.contestant.name(), log: self.keep_log() });
            }
            if self.is_ready(keys) {
                return Ok(());
            }
            thread::sleep(READY_WAIT_STEP);
        }
        Err(Error::ServerNotReady { server: self.contestant.name(), log: self.keep_log() })
    }

    fn is_ready(&self, keys: u64) -> bool {
        if self.contestant == Contestant::Nginx {
            return TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).is_ok();
        }
        if self.contestant == Contestant::Etcd {
            return client::http_get(self.port, "/health").is_ok_and(|text| text.contains("\"health\":\"true\""));
        }
        if self.contestant == Contestant::Minio {
            return client::http_get(self.port, "/minio/health/cluster")
                .is_ok_and(|text| text.starts_with("HTTP/1.1 200"));
        }
        let Ok(mut client) = Client::connect(self.port) else { return false };
        let ponged = client.call("PING").is_ok_and(|reply| reply == Reply::Simple("PONG".into()));
        ponged && (!self.contestant.stores() || client.call_integer("DBSIZE").is_ok_and(|size| size == keys as i64))
    }

    /// Returns the server's death if that has caused `error`, and otherwise `error`.
    pub fn explain(&mut self, error: Error) -> Error {
        // A process closes its sockets before it has an exit status.
        crate::setup::settle();
        let Ok(Some(status)) = self.child.try_wait() else { return error };
        eprintln!("{} ended with {status}", self.contestant.name());
        Error::ServerDied { server: self.contestant.name(), log: self.keep_log() }
    }

    /// Moves the log out of the directory, which will be removed.
    fn keep_log(&self) -> PathBuf {
        let kept = std::env::temp_dir().join(format!("larder-bench-{}.log", self.contestant.name().replace(' ', "-")));
        match fs::copy(&self.log, &kept) {
            Ok(_) => kept,
            Err(_) => self.log.clone(),
        }
    }

    /// Which server this is.
    pub fn contestant(&self) -> Contestant {
        self.contestant
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// A control connection.
    pub fn client(&self) -> Result<Client, Error> {
        Client::connect(self.port)
    }

    /// Stops it with SIGTERM and waits until it has ended.
    pub fn stop(mut self) -> Result<(), Error> {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::TERM).map_err(|error| Error::Io { op: "stop a server", source: error.into() })?;
        self.child.wait().map(drop).map_err(Error::io("wait for a server to stop"))
    }

    /// Kills it and waits until it has ended.
    pub fn kill(mut self) -> Result<(), Error> {
        self.child.kill().map_err(Error::io("kill a server"))?;
        self.child.wait().map(drop).map_err(Error::io("wait for a killed server"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both only fail if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_given_twice() {
        let ports: BTreeSet<u16> = (0..1000).map(|_| free_port().unwrap()).collect();
        assert_eq!(ports.len(), 1000);
    }
}
