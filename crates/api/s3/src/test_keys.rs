//! The access keys that test setups commonly use. Only `larder dev` accepts them, and they are never stored.
//!
//! Invariant: their secrets are well known, so they allow nothing that an unsigned request may not do. They stand for the
//! user `default` while it needs no password.

use config::Settings;

/// The keys of MinIO, moto and LocalStack. The secret of each is its ID.
const IDS: [&str; 3] = ["minioadmin", "testing", "test"];

/// The message for an access key that the server does not have.
pub fn refusal(settings: &Settings, id: &str) -> &'static str {
    if !settings.is_development() {
        "this access key is unknown or suspended; `larder keys add USER` creates one"
    } else if IDS.contains(&id) {
        "the test keys of `larder dev` work only while the user `default` has no password; `larder keys add USER` creates a key"
    } else {
        "`larder dev` does not know this access key, which the client may have taken from AWS_PROFILE, ~/.aws/credentials or \
         AWS_ACCESS_KEY_ID; use `minioadmin` as both access key and secret"
    }
}

/// The secret of a test key, if this is the ID of one and the server accepts them.
pub fn secret_of(settings: &Settings, id: &str) -> Option<&'static str> {
    IDS.into_iter().find(|known| settings.is_development() && *known == id)
}
