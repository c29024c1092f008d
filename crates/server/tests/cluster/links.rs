//! The links between the nodes of a cluster. Every connection passes through a proxy, which a test can hold, drop and release.
//!
//! Each direction of a link has its own state for each kind of [`Traffic`].

use net::handshake::Purpose;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Raft's entries, but not its heartbeats and votes.
    Entries,
    Other,
}

impl Traffic {
    pub const ALL: &[Traffic] = &[Traffic::Entries, Traffic::Other];
}

/// What happens to messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// They arrive, beginning with those that were held.
    Open,
    /// They wait. Neither node sees an error.
    Held,
    /// They are lost, as are those that were held. Connections break, and new ones are refused.
    Dropped,
}

/// The sending node, the receiving node, and the kind of the messages.
type Direction = (usize, usize, Traffic);

#[derive(Default)]
struct States {
    /// The directions that are absent are open.
    current: BTreeMap<Direction, State>,
    /// How often each direction was dropped. A connection breaks even if it sees only the state after that.
    drop_counts: BTreeMap<Direction, u64>,
    /// How often the connections in each direction were reset.
    reset_counts: BTreeMap<Direction, u64>,
}

impl States {
    fn of(&self, direction: Direction) -> State {
        self.current.get(&direction).copied().unwrap_or(State::Open)
    }

    fn set(&mut self, direction: Direction, state: State) {
        self.current.insert(direction, state);
        *self.drop_counts.entry(direction).or_default() += u64::from(state == State::Dropped);
    }

    /// How often either of two directions was dropped. `None` while one is.
    fn drop_count(&self, directions: [Direction; 2]) -> Option<u64> {
        let count = |one| (self.of(one) != State::Dropped).then(|| self.drop_counts.get(&one).copied().unwrap_or(0));
        directions.into_iter().map(count).sum()
    }
}

/// All links of a cluster.
pub struct Links {
    runtime: Handle,
    /// Where each node listens for the others.
    addresses: Vec<SocketAddr>,
    proxies: Mutex<BTreeMap<Direction, SocketAddr>>,
    states: watch::Sender<States>,
}

impl Links {
    pub fn new(addresses: Vec<SocketAddr>) -> Links {
        Links { runtime: Handle::current(), addresses, proxies: Mutex::default(), states: watch::Sender::default() }
    }

    /// The node on a host.
    pub fn node_on(&self, host: &str) -> Option<usize> {
        self.addresses.iter().position(|address| host.parse() == Ok(address.ip()))
    }

    /// Changes what happens to the messages from `source` to `target`. No later message sees the earlier state.
    pub fn set(&self, source: usize, target: usize, traffic: &[Traffic], state: State) {
        self.states.send_modify(|states| traffic.iter().for_each(|kind| states.set((source, target, *kind), state)));
    }

    /// As [`Links::set`], for all messages from and to a node.
    pub fn set_around(&self, node: usize, state: State) {
        for other in 0..self.addresses.len() {
            self.set(node, other, Traffic::ALL, state);
            self.set(other, node, Traffic::ALL, state);
        }
    }

    /// Breaks the connections that `source` has opened to `target`, apart from those for entries. Only `source` notices that.
    pub fn reset(&self, source: usize, target: usize) {
        self.states
            .send_modify(|states| *states.reset_counts.entry((source, target, Traffic::Other)).or_default() += 1);
    }

    /// The address of the proxy through which `source` reaches `target`.
    pub fn route(&self, source: usize, target: usize, purpose: Purpose) -> io::Result<SocketAddr> {
        let direction = (source, target, if purpose == Purpose::Bulk { Traffic::Entries } else { Traffic::Other });
        if self.states.borrow().of(direction) == State::Dropped {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let start = || self.start_proxy(direction).expect("the loopback interface has a free port");
        Ok(*self.proxies.lock().entry(direction).or_insert_with(start))
    }

    fn start_proxy(&self, direction: Direction) -> io::Result<SocketAddr> {
        let _runtime = self.runtime.enter();
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let listener = TcpListener::from_std(listener)?;
        let target = self.addresses[direction.1];
        let states = self.states.subscribe();
        self.runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(proxy(stream, target, direction, states.clone()));
            }
        });
        Ok(address)
    }
}

async fn proxy(
    mut dialed: TcpStream,
    target: SocketAddr,
    forth: Direction,
    mut states: watch::Receiver<States>,
) -> io::Result<()> {
    let back = (forth.1, forth.0, forth.2);
    let Some(drop_count) = states.borrow().drop_count([forth, back]) else { return Ok(()) };
    let reset_count = states.borrow().reset_counts.get(&forth).copied();
    let mut accepted = TcpStream::connect(target).await?;
    dialed.set_nodelay(true)?;
    accepted.set_nodelay(true)?;
    let mut resets = states.clone();
    let copied = async move {
        let (requests, to_source) = dialed.split();
        let (answers, to_target) = accepted.split();
        let copied_forth = copy(requests, to_target, forth, resets.clone());
        let copied_back = copy(answers, to_source, back, resets.clone());
        tokio::select! {
            biased;
            _ = resets.wait_for(|states| states.reset_counts.get(&forth).copied() != reset_count) => {}
            copied = async { tokio::try_join!(copied_forth, copied_back) } => return copied.map(drop),
        }
        drop(dialed);
        tokio::io::copy(&mut accepted, &mut tokio::io::sink()).await.map(drop)
    };
    tokio::select! {
        biased;
        _ = states.wait_for(|states| states.drop_count([forth, back]) != Some(drop_count)) => Ok(()),
        copied = copied => copied,
    }
}

async fn copy(
    mut source: ReadHalf<'_>,
    mut target: WriteHalf<'_>,
    direction: Direction,
    mut states: watch::Receiver<States>,
) -> io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let read = source.read(&mut buffer).await;
        // After the read, so that it also holds the end of the connection.
        states.wait_for(|states| states.of(direction) == State::Open).await.map_err(io::Error::other)?;
        match read? {
            0 => return target.shutdown().await,
            bytes => target.write_all(&buffer[..bytes]).await?,
        }
    }
}
