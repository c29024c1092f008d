//! The cluster as commands see it: its members and their state.
//!
//! Deliberately not here: replies. CLUSTER, SENTINEL, ROLE and INFO show the same facts in different formats.
//!
//! Invariant: the Redis name of a member has 40 hexadecimal digits: 32 of the cluster's id and 8 of the member's number.

use crate::types::error::Error;

/// The reply of a single node.
pub const DISABLED: Error = Error::text("ERR This instance has cluster support disabled");

/// Whether a member answers this node or, by gossip, any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It has answered in about the last 2 seconds.
    Alive,
    /// Silent for 2 to 10 seconds.
    Suspect,
    /// Silent for 10 seconds or more.
    Dead,
    /// This node has no information: it has just started, or the cluster does not gossip yet.
    Unknown,
}

impl MemberState {
    /// The name in replies and metrics.
    pub fn name(self) -> &'static str {
        match self {
            MemberState::Alive => "ALIVE",
            MemberState::Suspect => "SUSPECT",
            MemberState::Dead => "DEAD",
            MemberState::Unknown => "UNKNOWN",
        }
    }
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// Its number, from 1.
    pub id: u64,
    /// Whether it counts for majorities. A new member does not vote until it has caught up.
    pub votes: bool,
    /// It has no keys, and only stores blob files and forwards clients.
    pub is_storage: bool,
    /// Name or address of its machine. Empty: this node does not know its own address yet.
    pub host: String,
    /// The port that a client of the Redis protocol is told: `plain_port`, unless [`ClusterView::for_client`] has chosen the other.
    pub port: u16,
    /// Its port for the Redis protocol without TLS; 0 is none.
    pub plain_port: u16,
    /// The same with TLS. It is also 0 if the member runs an earlier release.
    pub tls_port: u16,
    /// Its port for HTTP; 0 is none.
    pub http_port: u16,
    /// Its port for other nodes.
    pub cluster_port: u16,
    /// Whether it answers.
    pub state: MemberState,
    /// Milliseconds since its last message. `None` if this node does not hear from it.
    pub silent_ms: Option<u64>,
    /// The last entry of the log on its disk. Only the leader knows this; on other nodes it is 0.
    pub stored: u64,
    /// It still fetches files of blobs. Only the leader knows this.
    pub lacks_blobs: bool,
}

impl MemberView {
    /// The port by which operators know it: `port`, or else the one with TLS.
    pub fn shown_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// Whether this node itself has heard from it in the last 2 seconds. A member can be alive without that.
    pub fn is_heard(&self) -> bool {
        self.silent_ms.is_some_and(|silent_ms| silent_ms < 2000)
    }
}

/// The cluster as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster's id.
    pub id: [u8; 16],
    /// The number of this node.
    pub me: u64,
    /// The member that leads, as far as this node knows.
    pub leader: Option<u64>,
    /// The term of the last entry of the log.
    pub term: u64,
    /// The last entry of this node's log.
    pub last: u64,
    /// All members, ascending by number.
    pub members: Vec<MemberView>,
    /// Whether this node speaks the protocol of Redis Cluster (`cluster-enabled`).
    pub has_cluster_mode: bool,
}

impl ClusterView {
    /// The view for a client that uses TLS, or does not. Clients use the same transport for every member.
    #[must_use]
    pub fn for_client(mut self, is_secure: bool) -> ClusterView {
        for member in &mut self.members {
            // A member of an earlier release may announce its TLS port as the only one.
            member.port = if is_secure && member.tls_port != 0 { member.tls_port } else { member.plain_port };
        }
        self
    }

    /// Whether this node leads.
    pub fn leads(&self) -> bool {
        self.leader == Some(self.me)
    }

    /// The member with this number.
    pub fn member(&self, id: u64) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The role of a member in replies.
    pub fn role_of(&self, member: &MemberView) -> &'static str {
        match member.votes {
            _ if self.leader == Some(member.id) => "leader",
            true => "follower",
            false if member.is_storage => "storage",
            false => "joining",
        }
    }

    /// The leader, if this node knows one.
    pub fn leading(&self) -> Option<&MemberView> {
        self.leader.and_then(|id| self.member(id))
    }

    /// All members with keys but the leader.
    pub fn replicas(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| Some(member.id) != self.leader && !member.is_storage)
    }

    /// The Redis name of a member. The number 0 gives the name of the whole cluster.
    pub fn name_of(&self, id: u64) -> String {
        format!("{}{:08x}", base::hex::encode(&self.id), id as u32)
    }

    /// The number of a member, given its number or its Redis name.
    pub fn named(&self, name: &[u8]) -> Option<u64> {
        let is_it = |member: &&MemberView| {
            member.id.to_string().as_bytes() == name || self.name_of(member.id).as_bytes().eq_ignore_ascii_case(name)
        };
        self.members.iter().find(is_it).map(|member| member.id)
    }

    /// The number of voters that are not known to be dead.
    pub fn live_voter_count(&self) -> usize {
        self.members.iter().filter(|member| member.votes && member.state != MemberState::Dead).count()
    }

    /// The number of voters.
    pub fn voter_count(&self) -> usize {
        self.members.iter().filter(|member| member.votes).count()
    }
}

/// A change that the leader makes together with the other members. It can take seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// Removes a member permanently.
    Remove {
        /// Its number.
        id: u64,
        /// Also while another member still fetches files of blobs that only this one may have.
        may_lose_blobs: bool,
    },
    /// Makes this member the leader, or the follower with the longest log.
    HandOver(Option<u64>),
    /// Detaches or spreads a database.
    Shard(crate::views::shards::ShardRequest),
    /// Enables the features of this release, if every member has them.
    Upgrade {
        /// The member whose users and settings the cluster keeps if they differ.
        from: Option<u64>,
    },
}
