//! Why writes are refused, for the health checks of other products' APIs.

use crate::Server;
use engine::role::Role;

/// What a node has run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// `maxmemory` is reached, and nothing can be evicted or spilled.
    Memory,
    /// The disk of the data directory is full, or cannot be written for another reason.
    Disk,
}

impl Resource {
    /// The code of the health finding that reports it.
    pub fn code(self) -> &'static str {
        match self {
            Resource::Memory => "memory-full",
            Resource::Disk => "disk-full",
        }
    }

    /// Its name in responses.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        }
    }
}

/// The members whose memory or disk is full; `None` stands for a single node. The alarms of other members arrive within seconds.
pub fn alarms(server: &Server) -> Vec<(Option<u64>, Resource)> {
    let findings = server.host().health(&|_, _| false);
    let resource = |code: &str| match code {
        "descriptors-exhausted" | "disk-unwritable" => Some(Resource::Disk),
        _ => [Resource::Memory, Resource::Disk].into_iter().find(|resource| resource.code() == code),
    };
    findings.iter().filter_map(|finding| Some((finding.member, resource(finding.code)?))).collect()
}

/// Why a write to this server's shard would be refused or held back now. A follower knows only the alarms of its leader.
pub fn write_refusal(server: &Server) -> Option<&'static str> {
    if server.host().role() != Role::Primary {
        return Some("this server is a read-only replica");
    }
    if server.process.site.role().refusal().is_some() {
        return Some("this site is not the primary");
    }
    if server.must_forward() {
        let leader = server.host().cluster().and_then(|view| view.leader);
        let is_full = alarms(server).iter().any(|(member, _)| *member == leader);
        return is_full.then_some("the memory or the disk of the leader is full");
    }
    let is_paused = server.clients.is_paused(true).then_some("writes are paused");
    let is_busy = server.scripts().is_busy().then_some("a slow script blocks all commands");
    server.growth_refusal().or(is_paused).or(is_busy)
}
