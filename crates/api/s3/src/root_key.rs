//! The root key: an access key from the settings that has all permissions, whatever the ACL rules of users say.
//!
//! Deliberately not a user: it cannot log in over other protocols, and it is never stored with the data.

use config::{SettingId, Settings};

const ID: SettingId = SettingId::of("s3-root-user");
const SECRET: SettingId = SettingId::of("s3-root-password");

/// Whether there is a root key. Unsigned requests then never have the permissions of the user `default`.
pub fn is_set(settings: &Settings) -> bool {
    !settings.text(ID).is_empty()
}

/// The ID of the root key; empty if there is none.
pub fn id(settings: &Settings) -> String {
    settings.text(ID)
}

/// The secret of the root key, if this is its ID.
pub fn secret_of(settings: &Settings, id: &str) -> Option<String> {
    (!id.is_empty() && settings.text(ID) == id).then(|| settings.text(SECRET))
}
