//! The request that MIGRATE leaves for the server to carry out.

/// What MIGRATE is asked to do.
#[derive(Clone, PartialEq, Eq)]
pub struct Migration {
    /// The target's host name or address.
    pub host: String,
    /// The target's port.
    pub port: u16,
    /// The database on the target.
    pub db: i64,
    /// The longest time without progress on the connection.
    pub timeout_ms: u64,
    /// COPY: the keys stay here.
    pub copy: bool,
    /// REPLACE: keys on the target are overwritten.
    pub replace: bool,
    /// The arguments of AUTH on the target. Empty if it needs none.
    pub login: Vec<Vec<u8>>,
    /// The keys that exist, each once.
    pub keys: Vec<Vec<u8>>,
}

/// Omits the password.
impl std::fmt::Debug for Migration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys to {}:{}", self.keys.len(), self.host, self.port)
    }
}
