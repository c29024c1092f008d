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
use budget::{Charge, Part, Promise};
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use std::num::NonZeroU32;
use tokio::sync::Semaphore;

const SALT_BYTES: usize = 32;
const NONCE_BYTES: usize = 8;
const FRAGMENT_BYTES: usize = 16 << 10;
const TAG_BYTES: usize = 16;

const ARGON2_AES: u8 = 0;
const ARGON2_CHACHA: u8 = 1;
const PBKDF2_AES: u8 = 2;
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(8192).expect("it is not zero");
const ARGON2_KIB: u32 = 64 << 10;

/// Argon2 takes 64 MiB, so only one key is derived at a time.
static DERIVATIONS: Semaphore = Semaphore::const_new(1);

/// Why a body cannot be decrypted or encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CipherFailure {
    /// The process lacks the memory for Argon2.
    NoMemory,
    /// This secret has not encrypted exactly this body.
    Invalid,
}

fn derive_key(secret: &[u8], salt: &[u8], algorithm: u8) -> Result<LessSafeKey, CipherFailure> {
    let mut key = [0; 32];
    match algorithm {
        ARGON2_AES | ARGON2_CHACHA => {
            // The measurement decides, because the share of this part is below 64 MiB on a small server.
            let bytes = ARGON2_KIB as usize * 1024;
            Part::Pages.make_room(bytes);
            let _promise = Promise::ask(bytes).ok_or(CipherFailure::NoMemory)?;
            let _memory = Charge::new(Part::Pages, bytes);
            let params = Params::new(ARGON2_KIB, 1, 4, Some(key.len())).expect("the constants are valid");
            let argon2 = Argon2::new(argon2::Algorithm::Argon2id, Version::V0x13, params);
            argon2.hash_password_into(secret, salt, &mut key).map_err(|_| CipherFailure::NoMemory)?;
        }
        PBKDF2_AES => pbkdf2::derive(PBKDF2_HMAC_SHA256, PBKDF2_ROUNDS, salt, secret, &mut key),
        _ => return Err(CipherFailure::Invalid),
    }
    let cipher = if algorithm == ARGON2_CHACHA { &CHACHA20_POLY1305 } else { &AES_256_GCM };
    Ok(LessSafeKey::new(UnboundKey::new(cipher, &key).expect("both ciphers have keys of 32 bytes")))
}

/// The fragments of one body.
struct Channel {
    key: LessSafeKey,
    nonce: [u8; NONCE_BYTES],
}

impl Channel {
    async fn open(
        secret: &str,
        salt: &[u8],
        algorithm: u8,
        nonce: [u8; NONCE_BYTES],
    ) -> Result<Channel, CipherFailure> {
        let turn = DERIVATIONS.acquire().await.expect("the semaphore is never closed");
        let (secret, salt) = (secret.as_bytes().to_vec(), salt.to_vec());
        let derive = move || {
            // The derivation goes on if its request is dropped.
            let _turn = turn;
            derive_key(&secret, &salt, algorithm)
        };
        let key = service::tasks::spawn_blocking(derive).await.map_err(|_| CipherFailure::NoMemory)??;
        Ok(Channel { key, nonce })
    }

    fn nonce(&self, number: usize) -> Option<Nonce> {
        Nonce::try_assume_unique_for_key(&[&self.nonce[..], &u32::try_from(number).ok()?.to_le_bytes()].concat()).ok()
    }

    fn associated_data(&self, is_last: bool) -> Option<Aad<Vec<u8>>> {
        let mut tag = Vec::new();
        self.key.seal_in_place_append_tag(self.nonce(0)?, Aad::empty(), &mut tag).ok()?;
        Some(Aad::from([&[u8::from(is_last) << 7], &tag[..]].concat()))
    }

    fn decrypt(&self, fragments: &[u8]) -> Option<Vec<u8>> {
        let fragments = fragments.chunks(FRAGMENT_BYTES + TAG_BYTES);
        let (count, mut text) = (fragments.len(), Vec::new());
        for (number, fragment) in (1..).zip(fragments) {
            let data = self.associated_data(number == count)?;
            text.extend_from_slice(self.key.open_in_place(self.nonce(number)?, data, &mut fragment.to_vec()).ok()?);
        }
        Some(text)
    }
}

/// The text of a body.
pub(super) async fn decrypt(secret: &str, body: &[u8]) -> Result<Vec<u8>, CipherFailure> {
    let Some((salt, [algorithm, rest @ ..])) = body.split_at_checked(SALT_BYTES) else {
        return Err(CipherFailure::Invalid);
    };
    let parts = rest.split_first_chunk().filter(|(_, fragments)| !fragments.is_empty());
    let (nonce, fragments) = parts.ok_or(CipherFailure::Invalid)?;
    Channel::open(secret, salt, *algorithm, *nonce).await?.decrypt(fragments).ok_or(CipherFailure::Invalid)
}

/// The key for one body, with the only algorithm that every client reads.
pub(super) struct Encryptor {
    salt: [u8; SALT_BYTES],
    channel: Channel,
}

impl Encryptor {
    /// Derives the key. `fill_random` provides the salt and the nonce.
    pub(super) async fn new(secret: &str, fill_random: impl Fn(&mut [u8])) -> Result<Encryptor, CipherFailure> {
        let (mut salt, mut nonce) = ([0; SALT_BYTES], [0; NONCE_BYTES]);
        fill_random(&mut salt);
        fill_random(&mut nonce);
        Ok(Encryptor { salt, channel: Channel::open(secret, &salt, ARGON2_AES, nonce).await? })
    }

    /// Encrypts a text that is not empty.
    pub(super) fn encrypt(self, text: &str) -> Vec<u8> {
        assert!(!text.is_empty(), "a body has a last fragment");
        let Encryptor { salt, channel } = self;
        let seal = |number, is_last, fragment: &[u8]| {
            let (data, mut sealed) = (channel.associated_data(is_last)?, fragment.to_vec());
            channel.key.seal_in_place_append_tag(channel.nonce(number)?, data, &mut sealed).ok().map(|()| sealed)
        };
        let fragments = text.as_bytes().chunks(FRAGMENT_BYTES);
        let (count, mut body) = (fragments.len(), [&salt[..], &[ARGON2_AES], &channel.nonce].concat());
        for (number, fragment) in (1..).zip(fragments) {
            body.extend(
                seal(number, number == count, fragment).expect("a text in memory has fewer than 2^32 fragments"),
            );
        }
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_whole_body_is_decrypted() {
        let text = "7".repeat(FRAGMENT_BYTES + 1);
        let body = Encryptor::new("secret", |random| random.fill(1)).await.expect("there is memory").encrypt(&text);
        assert_eq!(decrypt("secret", &body).await, Ok(text.into_bytes()));
        let head_bytes = SALT_BYTES + 1 + NONCE_BYTES;
        for bytes in [0, head_bytes, head_bytes + FRAGMENT_BYTES + TAG_BYTES] {
            assert_eq!(decrypt("secret", &body[..bytes]).await, Err(CipherFailure::Invalid), "{bytes}");
        }
    }
}
