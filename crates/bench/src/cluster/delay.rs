//! A slower network between members: a TCP proxy that delays all bytes in both directions.
//!
//! A member listens on 127.0.0.1, and advertises the same port of [`PROXY_HOST`]. Unlike `tc netem`, this needs neither
//! privileges nor a kernel module. A proxy lasts until the process ends.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::error::Error;

const MEMBER_HOST: &str = "127.0.0.1";
const PROXY_HOST: &str = "127.0.0.2";
const READ_BYTES_MAX: usize = 64 << 10;
/// Reads that are under way in one direction.
const READS_MAX: usize = 1024;

/// Returns the host at which `port` is reached with this round-trip time added.
pub fn host_for(port: u16, round_trip: Duration) -> Result<&'static str, Error> {
    if round_trip.is_zero() {
        return Ok(MEMBER_HOST);
    }
    let listener = TcpListener::bind((PROXY_HOST, port)).map_err(Error::io("open the port of a proxy"))?;
    thread::spawn(move || {
        for caller in listener.incoming().map_while(Result::ok) {
            // If the member does not listen yet, the caller tries again.
            _ = TcpStream::connect((MEMBER_HOST, port)).and_then(|member| {
                copy_later(caller.try_clone()?, member.try_clone()?, round_trip / 2)?;
                copy_later(member, caller, round_trip / 2)
            });
        }
    });
    Ok(PROXY_HOST)
}

fn copy_later(mut source: TcpStream, mut target: TcpStream, delay: Duration) -> io::Result<()> {
    target.set_nodelay(true)?;
    let (sender, receiver) = mpsc::sync_channel(READS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES_MAX];
        while let Ok(bytes @ 1..) = source.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..bytes].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in receiver {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            target.write_all(&bytes)?;
        }
        target.shutdown(Shutdown::Write)
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_their_end_arrive_in_both_directions() {
        let listener = TcpListener::bind((MEMBER_HOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let caller = TcpStream::connect((host_for(port, Duration::from_millis(1)).unwrap(), port)).unwrap();
        let (member, peer) = listener.accept().unwrap();
        assert_ne!(peer, caller.local_addr().unwrap());
        for (mut source, target) in [(&caller, &member), (&member, &caller)] {
            source.write_all(b"message").unwrap();
            source.shutdown(Shutdown::Write).unwrap();
            assert_eq!(io::read_to_string(target).unwrap(), "message");
        }
    }
}
