//! `set_table`: replaces the table that says which servers keep an item.
//!
//! ```text
//! POST set_table             ─►  a one-time id, encrypted with the public key in `hustdb-ha-key`
//! POST set_table?id=… table  ─►  200, or 400 with an ErrorCode
//! ```
//!
//! The client proves with the id that it has the private key. It also needs permission to change settings (CONFIG SET). Without
//! `hustdb-ha-key`, that is enough, and it needs no id. A single server and a cluster place their data themselves, so they refuse
//! every table.
//!
//! Source: the module's published API and source; RFC 8017 (RSAES-PKCS1-v1_5).

use super::super::parameters::Parameters;
use super::super::{BAD_REQUEST, unauthorized};
use super::pairing::Pairing;
use super::placement::{NO_INCREASE, Placement};
use super::{NOT_FOUND, own_address, table_path};
use crate::hust_context::{HustContext, HustState};
use base::base64;
use base::number::parse_u64;
use config::{SettingId, replace_file, text_file};
use num_bigint::BigUint;
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use service::Server;
use service::executor::may;
use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an id is valid, and how many there may be.
const ID_TIME: Duration = Duration::from_secs(10);
const IDS_MAX: usize = 128;
/// The new table cannot be stored.
const UNWRITABLE: &str = "2";
/// The table is invalid.
const INVALID_TABLE: &str = "3";
/// DER's tags of a sequence, a bit string and an integer.
const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
const INTEGER: u8 = 0x02;
/// Random bytes in front of a message.
const PADDING_BYTES_MIN: usize = 8;

/// The one-time ids that were given out, and when.
#[derive(Default)]
pub struct TableIds(Mutex<Vec<(u64, Instant)>>);

impl TableIds {
    /// A new id; `None` if there are too many.
    fn issue(&self) -> Option<u64> {
        let mut ids = self.0.lock();
        ids.retain(|(_, issued)| issued.elapsed() < ID_TIME);
        let id = (clients::wall_us() as u64).max(ids.last().map_or(0, |(last, _)| last + 1));
        (ids.len() < IDS_MAX).then(|| ids.push((id, Instant::now()))).map(|()| id)
    }

    /// Whether this id was given out and is still valid. It is not from now on.
    fn redeem(&self, id: u64) -> bool {
        let mut ids = self.0.lock();
        let found = ids.iter().position(|(other, issued)| *other == id && issued.elapsed() < ID_TIME);
        found.map(|index| ids.remove(index)).is_some()
    }
}

/// Handles a request.
pub(super) fn handle(ctx: &mut HustContext<'_>) {
    if !may(ctx.executor.session(), &[b"CONFIG", b"SET", b"hustdb-ha-key", b""]) {
        log(ctx, 401);
        unauthorized(ctx.response);
        return;
    }
    let (server, shared) = (Arc::clone(ctx.executor.server()), ctx.shared);
    let path = server.settings.text(const { SettingId::of("hustdb-ha-key") });
    let needs_id = !path.is_empty() || ctx.arguments.body().is_empty();
    let id = Parameters(ctx.request.query).raw("id");
    if id.is_none() && needs_id {
        let mut pem = Vec::new();
        let key = std::fs::File::open(path)
            .and_then(text_file::stream)
            .and_then(|mut file| file.read_to_end(&mut pem))
            .ok()
            .and_then(|_| PublicKey::read(&pem));
        match (key, shared.table_ids.issue()) {
            (None, _) => _ = ctx.response.status(405),
            (_, None) => _ = ctx.response.status(NOT_FOUND),
            (Some(key), Some(id)) => match key.encrypt(id.to_string().as_bytes()) {
                Some(encrypted) => *ctx.response.header("Content-Type", "text/plain").body() = encrypted,
                None => _ = ctx.response.status(405),
            },
        }
        return;
    }
    let is_valid = id.is_none_or(|id| parse_u64(id).is_some_and(|id| shared.table_ids.redeem(id)));
    if !is_valid || ctx.arguments.body().is_empty() {
        log(ctx, BAD_REQUEST);
        ctx.response.status(BAD_REQUEST);
    } else if let Err(code) = replace(&server, shared, ctx.arguments.body()) {
        log(ctx, BAD_REQUEST);
        ctx.response.status(BAD_REQUEST).header("ErrorCode", code);
        if memchr::memmem::find(ctx.arguments.body(), b"\"increase\"").is_some() {
            super::respond(ctx, NO_INCREASE);
        }
    } else {
        log(ctx, 200);
    }
}

/// Logs the author of a request.
fn log(ctx: &mut HustContext<'_>, status: u16) {
    let session = ctx.executor.session();
    let user = session.is_authenticated.then(|| Arc::clone(&session.user));
    ctx.executor.audit_request("http", user.as_ref(), "set_table", &[]).log(Some(status));
}

/// Stores a table and uses it from now on.
///
/// # Errors
/// The ErrorCode.
fn replace(server: &Arc<Server>, shared: &Arc<HustState>, table: &[u8]) -> Result<(), &'static str> {
    let Some(path) = table_path(server).filter(|_| !server.is_cluster_member()) else { return Err(INVALID_TABLE) };
    let text = str::from_utf8(table).map_err(|_| INVALID_TABLE)?;
    let placement = Placement::read(text).map_err(|error| {
        tracing::warn!(error, "rejected an invalid hustdb HA table");
        INVALID_TABLE
    })?;
    let me = own_address(server, &placement).map_err(|error| {
        tracing::warn!(error, "rejected an invalid hustdb HA table");
        INVALID_TABLE
    })?;
    replace_file(&path, table).map_err(|error| {
        tracing::warn!(%error, path = %path.display(), "cannot save the new hustdb HA table");
        UNWRITABLE
    })?;
    shared.pairing.replace(Pairing::begin(server, shared, placement, me));
    Ok(())
}

/// An RSA key.
struct PublicKey {
    modulus: BigUint,
    exponent: BigUint,
    bytes: usize,
}

impl PublicKey {
    /// Reads the first section of a PEM file: `PUBLIC KEY` or `RSA PUBLIC KEY`.
    fn read(pem: &[u8]) -> Option<PublicKey> {
        let lines = pem.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let section = lines.skip_while(|line| !line.starts_with(b"-----BEGIN ")).skip(1);
        let text: Vec<u8> = section.take_while(|line| !line.starts_with(b"-----")).flatten().copied().collect();
        let der = base64::decode(&text)?;
        let (mut parts, _) = element(&der, SEQUENCE)?;
        if let Some((_, rest)) = element(parts, SEQUENCE) {
            // Behind the name of the algorithm, the key itself is in a bit string, whose first byte is 0.
            let (key, _) = element(rest, BIT_STRING)?;
            (parts, _) = element(key.strip_prefix(&[0])?, SEQUENCE)?;
        }
        let (modulus, rest) = element(parts, INTEGER)?;
        let (exponent, _) = element(rest, INTEGER)?;
        let modulus = BigUint::from_bytes_be(modulus);
        let bytes = usize::try_from(modulus.bits().div_ceil(8)).ok()?;
        Some(PublicKey { modulus, exponent: BigUint::from_bytes_be(exponent), bytes })
    }

    /// Encrypts a short message; `None` if the key is too short for it.
    fn encrypt(&self, message: &[u8]) -> Option<Vec<u8>> {
        let padding_bytes = self.bytes.checked_sub(message.len() + 3).filter(|bytes| PADDING_BYTES_MIN <= *bytes)?;
        let mut block = vec![0; self.bytes];
        block[1] = 2;
        let padding = &mut block[2..2 + padding_bytes];
        SystemRandom::new().fill(padding).ok()?;
        // Zero would end the padding.
        for byte in padding {
            *byte |= u8::from(*byte == 0);
        }
        block[3 + padding_bytes..].copy_from_slice(message);
        let encrypted = BigUint::from_bytes_be(&block).modpow(&self.exponent, &self.modulus).to_bytes_be();
        Some([vec![0; self.bytes - encrypted.len()], encrypted].concat())
    }
}

/// The contents of the element with which `der` begins, and what follows; `None` if it has another tag or is cut off.
fn element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (&found, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (bytes, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
        (length.iter().try_fold(0_usize, |sum, byte| sum.checked_mul(256)?.checked_add(usize::from(*byte)))?, rest)
    };
    rest.split_at_checked(bytes).filter(|_| found == tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_valid_once() {
        let ids = TableIds::default();
        let issued: Vec<u64> = std::iter::from_fn(|| ids.issue()).collect();
        assert_eq!(issued.len(), IDS_MAX);
        assert!(issued.is_sorted_by(|one, other| one < other));
        assert!(ids.redeem(issued[1]) && !ids.redeem(issued[1]) && !ids.redeem(0));
    }

    #[test]
    fn cut_off_elements_are_refused() {
        assert_eq!(element(&[SEQUENCE, 1, 7, 8], SEQUENCE), Some((&[7][..], &[8][..])));
        assert_eq!(element(&[SEQUENCE, 0x81, 1, 7], SEQUENCE), Some((&[7][..], &[][..])));
        for cut in [
            &[][..],
            &[SEQUENCE],
            &[SEQUENCE, 2, 7],
            &[SEQUENCE, 0x82, 1],
            &[SEQUENCE, 0x89, 255, 255, 255, 255, 255, 255, 255, 255, 255],
        ] {
            assert_eq!(element(cut, SEQUENCE), None, "{cut:?}");
        }
        assert_eq!(element(&[INTEGER, 0], SEQUENCE), None);
    }
}
