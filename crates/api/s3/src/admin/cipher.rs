//! The encryption of bodies in MinIO's admin API. The key is derived from the secret that has signed the request.
//!
//! ```text
//! body       salt:32 algorithm:u8 nonce:8 fragment+
//! fragment   up to 16 KiB of ciphertext, tag:16
//! ```
//! Fragment `n`, from 1, has the nonce followed by `n` as four bytes, least significant first. Its associated data is a byte
//! that is 0x80 for the last fragment and otherwise 0, followed by the tag of an empty fragment 0.
//!
//! Source: `encrypt.go` of madmin-go, and the channel construction of secure-io.

use argon2::{Argon2, Params, Version};
use budget::{Charge, Part};
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use std::num::NonZeroU32;
use tokio::sync::Semaphore;

const SALT_BYTES: usize = 32;
const NONCE_BYTES: usize = 8;
/// The random bytes that [`encrypt`] needs.
pub(super) const RANDOM_BYTES: usize = SALT_BYTES + NONCE_BYTES;
const FRAGMENT_BYTES: usize = 16 << 10;
const TAG_BYTES: usize = 16;

const ARGON2_AES: u8 = 0;
const ARGON2_CHACHA: u8 = 1;
const PBKDF2_AES: u8 = 2;
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(8192).expect("it is not zero");
const ARGON2_KIB: u32 = 64 << 10;

/// Argon2 takes 64 MiB, so only one key is derived at a time.
static DERIVATIONS: Semaphore = Semaphore::const_new(1);

/// Returns `None` for an unknown algorithm, and if there is no memory.
fn derive_key(secret: &[u8], salt: &[u8], algorithm: u8) -> Option<LessSafeKey> {
    let mut key = [0; 32];
    match algorithm {
        ARGON2_AES | ARGON2_CHACHA => {
            // If too few values can spill, it is tried anyway. Otherwise no script could set up a small server.
            let bytes = ARGON2_KIB as usize * 1024;
            Part::Pages.make_room(bytes);
            let _memory = Charge::new(Part::Pages, bytes);
            let params = Params::new(ARGON2_KIB, 1, 4, Some(key.len())).expect("the constants are valid");
            let argon2 = Argon2::new(argon2::Algorithm::Argon2id, Version::V0x13, params);
            argon2.hash_password_into(secret, salt, &mut key).ok()?;
        }
        PBKDF2_AES => pbkdf2::derive(PBKDF2_HMAC_SHA256, PBKDF2_ROUNDS, salt, secret, &mut key),
        _ => return None,
    }
    let cipher = if algorithm == ARGON2_CHACHA { &CHACHA20_POLY1305 } else { &AES_256_GCM };
    UnboundKey::new(cipher, &key).ok().map(LessSafeKey::new)
}

/// The fragments of one body.
struct Channel {
    key: LessSafeKey,
    nonce: [u8; NONCE_BYTES],
}

impl Channel {
    async fn open(secret: &str, salt: &[u8], algorithm: u8, nonce: &[u8]) -> Option<Channel> {
        let _one_at_a_time = DERIVATIONS.acquire().await.ok()?;
        let (secret, salt) = (secret.as_bytes().to_vec(), salt.to_vec());
        let key = service::tasks::spawn_blocking(move || derive_key(&secret, &salt, algorithm)).await.ok()??;
        Some(Channel { key, nonce: nonce.try_into().ok()? })
    }

    fn nonce(&self, number: usize) -> Option<Nonce> {
        Nonce::try_assume_unique_for_key(&[&self.nonce[..], &u32::try_from(number).ok()?.to_le_bytes()].concat()).ok()
    }

    fn associated_data(&self, is_last: bool) -> Option<Aad<Vec<u8>>> {
        let mut tag = Vec::new();
        self.key.seal_in_place_append_tag(self.nonce(0)?, Aad::empty(), &mut tag).ok()?;
        Some(Aad::from([&[u8::from(is_last) << 7], &tag[..]].concat()))
    }
}

/// Returns `None` unless this secret has encrypted exactly this body.
pub(super) async fn decrypt(secret: &str, body: &[u8]) -> Option<Vec<u8>> {
    let (salt, rest) = body.split_at_checked(SALT_BYTES)?;
    let (algorithm, rest) = rest.split_first()?;
    let (nonce, fragments) = rest.split_at_checked(NONCE_BYTES).filter(|(_, fragments)| !fragments.is_empty())?;
    let channel = Channel::open(secret, salt, *algorithm, nonce).await?;
    let fragments = fragments.chunks(FRAGMENT_BYTES + TAG_BYTES);
    let (count, mut text) = (fragments.len(), Vec::new());
    for (number, fragment) in (1..).zip(fragments) {
        let data = channel.associated_data(number == count)?;
        text.extend_from_slice(channel.key.open_in_place(channel.nonce(number)?, data, &mut fragment.to_vec()).ok()?);
    }
    Some(text)
}

/// Encrypts a text that is not empty, with the only algorithm that every client reads.
pub(super) async fn encrypt(secret: &str, random: &[u8; RANDOM_BYTES], text: &[u8]) -> Option<Vec<u8>> {
    assert!(!text.is_empty(), "a body has a last fragment");
    let (salt, nonce) = random.split_at(SALT_BYTES);
    let channel = Channel::open(secret, salt, ARGON2_AES, nonce).await?;
    let fragments = text.chunks(FRAGMENT_BYTES);
    let (count, mut body) = (fragments.len(), [salt, &[ARGON2_AES], nonce].concat());
    for (number, fragment) in (1..).zip(fragments) {
        let (data, mut sealed) = (channel.associated_data(number == count)?, fragment.to_vec());
        channel.key.seal_in_place_append_tag(channel.nonce(number)?, data, &mut sealed).ok()?;
        body.extend(sealed);
    }
    Some(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_whole_body_is_decrypted() {
        let text = vec![7; FRAGMENT_BYTES + 1];
        let body = encrypt("secret", &[1; RANDOM_BYTES], &text).await.expect("there is memory");
        assert_eq!(decrypt("secret", &body).await, Some(text));
        for bytes in [0, RANDOM_BYTES + 1, RANDOM_BYTES + 1 + FRAGMENT_BYTES + TAG_BYTES] {
            assert_eq!(decrypt("secret", &body[..bytes]).await, None, "{bytes}");
        }
    }
}
