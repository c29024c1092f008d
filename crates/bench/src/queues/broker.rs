//! The servers whose queues are compared: how each is started, and the connections to it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::amqp::{self, Consumes, Publishes, QueueType};
use super::beanstalkd::{Puts, Reserves};
use super::larder::{Adds, Takes};
use super::nats::{self, Pulls};
use super::wire::Wire;
use super::{Consumer, PATIENCE, Producer};
use crate::error::Error;
use crate::peer;
use crate::procfs;
use crate::server::{Place, free_port};
use crate::setup::Setup;

/// How long a server may take until it answers.
const READY_MAX: Duration = Duration::from_mins(10);

/// What is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Broker {
    /// ADDJOB, GETJOB, ACKJOB at `--sync always`.
    Larder,
    /// The same server as RabbitMQ's clients reach it.
    LarderAmqp,
    /// A durable classic queue, persistent messages, publisher confirms.
    RabbitmqClassic,
    /// The same with a quorum queue.
    RabbitmqQuorum,
    /// Its binlog, synced at each write (`-f 0`).
    Beanstalkd,
    /// npm's `bullmq` on Valkey with `appendfsync always`.
    Bullmq,
    /// As `Larder`, at `--sync everysec`.
    LarderEverysec,
    /// A stream in files. NATS 2.9 cannot sync each write, and does so every two minutes.
    Nats,
}

impl Broker {
    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Broker::Larder => "larder",
            Broker::LarderAmqp => "larder, AMQP",
            Broker::RabbitmqClassic => "RabbitMQ, classic",
            Broker::RabbitmqQuorum => "RabbitMQ, quorum",
            Broker::Beanstalkd => "beanstalkd",
            Broker::Bullmq if peer::name() == "redis" => "BullMQ on Redis",
            Broker::Bullmq => "BullMQ on Valkey",
            Broker::LarderEverysec => "larder, everysec",
            Broker::Nats => "NATS JetStream",
        }
    }

    /// Larder with the same promise about jobs that it has confirmed, and with the same clients where it can have them.
    pub fn equal(self) -> Broker {
        match self {
            Broker::Nats | Broker::LarderEverysec => Broker::LarderEverysec,
            Broker::RabbitmqClassic | Broker::RabbitmqQuorum | Broker::LarderAmqp => Broker::LarderAmqp,
            Broker::Larder | Broker::Beanstalkd | Broker::Bullmq => Broker::Larder,
        }
    }

    fn queue_type(self) -> QueueType {
        if self == Broker::RabbitmqQuorum { QueueType::Quorum } else { QueueType::Classic }
    }

    /// `names_port` is a second free port.
    fn command(self, setup: &Setup, dir: &Path, port: u16, names_port: u16) -> Result<Command, Error> {
        let (data, port_text) = (dir.display().to_string(), port.to_string());
        match self {
            Broker::Larder | Broker::LarderAmqp | Broker::LarderEverysec => {
                let mut command = Command::new(&setup.larder_command);
                command.args(["serve", "--data-dir", &data, "--bind", "127.0.0.1"]);
                if self == Broker::LarderAmqp {
                    command.args(["--amqp-port", &port_text, "--port", &names_port.to_string()]);
                } else {
                    command.args(["--port", &port_text]);
                }
                let sync = if self == Broker::LarderEverysec { "everysec" } else { "always" };
                command.args(["--admin-port", "0", "--http-port", "0", "--sync", sync]);
                Ok(command)
            }
            Broker::Beanstalkd => {
                let mut command = Command::new(&setup.beanstalkd_command);
                command.args(["-l", "127.0.0.1", "-p", &port_text, "-b", &data, "-f", "0"]);
                Ok(command)
            }
            Broker::Bullmq => {
                let mut command = Command::new(&setup.valkey_command);
                command.args(["--dir", &data, "--bind", "127.0.0.1", "--port", &port_text, "--save", ""]);
                command.args(["--appendonly", "yes", "--appendfsync", "always"]);
                Ok(command)
            }
            Broker::Nats => {
                let mut command = Command::new(&setup.nats_command);
                command.args(["-a", "127.0.0.1", "-p", &port_text, "-js", "-sd", &data]);
                Ok(command)
            }
            Broker::RabbitmqClassic | Broker::RabbitmqQuorum => rabbitmq(setup, dir, port, names_port),
        }
    }

    fn connect(self, port: u16) -> Result<Wire, Error> {
        let wire = Wire::open(port, PATIENCE)?;
        match self {
            Broker::RabbitmqClassic | Broker::RabbitmqQuorum | Broker::LarderAmqp => {
                amqp::open(wire, self.queue_type())
            }
            Broker::Nats => nats::open(wire),
            Broker::Larder | Broker::LarderEverysec | Broker::Beanstalkd | Broker::Bullmq => Ok(wire),
        }
    }

    /// A connection that adds jobs.
    pub fn producer(self, port: u16) -> Result<Box<dyn Producer>, Error> {
        let wire = self.connect(port)?;
        Ok(match self {
            // BullMQ's load is a program of its own.
            Broker::Larder | Broker::LarderEverysec | Broker::Bullmq => Box::new(Adds(wire)),
            Broker::Nats => Box::new(nats::Publishes::new(wire)),
            Broker::Beanstalkd => Box::new(Puts(wire)),
            Broker::RabbitmqClassic | Broker::RabbitmqQuorum | Broker::LarderAmqp => {
                Box::new(Publishes::new(wire, self.queue_type())?)
            }
        })
    }

    /// A connection that takes jobs and acknowledges them.
    pub fn consumer(self, port: u16, in_flight: usize) -> Result<Box<dyn Consumer>, Error> {
        let wire = self.connect(port)?;
        Ok(match self {
            Broker::Larder | Broker::LarderEverysec | Broker::Bullmq => Box::new(Takes::new(wire, in_flight)),
            Broker::Nats => Box::new(Pulls::new(wire, in_flight)),
            Broker::Beanstalkd => Box::new(Reserves::new(wire, in_flight)),
            Broker::RabbitmqClassic | Broker::RabbitmqQuorum | Broker::LarderAmqp => {
                Box::new(Consumes::new(wire, self.queue_type(), in_flight)?)
            }
        })
    }
}

/// The daemon that knows the names of Erlang's nodes. RabbitMQ would start one that stays.
fn names_of_nodes(port: u16) -> Result<Child, Error> {
    let mut command = Command::new("epmd");
    command.args(["-address", "127.0.0.1", "-port", &port.to_string()]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().map_err(Error::io("start epmd"))
}

/// RabbitMQ without its wrapper, which would change the user: everything it writes is in `dir`.
fn rabbitmq(setup: &Setup, dir: &Path, port: u16, names_port: u16) -> Result<Command, Error> {
    let dir = fs::canonicalize(dir).map_err(Error::io("find RabbitMQ's directory"))?;
    fs::write(dir.join("empty"), "").map_err(Error::io("write RabbitMQ's configuration"))?;
    fs::write(dir.join("plugins"), "[].\n").map_err(Error::io("write RabbitMQ's configuration"))?;
    fs::write(
        dir.join("rabbitmq.conf"),
        format!("listeners.tcp.default = 127.0.0.1:{port}\nlog.console.level = error\n"),
    )
    .map_err(Error::io("write RabbitMQ's configuration"))?;
    let mut command = Command::new(&setup.rabbitmq_command);
    for (name, file) in [
        ("HOME", ""),
        ("RABBITMQ_MNESIA_BASE", "mnesia"),
        ("RABBITMQ_LOG_BASE", "log"),
        ("RABBITMQ_CONF_ENV_FILE", "empty"),
        ("RABBITMQ_CONFIG_FILE", "rabbitmq.conf"),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", "plugins"),
        ("RABBITMQ_PID_FILE", "pid"),
    ] {
        command.env(name, dir.join(file));
    }
    command.env("RABBITMQ_NODENAME", format!("bench{port}@localhost"));
    command.env("RABBITMQ_DIST_PORT", free_port()?.to_string());
    command.env("ERL_EPMD_PORT", names_port.to_string()).env("ERL_EPMD_ADDRESS", "127.0.0.1");
    Ok(command)
}

/// A running server with a data directory of its own. Dropping it kills it and all processes that it has started.
pub struct Running {
    broker: Broker,
    child: Child,
    /// Keeps the data directory.
    place: Place,
    /// Processes that it has started.
    others: Vec<u32>,
    /// What it needs beside it.
    helper: Option<Child>,
}

impl Running {
    /// Starts the server on its core, and waits until it answers.
    pub fn start(setup: &Setup, broker: Broker) -> Result<Running, Error> {
        let place = Place::new(setup)?;
        let log = File::create(place.log()).map_err(Error::io("create a log file"))?;
        let err = log.try_clone().map_err(Error::io("create a log file"))?;
        let names_port = free_port()?;
        let is_erlang = matches!(broker, Broker::RabbitmqClassic | Broker::RabbitmqQuorum);
        let helper = if is_erlang { Some(names_of_nodes(names_port)?) } else { None };
        let mut command = broker.command(setup, &place.data_dir(), place.port, names_port)?;
        command.stdin(Stdio::null()).stdout(log).stderr(err);
        setup.pin_to_server_core()?;
        let spawned = command.spawn();
        setup.pin_to_load_core()?;
        let child = spawned.map_err(|source| {
            eprintln!("cannot start {}", command.get_program().display());
            Error::Io { op: "start a server", source }
        })?;
        let mut running = Running { broker, child, place, others: Vec::new(), helper };
        let start = Instant::now();
        while running.broker.connect(running.port()).is_err() {
            if READY_MAX < start.elapsed() || running.child.try_wait().map_err(Error::io("watch a server"))?.is_some() {
                return Err(Error::ServerNotReady { server: broker.name(), log: running.keep_log() });
            }
            thread::sleep(Duration::from_millis(50));
        }
        running.others = procfs::descendants(running.child.id());
        Ok(running)
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.place.port
    }

    /// CPU time of all its processes.
    pub fn cpu_time(&self) -> Result<Duration, Error> {
        let own = procfs::cpu_time(self.child.id())?;
        // Some processes only start others, and may have ended.
        Ok(self.others.iter().filter_map(|pid| procfs::cpu_time(*pid).ok()).fold(own, |sum, time| sum + time))
    }

    fn keep_log(&self) -> PathBuf {
        let kept = std::env::temp_dir().join("larder-bench-queues.log");
        fs::copy(self.place.log(), &kept).map_or_else(|_| self.place.log(), |_| kept)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.others.extend(procfs::descendants(self.child.id()));
        // All fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.others.iter().for_each(|pid| procfs::kill(*pid));
        if let Some(helper) = &mut self.helper {
            let _ = helper.kill();
            let _ = helper.wait();
        }
    }
}
