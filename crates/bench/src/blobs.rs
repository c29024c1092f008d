//! `blobs`: a large file up and down over HTTP, beside nginx.
//!
//! Larder syncs a file before it answers and checks every byte that it sends. nginx does neither. So both are also compared
//! with a program that writes and syncs the same bytes, and one that reads and sends them: this one.

use clap::Args;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use crate::error::Error;
use crate::procfs;
use crate::report::{Page, SummaryRow, Table};
use crate::server::{Contestant, Launch, Place, Server, Sync, free_port};
use crate::setup::{Setup, progress, settle};
use crate::stats::Spread;

/// Bytes that are sent and received at once.
const PART_BYTES: usize = 256 << 10;
/// Bytes that Larder reads, checks and sends at once.
const BLOCK_BYTES: usize = 64 << 10;
const HEAD_BYTES_MAX: usize = 4 << 10;

/// Flags of `blobs`.
#[derive(Args, Clone, Debug)]
pub struct Flags {
    /// Size of the file, in MiB
    #[arg(long, default_value_t = 1024)]
    mib: u64,
}

/// One transfer.
#[derive(Clone, Copy, Debug)]
struct Sample {
    gigabytes_per_second: f64,
    /// Server CPU for a GiB.
    cpu_seconds: f64,
}

/// What a row of the table shows, each with the samples of all rounds.
#[derive(Default)]
struct Samples {
    nginx_up: Vec<Sample>,
    larder_up: Vec<Sample>,
    synced: Vec<Sample>,
    nginx_down: Vec<Sample>,
    larder_down: Vec<Sample>,
    sent: Vec<Sample>,
}

fn sample(bytes: u64, took: Duration, cpu: Duration) -> Sample {
    let gib = bytes as f64 / (1u64 << 30) as f64;
    Sample { gigabytes_per_second: bytes as f64 / 1e9 / took.as_secs_f64(), cpu_seconds: cpu.as_secs_f64() / gib }
}

/// A connection to a server.
struct Client(TcpStream);

impl Client {
    fn connect(port: u16) -> Result<Client, Error> {
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map(Client).map_err(Error::io("connect over HTTP"))
    }

    /// Sends a request with so many bytes, and returns the length of the answer's body.
    fn ask(&mut self, method: &str, path: &str, bytes: u64) -> Result<u64, Error> {
        let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n");
        let part = vec![b'x'; PART_BYTES];
        let mut left = bytes;
        let mut send = || -> std::io::Result<Vec<u8>> {
            self.0.write_all(head.as_bytes())?;
            while left > 0 {
                let count = left.min(PART_BYTES as u64);
                self.0.write_all(&part[..count as usize])?;
                left -= count;
            }
            let (mut answer, mut byte) = (Vec::new(), [0]);
            while !answer.ends_with(b"\r\n\r\n") && answer.len() < HEAD_BYTES_MAX {
                self.0.read_exact(&mut byte)?;
                answer.push(byte[0]);
            }
            Ok(answer)
        };
        let answer = send().map_err(Error::io("ask over HTTP"))?;
        let answer = String::from_utf8_lossy(&answer).to_ascii_lowercase();
        if !answer.starts_with("http/1.1 20") {
            return Err(Error::WrongAnswer { detail: format!("{method} {path}: {answer}") });
        }
        let length = answer.lines().find_map(|line| line.strip_prefix("content-length: ")?.trim().parse().ok());
        Ok(length.unwrap_or(0))
    }

    fn receive(&mut self, bytes: u64) -> Result<(), Error> {
        let (mut left, mut part) = (bytes, vec![0; PART_BYTES]);
        while left > 0 {
            let wanted = left.min(PART_BYTES as u64) as usize;
            let count = self.0.read(&mut part[..wanted]).map_err(Error::io("receive a file"))?;
            if count == 0 {
                return Err(Error::WrongAnswer { detail: format!("{left} bytes of a file are missing") });
            }
            left -= count as u64;
        }
        Ok(())
    }
}

/// Uploads a file, and downloads it.
fn transfer(server: &Server, port: u16, path: &str, bytes: u64) -> Result<[Sample; 2], Error> {
    let measure = |work: &mut dyn FnMut() -> Result<(), Error>| -> Result<Sample, Error> {
        let (cpu, begun) = (procfs::cpu_time(server.pid())?, Instant::now());
        work()?;
        let took = begun.elapsed();
        Ok(sample(bytes, took, procfs::cpu_time(server.pid())?.saturating_sub(cpu)))
    };
    let mut client = Client::connect(port)?;
    let up = measure(&mut || {
        let answered = client.ask("PUT", path, bytes)?;
        client.receive(answered)
    })?;
    settle();
    let down = measure(&mut || {
        let found = client.ask("GET", path, 0)?;
        if found != bytes {
            return Err(Error::WrongAnswer { detail: format!("{path} has {found} bytes instead of {bytes}") });
        }
        client.receive(found)
    })?;
    Ok([up, down])
}

/// Writes the same bytes into a file and syncs it.
fn write_synced(file: &mut File, bytes: u64) -> Result<Sample, Error> {
    let (part, begun) = (vec![b'x'; PART_BYTES], Instant::now());
    let mut write = || -> std::io::Result<()> {
        for _ in 0..bytes / PART_BYTES as u64 {
            file.write_all(&part)?;
        }
        file.sync_data()
    };
    write().map_err(Error::io("write a file"))?;
    Ok(sample(bytes, begun.elapsed(), Duration::ZERO))
}

/// Sends the file over a connection, block by block, without a checksum.
fn read_and_send(file: &mut File, bytes: u64) -> Result<Sample, Error> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(Error::io("listen"))?;
    let port = listener.local_addr().map_err(Error::io("listen"))?.port();
    let mut client = Client::connect(port)?;
    let (mut sender, _) = listener.accept().map_err(Error::io("accept a connection"))?;
    let begun = Instant::now();
    thread::scope(|scope| {
        let receiver = scope.spawn(move || client.receive(bytes));
        let mut send = || -> std::io::Result<()> {
            let mut block = vec![0; BLOCK_BYTES];
            file.seek(SeekFrom::Start(0))?;
            for _ in 0..bytes / BLOCK_BYTES as u64 {
                file.read_exact(&mut block)?;
                sender.write_all(&block)?;
            }
            Ok(())
        };
        send().map_err(Error::io("send a file"))?;
        receiver.join().expect("receiving does not panic")
    })?;
    Ok(sample(bytes, begun.elapsed(), Duration::ZERO))
}

fn round(setup: &Setup, bytes: u64, samples: &mut Samples) -> Result<(), Error> {
    let place = Place::new(setup)?;
    std::fs::create_dir(place.data_dir().join("files")).map_err(Error::io("create a directory"))?;
    let nginx = Server::start(setup, &place, &Launch::new(Contestant::Nginx, Sync::Os), 0)?;
    let [up, down] = transfer(&nginx, nginx.port(), "/files/large", bytes)?;
    samples.nginx_up.push(up);
    samples.nginx_down.push(down);
    nginx.stop()?;
    let place = Place::new(setup)?;
    let http_port = free_port()?;
    let larder = Server::start(setup, &place, &Launch { http_port, ..Launch::new(Contestant::Larder, Sync::Os) }, 0)?;
    Client::connect(http_port)?.ask("PUT", "/v1/blobs/files", 0)?;
    let [up, down] = transfer(&larder, http_port, "/v1/blobs/files/large", bytes)?;
    samples.larder_up.push(up);
    samples.larder_down.push(down);
    larder.stop()?;
    let path = place.data_dir().join("synced");
    let mut file =
        File::options().read(true).write(true).create_new(true).open(path).map_err(Error::io("create a file"))?;
    samples.synced.push(write_synced(&mut file, bytes)?);
    samples.sent.push(read_and_send(&mut file, bytes)?);
    Ok(())
}

/// Measures and writes the page.
pub fn run(setup: &Setup, flags: &Flags) -> Result<(), Error> {
    let bytes = setup.scaled(flags.mib) << 20;
    let mut samples = Samples::default();
    for number in 1..=setup.rounds() {
        progress(&format!("round {number} of {}", setup.rounds()));
        round(setup, bytes, &mut samples)?;
    }
    let speeds = |samples: &[Sample]| samples.iter().map(|sample| sample.gigabytes_per_second).collect::<Vec<f64>>();
    let mut table = Table::new(&["transfer", "GB/s", "server CPU s/GiB"]);
    for (name, row) in [
        ("nginx: upload, not synced", &samples.nginx_up),
        ("write and sync, without a server", &samples.synced),
        ("larder: upload, checked and synced", &samples.larder_up),
        ("nginx: download", &samples.nginx_down),
        ("read and send, without a server", &samples.sent),
        ("larder: download, checked", &samples.larder_down),
    ] {
        let cpu = Spread::of(row.iter().map(|sample| sample.cpu_seconds));
        table.row([name.to_owned(), Spread::of(speeds(row)).to_string(), cpu.to_string()]);
    }
    let ratio = |name: &str, ours: &[Sample], theirs: &[Sample]| SummaryRow {
        name: name.to_owned(),
        measured: Spread::of_ratios(&speeds(ours), &speeds(theirs)),
    };
    let method = format!(
        "One file of {} MiB is uploaded and downloaded over one connection, with each server on its own core. nginx \
         stores it with its WebDAV module and sends it with `sendfile`. Larder writes checksums, syncs the file before \
         it responds, and verifies the checksums of everything it sends. Verification copies every byte out of the \
         page cache and into the socket; `sendfile` avoids both copies.",
        bytes >> 20
    );
    let mut page = Page::beside(setup, ("nginx", &setup.nginx_command), "blobs", "A large file over HTTP", &method);
    page.summary(&[
        ratio("upload ÷ nginx's", &samples.larder_up, &samples.nginx_up),
        ratio("upload ÷ write and sync", &samples.larder_up, &samples.synced),
        ratio("download ÷ nginx's", &samples.larder_down, &samples.nginx_down),
        ratio("download ÷ read and send", &samples.larder_down, &samples.sent),
    ]);
    page.table("Transfers", "", &table);
    page.write(setup)
}
