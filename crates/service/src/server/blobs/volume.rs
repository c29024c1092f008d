//! The volume ports of kalavara and minikeyvalue, on which a member sends blobs from its own disk.

/// The API whose volume ports are wanted. The numbers are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeApi {
    /// `kalavara-volume-port`.
    Kalavara = 1,
    /// `minikeyvalue-volume-ports`.
    Minikeyvalue = 2,
}

/// The volume ports of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberVolume {
    /// The member's host, as it is written in a URL.
    pub host: String,
    /// Never empty.
    pub ports: Vec<u16>,
}
