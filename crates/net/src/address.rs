//! The address of a cluster member: its host, the port for other nodes, and the ports for clients.
//!
//! ```text
//! 10.0.0.1:7379 resp=6379 http=8080        IPv6 addresses are in brackets; port 0 means "not served"
//! 10.0.0.1:7379 resp=0 http=0 tls=6380     with `tls-port`; earlier releases neither write nor read that part
//! ```
//! Other nodes parse this format, so new parts may only be added at its end.

use replication::Member;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Default port between nodes.
pub const PORT_DEFAULT: u16 = 7379;

/// The host of a cluster member, its cluster port and its client ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address. If empty, the node learns it from the first node that joins.
    pub host: String,
    /// Port for other nodes.
    pub port: u16,
    /// Port for clients of the Redis protocol.
    pub resp: u16,
    /// Port for HTTP clients.
    pub http: u16,
    /// Port for clients of the Redis protocol over TLS.
    pub tls: u16,
}

impl Address {
    /// Where other nodes connect.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint { host: self.host.clone(), port: self.port }
    }
}

/// The host and the cluster port of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// A name or an IP address.
    pub host: String,
    /// Port for other nodes.
    pub port: u16,
}

impl Endpoint {
    /// The endpoint in a member's recorded address. `None` if that has no host yet.
    pub fn of(member: &Member) -> Option<Endpoint> {
        let address: Address = member.address.parse().ok()?;
        (!address.host.is_empty()).then(|| address.endpoint())
    }

    /// Parses a list that is separated by commas or spaces. The result is sorted, and has no duplicates.
    ///
    /// # Errors
    /// As [`host_and_port`].
    pub fn parse_list(text: &str) -> Result<Vec<Endpoint>, InvalidAddress> {
        let entries = text.split(|char: char| char == ',' || char.is_whitespace()).filter(|entry| !entry.is_empty());
        entries.map(str::parse).collect::<Result<BTreeSet<Endpoint>, _>>().map(Vec::from_iter)
    }

    /// Whether the host is a name. A name can follow its machine to another IP address.
    pub fn is_named(&self) -> bool {
        !self.host.is_empty() && self.host.parse::<IpAddr>().is_err()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&joined(&self.host, self.port))
    }
}

impl FromStr for Endpoint {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        host_and_port(text).map(|(host, port)| Endpoint { host, port })
    }
}

/// Text that is not an address. `Display` explains the format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidAddress(String);

impl fmt::Display for InvalidAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` is not a valid node address: use host or host:port, with an IPv6 address in brackets", self.0)
    }
}

impl std::error::Error for InvalidAddress {}

/// Parses `host` or `host:port`.
///
/// # Errors
/// The port is not a number from 1 to 65535, or the host is missing.
pub fn host_and_port(text: &str) -> Result<(String, u16), InvalidAddress> {
    let refused = || InvalidAddress(text.to_owned());
    let (host, port) = match text.rsplit_once(':') {
        Some((host, _)) if host.contains(':') && !host.ends_with(']') => (text, None),
        Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let port = match port {
        None => PORT_DEFAULT,
        Some(port) => port.parse().ok().filter(|port| *port != 0).ok_or_else(refused)?,
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_host = !host.is_empty() && !host.contains(|char: char| char.is_whitespace() || "/@[]".contains(char));
    if is_host { Ok((host.to_owned(), port)) } else { Err(refused()) }
}

/// `host:port`, with an IPv6 address in brackets.
pub fn joined(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} resp={} http={}", joined(&self.host, self.port), self.resp, self.http)?;
        if self.tls == 0 { Ok(()) } else { write!(f, " tls={}", self.tls) }
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let mut words = text.split(' ');
        let place = words.next().unwrap_or_default();
        let (host, port) = match place.strip_prefix(':') {
            Some(port) => (String::new(), port.parse().map_err(|_| InvalidAddress(text.to_owned()))?),
            None => host_and_port(place)?,
        };
        let mut address = Address { host, port, ..Address::default() };
        for word in words {
            match word.split_once('=') {
                Some(("resp", port)) => address.resp = port.parse().unwrap_or(0),
                Some(("http", port)) => address.http = port.parse().unwrap_or(0),
                Some(("tls", port)) => address.tls = port.parse().unwrap_or(0),
                _ => {} // A part that a later release added.
            }
        }
        Ok(address)
    }
}

/// The nodes that the settings name.
#[derive(Clone, Debug)]
pub struct Seeds {
    /// `cluster-peers`, sorted.
    pub peers: Vec<Endpoint>,
    /// The setting `join`.
    pub join: Option<Endpoint>,
}

impl Seeds {
    /// The peers, and then the node to join.
    pub fn all(&self) -> impl Iterator<Item = &Endpoint> {
        self.peers.iter().chain(&self.join)
    }

    /// Whether the settings name no node.
    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_reads_back_also_one_of_ipv6_and_one_without_a_host() {
        for host in ["db-1.example", "10.0.0.1", "fd00::1", ""] {
            let address = Address { host: host.into(), port: 7379, resp: 6379, http: 0, tls: 6380 };
            assert_eq!(address.to_string().parse(), Ok(address));
        }
        assert_eq!("a:1 resp=2 later=3".parse(), Ok(Address { host: "a".into(), port: 1, resp: 2, http: 0, tls: 0 }));
    }

    #[test]
    fn a_list_is_sorted_and_has_each_node_once() {
        let list = Endpoint::parse_list(" b, a:1 [::1]:2,b:7379,").unwrap();
        assert_eq!(list.iter().map(Endpoint::to_string).collect::<Vec<_>>(), ["[::1]:2", "a:1", "b:7379"]);
        assert!(Endpoint::parse_list("a,b:x").is_err());
    }

    #[test]
    fn the_port_is_optional_and_invalid_addresses_are_refused() {
        for (text, host, port) in [("db", "db", 7379), ("db:5", "db", 5), ("::1", "::1", 7379), ("[::1]:5", "::1", 5)] {
            assert_eq!(host_and_port(text), Ok((host.to_owned(), port)), "{text}");
        }
        for text in ["", ":5", "db:0", "db:x", "http://db", "a b"] {
            assert!(host_and_port(text).is_err(), "{text}");
        }
    }
}
