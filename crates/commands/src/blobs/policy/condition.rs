//! The conditions of a statement: on the prefix and delimiter of a listing, on the user and its connection, and on the referring page.
//!
//! Source: AWS IAM User Guide, "Condition operators".

use super::actions::Access;
use super::pattern::{Pattern, Syntax};
use crate::blobs::document::{self, Invalid};
use serde_json::Value;
use std::net::IpAddr;

/// Where a request comes from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peer<'a> {
    /// `aws:SourceIp`; `None` for a Unix socket.
    pub address: Option<IpAddr>,
    /// `aws:SecureTransport`.
    pub is_secure: bool,
    /// `aws:Referer`; only an S3 request can have it.
    pub referer: Option<&'a [u8]>,
}

/// One key of one operator.
#[derive(Debug)]
pub(super) struct Condition {
    test: Test,
    is_negated: bool,
    holds_if_absent: bool,
}

/// A key, and the values of which one must match.
#[derive(Debug)]
enum Test {
    Prefix(Vec<Pattern>),
    Delimiter(Vec<Pattern>),
    SourceIp(Vec<Network>),
    SecureTransport(Vec<bool>),
    Referer(Vec<Pattern>),
    User(Vec<Pattern>),
    /// Whether the request lacks the key.
    Null(Key, Vec<bool>),
}

/// A key that `Null` can test.
#[derive(Clone, Copy, Debug)]
enum Key {
    Prefix,
    Delimiter,
    SourceIp,
    SecureTransport,
    Referer,
    User,
}

/// A range of addresses in CIDR notation.
#[derive(Debug)]
struct Network {
    address: IpAddr,
    /// The bits at the end of an address that may differ.
    host_bits: u32,
}

impl Network {
    fn parse(text: &str) -> Option<Network> {
        let (address, length) = text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
        let address: IpAddr = address.parse().ok()?;
        let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        Some(Network { address, host_bits: bits.checked_sub(length.map_or(Ok(bits), str::parse).ok()?)? })
    }

    /// Whether it is at most a /8 of IPv4, or a /32 of IPv6. S3 counts wider ranges as public.
    fn is_narrow(&self) -> bool {
        self.host_bits <= if self.address.is_ipv4() { 24 } else { 96 }
    }

    fn contains(&self, address: IpAddr) -> bool {
        // A socket for both families shows an IPv4 client as `::ffff:a.b.c.d`.
        let difference = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => u128::from(own.to_bits() ^ other.to_bits()),
            (IpAddr::V6(own), IpAddr::V6(other)) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        difference.unbounded_shr(self.host_bits) == 0
    }
}

fn parse_boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.to_ascii_lowercase().parse().ok())
}

impl Test {
    /// `operator` has neither `Not` nor `IfExists`.
    fn parse(operator: &str, key: &str, values: &Value, has_variables: bool) -> Result<Test, Invalid> {
        let syntax = Syntax { has_wildcards: operator == "StringLike", has_variables };
        let patterns = || document::texts(values, key)?.into_iter().map(|text| Pattern::parse(text, syntax)).collect();
        let network =
            |text| Network::parse(text).ok_or_else(|| format!("{text:?} is not an IP address or a CIDR range"));
        let booleans = || {
            let booleans: Option<Vec<bool>> = document::elements(values).iter().map(parse_boolean).collect();
            booleans.filter(|booleans| !booleans.is_empty()).ok_or_else(|| format!("{key} must be true or false"))
        };
        match (operator, key.to_ascii_lowercase().as_str()) {
            ("StringEquals" | "StringLike", "s3:prefix") => Result::map(patterns(), Test::Prefix),
            ("StringEquals" | "StringLike", "s3:delimiter") => Result::map(patterns(), Test::Delimiter),
            ("IpAddress", "aws:sourceip") => {
                document::texts(values, key)?.into_iter().map(network).collect::<Result<_, _>>().map(Test::SourceIp)
            }
            ("Bool" | "StringEquals", "aws:securetransport") => booleans().map(Test::SecureTransport),
            ("StringEquals" | "StringLike", "aws:referer") => Result::map(patterns(), Test::Referer),
            ("StringEquals" | "StringLike", "aws:username" | "aws:userid") => Result::map(patterns(), Test::User),
            ("Null", "aws:username" | "aws:userid") => Ok(Test::Null(Key::User, booleans()?)),
            ("Null", "s3:prefix") => Ok(Test::Null(Key::Prefix, booleans()?)),
            ("Null", "s3:delimiter") => Ok(Test::Null(Key::Delimiter, booleans()?)),
            ("Null", "aws:sourceip") => Ok(Test::Null(Key::SourceIp, booleans()?)),
            ("Null", "aws:securetransport") => Ok(Test::Null(Key::SecureTransport, booleans()?)),
            ("Null", "aws:referer") => Ok(Test::Null(Key::Referer, booleans()?)),
            _ => Err(format!("the condition key {key:?} is not supported with {operator}")),
        }
    }
}

impl Condition {
    /// Parses the member `Condition` of a statement.
    pub(super) fn parse_all(value: &Value, has_variables: bool) -> Result<Vec<Condition>, Invalid> {
        let mut conditions = Vec::new();
        for (operator, keys) in value.as_object().ok_or("Condition must be a JSON object")? {
            let plain = operator.strip_suffix("IfExists");
            let (positive, is_negated) = match plain.unwrap_or(operator) {
                known @ ("StringEquals" | "StringLike" | "IpAddress" | "Bool") => (known, false),
                // Without a key, nothing would show that the policy needs a feature.
                "Null" if keys.as_object().is_some_and(serde_json::Map::is_empty) => {
                    return Err("Null needs a key".into());
                }
                "Null" if plain.is_none() => ("Null", false),
                "StringNotEquals" => ("StringEquals", true),
                "StringNotLike" => ("StringLike", true),
                "NotIpAddress" => ("IpAddress", true),
                _ => return Err(format!("the condition operator {operator:?} is not supported")),
            };
            for (key, values) in keys.as_object().ok_or_else(|| format!("{operator} must be a JSON object"))? {
                let test = Test::parse(positive, key, values, has_variables)?;
                conditions.push(Condition { test, is_negated, holds_if_absent: is_negated || plain.is_some() });
            }
        }
        Ok(conditions)
    }

    /// Whether it tests where the request comes from, and not a listing.
    pub(super) fn is_about_peer(&self) -> bool {
        !matches!(self.test, Test::Prefix(_) | Test::Delimiter(_) | Test::Null(Key::Prefix | Key::Delimiter, _))
    }

    /// Whether releases without the feature `service-accounts` cannot read it.
    pub(super) fn needs_service_accounts(&self) -> bool {
        match &self.test {
            Test::Prefix(patterns) | Test::Delimiter(patterns) => patterns.iter().any(Pattern::has_user_id),
            Test::SourceIp(_) | Test::SecureTransport(_) => false,
            Test::Referer(_) | Test::User(_) | Test::Null(..) => true,
        }
    }

    /// Whether it holds only for clients in some narrow networks.
    pub(super) fn excludes_the_public(&self) -> bool {
        !self.holds_if_absent
            && matches!(&self.test, Test::SourceIp(networks) if networks.iter().all(Network::is_narrow))
    }

    pub(super) fn holds(&self, access: &Access<'_>, user: Option<&[u8]>, peer: Peer<'_>) -> bool {
        let any_matches = |patterns: &[Pattern], text: &[u8]| patterns.iter().any(|one| one.matches(text, user));
        let matches = match &self.test {
            Test::Prefix(patterns) => access.prefix.map(|text| any_matches(patterns, text)),
            Test::Delimiter(patterns) => access.delimiter.map(|text| any_matches(patterns, text)),
            Test::SourceIp(networks) => peer.address.map(|address| networks.iter().any(|one| one.contains(address))),
            Test::SecureTransport(values) => Some(values.contains(&peer.is_secure)),
            Test::Referer(patterns) => peer.referer.map(|text| any_matches(patterns, text)),
            Test::User(patterns) => user.map(|name| any_matches(patterns, name)),
            Test::Null(key, values) => Some(values.contains(&match key {
                Key::Prefix => access.prefix.is_none_or(<[u8]>::is_empty),
                Key::Delimiter => access.delimiter.is_none(),
                Key::SourceIp => peer.address.is_none(),
                Key::SecureTransport => false,
                Key::Referer => peer.referer.is_none(),
                Key::User => user.is_none(),
            })),
        };
        matches.map_or(self.holds_if_absent, |matches| matches != self.is_negated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        for (network, address, expected) in [
            ("10.1.2.3/8", "10.255.0.1", true),
            ("10.0.0.0/9", "10.128.0.0", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "10.0.0.0", false),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("0.0.0.0/0", "::1", false),
            ("::/0", "ffff::1", true),
            ("::/0", "10.0.0.1", false),
            ("2001:db8::/32", "2001:db9::", false),
        ] {
            let contains = Network::parse(network).expect("valid").contains(address.parse().expect("valid"));
            assert_eq!(contains, expected, "{network} {address}");
        }
        for invalid in ["", "10.0.0/8", "10.0.0.0/33", "10.0.0.0/", "::/129", "localhost"] {
            assert!(Network::parse(invalid).is_none(), "{invalid}");
        }
    }
}
