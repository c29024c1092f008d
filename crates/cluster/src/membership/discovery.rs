//! Asks any node what it is: empty, a single node, or a member. Nodes use this to find their cluster.
//!
//! ```text
//! STATUS 1                                                 ─► bytes:u32 status
//! REMOVE 2  cluster:16 member:u64 instance:16 requester:u8 ─► a text: empty for success, else the reason
//! RESCUE 3  see `datadir::rescue`
//! REPAIR 4  see `member::repair`
//!
//! status   instance:16 uptime_ms:u64 state
//! state    0 settings address plan             empty; the plan is empty, or the file `MEMBERS` of a cluster to be formed
//!          1                                   a single node with data
//!          2                                   only joins an existing cluster
//!          3 member:u64 leader:u64 members count:varint (member:u64 endpoint)* [count:varint (cluster:16 together:u8)*]
//! ```
//! Numbers in a status are little-endian, and texts have a varint length; further bytes are ignored. Other numbers are
//! big-endian. Release 2f690ea closes the connection during the handshake.

use super::{replacement, rescue};
use crate::member::coordinator::Coordinator;
use crate::member::copy::{read_text, write_text};
use crate::member::repair;
use base::Reader;
use base::codec::{put_bytes, put_varint};
use datadir::rescue::REQUEST_TAG as RESCUE;
use net::address::{Address, Endpoint};
use net::handshake::{self, Credentials, Purpose};
use net::identity::{InstanceId, read_str};
use net::stream::Stream;
use net::tasks::Results;
use replication::{ClusterId, MemberId, Members};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

const STATUS: u8 = 1;
const REMOVE: u8 = 2;
const STATUS_BYTES_MAX: u32 = 1 << 20;
/// Longest wait for a request or a status.
const STATUS_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the leader to commit a removal or to give up.
const REMOVE_TIME_MAX: Duration = Duration::from_secs(15);

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) instance: InstanceId,
    pub(crate) uptime_ms: u64,
    pub(crate) state: State,
}

/// What a node is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// It has no data, and can be one of the first members of a new cluster.
    Empty(Founder),
    /// It has the data of a single node, and can be the first member of a new cluster.
    Standalone,
    /// It only joins an existing cluster.
    Joining,
    Member(MemberInfo),
}

/// An empty node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Founder {
    /// The settings that must be equal on all first members, as a text for the log.
    pub(crate) settings: String,
    /// The host is empty unless `cluster-host` is set.
    pub(crate) address: Address,
    /// The cluster that it has durably agreed to form.
    pub(crate) plan: Option<Members>,
}

/// A member's view of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberInfo {
    pub(crate) me: MemberId,
    /// A leader names itself only while it serves commands.
    pub(crate) leader: Option<MemberId>,
    /// As committed.
    pub(crate) members: Members,
    /// Where it looks for each member.
    pub(crate) endpoints: Vec<(MemberId, Endpoint)>,
    /// The clusters that its rescues have ended, and whether the survivors left each together. Release fa9fc56 sends none.
    pub(crate) formers: Vec<(ClusterId, bool)>,
}

/// The statuses of several nodes.
pub(crate) type Answers = BTreeMap<Endpoint, io::Result<Status>>;

impl Status {
    /// The status of this process.
    pub(crate) fn new(credentials: &Credentials, state: State) -> Status {
        Status { instance: credentials.instance, uptime_ms: credentials.started.elapsed().as_millis() as u64, state }
    }

    pub(crate) fn member(&self) -> Option<&MemberInfo> {
        if let State::Member(info) = &self.state { Some(info) } else { None }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = [&self.instance.0[..], &self.uptime_ms.to_le_bytes()].concat();
        match &self.state {
            State::Empty(Founder { settings, address, plan }) => {
                out.push(0);
                put_bytes(&mut out, settings.as_bytes());
                put_bytes(&mut out, address.to_string().as_bytes());
                put_bytes(&mut out, &plan.as_ref().map_or_else(Vec::new, Members::encode));
            }
            State::Standalone => out.push(1),
            State::Joining => out.push(2),
            State::Member(MemberInfo { me, leader, members, endpoints, formers }) => {
                out.push(3);
                out.extend(me.0.to_le_bytes());
                out.extend(leader.map_or(0, |leader| leader.0).to_le_bytes());
                put_bytes(&mut out, &members.encode());
                put_varint(&mut out, endpoints.len() as u64);
                for (member, endpoint) in endpoints {
                    out.extend(member.0.to_le_bytes());
                    put_bytes(&mut out, endpoint.to_string().as_bytes());
                }
                put_varint(&mut out, formers.len() as u64);
                for (cluster, is_left_together) in formers {
                    out.extend(cluster.0);
                    out.push(u8::from(*is_left_together));
                }
            }
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Status> {
        let reader = &mut Reader::new(bytes);
        let (instance, uptime_ms) = (InstanceId(reader.array().ok()?), reader.u64().ok()?);
        let state = match reader.u8().ok()? {
            0 => State::Empty(Founder {
                settings: read_str(reader)?.to_owned(),
                address: read_str(reader)?.parse().ok()?,
                plan: match reader.bytes().ok()? {
                    [] => None,
                    plan => Some(Members::decode(plan).ok()?),
                },
            }),
            1 => State::Standalone,
            2 => State::Joining,
            3 => State::Member(MemberInfo {
                me: MemberId(reader.u64().ok()?),
                leader: Some(MemberId(reader.u64().ok()?)).filter(|leader| leader.0 != 0),
                members: Members::decode(reader.bytes().ok()?).ok()?,
                endpoints: (0..reader.varint().ok()?)
                    .map(|_| Some((MemberId(reader.u64().ok()?), read_str(reader)?.parse().ok()?)))
                    .collect::<Option<_>>()?,
                formers: (0..reader.varint().unwrap_or(0))
                    .map(|_| Some((ClusterId(reader.array().ok()?), reader.u8().ok()? == 1)))
                    .collect::<Option<_>>()?,
            }),
            _ => return None,
        };
        Some(Status { instance, uptime_ms, state })
    }
}

/// Asks the node at `endpoint` for its status.
///
/// # Errors
/// As [`handshake::dial`].
pub(crate) async fn status(endpoint: &Endpoint, credentials: &Credentials) -> io::Result<Status> {
    let mut stream = handshake::dial(&endpoint.host, endpoint.port, credentials, Purpose::Discovery).await?;
    let answer = async {
        stream.write_u8(STATUS).await?;
        stream.flush().await?;
        let mut bytes = vec![0; stream.read_u32().await?.min(STATUS_BYTES_MAX) as usize];
        stream.read_exact(&mut bytes).await?;
        Status::decode(&bytes).ok_or_else(|| io::Error::other("the peer's status needs a later release"))
    };
    timeout(STATUS_TIME_MAX, answer).await?
}

/// Asks several nodes at once.
pub(crate) async fn survey(endpoints: impl IntoIterator<Item = Endpoint>, credentials: &Credentials) -> Answers {
    let ask = |endpoint| {
        let credentials = credentials.clone();
        async move {
            let status = status(&endpoint, &credentials).await;
            (endpoint, status)
        }
    };
    endpoints.into_iter().map(ask).collect::<JoinSet<_>>().results().await.into_iter().collect()
}

/// Whether this process has given the answer itself.
pub(crate) fn is_own(answer: &io::Result<Status>, credentials: &Credentials) -> bool {
    answer.as_ref().is_ok_and(|status| status.instance == credentials.instance)
}

/// A request to remove a member whose data was lost or damaged.
#[derive(Clone, Copy)]
pub(crate) struct Removal {
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
    /// The process that asks.
    pub(crate) instance: InstanceId,
    pub(crate) requester: Requester,
}

/// What the process that asks for a removal is. The numbers are sent between nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Requester {
    /// It will join in the member's place.
    Successor = 0,
    /// It is the member.
    Member = 1,
    /// It is the member, and only asks whether it could be removed now.
    CheckingMember = 2,
}

/// Sends a request to the leader, on a connection for [`Purpose::Discovery`].
///
/// # Errors
/// The request is refused, or its outcome is unknown.
pub(crate) async fn remove(
    mut stream: Stream,
    Removal { cluster, member, instance, requester }: Removal,
) -> io::Result<()> {
    stream
        .write_all(&[&[REMOVE][..], &cluster.0, &member.0.to_be_bytes(), &instance.0, &[requester as u8]].concat())
        .await?;
    stream.flush().await?;
    let reason = timeout(REMOVE_TIME_MAX, read_text(&mut stream)).await??;
    if reason.is_empty() { Ok(()) } else { Err(io::Error::other(reason)) }
}

/// Answers a request to a member.
pub(crate) async fn serve(coordinator: &Coordinator, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &coordinator.node.cluster else { return Ok(()) };
    match timeout(STATUS_TIME_MAX, stream.read_u8()).await?? {
        STATUS => {
            let (me, members, book) = (cluster.me(), cluster.members(), &coordinator.identity.book);
            let endpoints = members
                .list()
                .iter()
                .flat_map(|member| book.endpoints(member).into_iter().map(|endpoint| (member.id, endpoint)));
            // Other nodes join a standby after its promotion.
            let is_standby = coordinator.server.process.site.is_standby();
            let leader = cluster.leader().filter(|_| service::readiness::has_quorum(cluster) && !is_standby);
            let formers = coordinator.history.formers.iter().map(|one| (one.cluster, one.is_left_together)).collect();
            let info = MemberInfo { me, leader, endpoints: endpoints.collect(), members, formers };
            write_status(&mut stream, &Status::new(&coordinator.credentials, State::Member(info))).await
        }
        RESCUE => rescue::serve(coordinator, stream).await,
        repair::REQUEST_TAG => repair::serve(coordinator, stream).await,
        REMOVE => {
            let (mut cluster_id, mut instance) = ([0; 16], [0; 16]);
            stream.read_exact(&mut cluster_id).await?;
            let member = MemberId(stream.read_u64().await?);
            stream.read_exact(&mut instance).await?;
            let requester = match stream.read_u8().await? {
                0 => Requester::Successor,
                1 => Requester::Member,
                _ => Requester::CheckingMember,
            };
            let request = Removal { cluster: ClusterId(cluster_id), member, instance: InstanceId(instance), requester };
            let removed = replacement::remove(coordinator, request).await;
            write_text(&mut stream, &removed.err().map_or_default(|refusal| refusal.to_string())).await?;
            stream.flush().await
        }
        _ => Ok(()),
    }
}

/// Answers a request to a node that is not a member.
pub(crate) async fn serve_status(mut stream: Stream, status: Status, data_dir: PathBuf) -> io::Result<()> {
    match timeout(STATUS_TIME_MAX, stream.read_u8()).await?? {
        STATUS => write_status(&mut stream, &status).await,
        RESCUE => rescue::serve_rejoining(&data_dir, stream).await,
        _ => Ok(()),
    }
}

async fn write_status(stream: &mut Stream, status: &Status) -> io::Result<()> {
    let bytes = status.encode();
    stream.write_all(&[&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use replication::{Member, Role};

    #[test]
    fn later_fields_are_ignored_and_every_truncation_is_refused() {
        let member = Member { id: MemberId(1), role: Role::Voter, address: "a:1 resp=2 http=3".to_owned() };
        let (address, endpoints) = (member.address.parse().unwrap(), vec![(member.id, "[::1]:5".parse().unwrap())]);
        let members = Members::new(ClusterId([3; 16]), 4, vec![member]);
        let founder = Founder { settings: "partitions=64".to_owned(), address, plan: None };
        for state in [
            State::Empty(Founder { plan: Some(members.clone()), ..founder.clone() }),
            State::Empty(founder),
            State::Standalone,
            State::Joining,
            State::Member(MemberInfo {
                me: MemberId(1),
                leader: None,
                members,
                endpoints,
                formers: vec![(ClusterId([4; 16]), true)],
            }),
        ] {
            let status = Status { instance: InstanceId([7; 16]), uptime_ms: 8, state };
            let bytes = status.encode();
            assert_eq!(Status::decode(&[&bytes[..], b"later"].concat()).as_ref(), Some(&status));
            // The status of a member of release fa9fc56 ends before its former clusters.
            let whole: Vec<_> = (0..bytes.len()).filter(|cut| Status::decode(&bytes[..*cut]).is_some()).collect();
            assert_eq!(whole, Vec::from_iter(status.member().map(|_| bytes.len() - 18)));
        }
    }
}
