//! The values of the S3 startup settings, and MinIO's environment variables for them.
//!
//! Deliberately not here: what the root key may do, and creating the buckets (`api-s3`).

use crate::load::{ConfigError, SettingsBuilder};
use crate::settings::Source;
use crate::{SettingId, secret_file};
use std::path::Path;

const ROOT_USER: SettingId = SettingId::of("s3-root-user");
const ROOT_PASSWORD: SettingId = SettingId::of("s3-root-password");
const BUCKETS: SettingId = SettingId::of("s3-buckets");

/// The variables of the root key. MinIO reads the second, older pair only if the first is unset.
const KEY_VARIABLES: [[&str; 2]; 2] =
    [["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"], ["MINIO_ACCESS_KEY", "MINIO_SECRET_KEY"]];
/// The other variables, and their settings. `MINIO_DEFAULT_BUCKETS` belongs to Bitnami's image.
const OTHER_VARIABLES: [(&str, SettingId); 3] = [
    ("MINIO_DEFAULT_BUCKETS", BUCKETS),
    ("MINIO_DOMAIN", SettingId::of("s3-domain")),
    ("MINIO_API_CORS_ALLOW_ORIGIN", SettingId::of("s3-cors-origins")),
];
/// Where MinIO looks for a secret file with a relative path.
const SECRETS_DIR: &str = "/run/secrets";

/// What unsigned requests may do in a bucket of `s3-buckets`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnonymousAccess {
    /// Nothing.
    None,
    /// List and read objects.
    Download,
    /// Store and delete objects.
    Upload,
    /// Both.
    Public,
}

/// Parses an item of `s3-buckets`, `name[:access]`.
fn bucket(word: &str) -> Result<(&str, AnonymousAccess), String> {
    let (name, access) = word.split_once(':').unwrap_or((word, "none"));
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        !label.is_empty() && label.bytes().all(is_allowed) && !label.starts_with('-') && !label.ends_with('-')
    };
    if !(3..=63).contains(&name.len()) || !name.split('.').all(is_label) || name.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err(format!("'{name}' is not a bucket name of 3 to 63 lowercase letters, digits, dots and hyphens"));
    }
    match access {
        "none" | "private" => Ok((name, AnonymousAccess::None)),
        "download" => Ok((name, AnonymousAccess::Download)),
        "upload" => Ok((name, AnonymousAccess::Upload)),
        "public" => Ok((name, AnonymousAccess::Public)),
        _ => Err(format!("the access '{access}' is not one of none, download, upload and public")),
    }
}

/// The buckets in the normalised text of `s3-buckets`.
pub fn startup_buckets(normal: &str) -> impl Iterator<Item = (&str, AnonymousAccess)> {
    normal.split(' ').filter_map(|word| bucket(word).ok())
}

/// Any number of `name[:access]`, separated by commas, semicolons or spaces.
pub(crate) fn buckets(text: &str, _current: &str) -> Result<String, String> {
    let words: Vec<&str> = text.split([' ', ',', ';']).filter(|word| !word.is_empty()).collect();
    words.iter().try_for_each(|word| bucket(word).map(drop))?;
    Ok(words.join(" "))
}

/// An access key ID that fits into the `Credential` of a signature, or nothing.
pub(crate) fn root_user(text: &str, _current: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/,=".contains(&byte);
    if text.is_empty() || ((3..=128).contains(&text.len()) && text.bytes().all(is_allowed)) {
        return Ok(text.to_owned());
    }
    Err("expected 3 to 128 ASCII characters, without spaces, slashes, commas and equals signs".to_owned())
}

/// A secret of at least 8 bytes, as in MinIO, or nothing.
pub(crate) fn root_password(text: &str, _current: &str) -> Result<String, String> {
    if (1..8).contains(&text.len()) { Err("expected at least 8 characters".to_owned()) } else { Ok(text.to_owned()) }
}

/// Whether this is one of MinIO's variables that Larder reads.
pub(crate) fn is_minio_variable(name: &str) -> bool {
    let plain = name.strip_suffix(secret_file::SUFFIX).unwrap_or(name);
    KEY_VARIABLES.as_flattened().contains(&plain) || OTHER_VARIABLES.iter().any(|(known, _)| *known == name)
}

/// The value of a variable. An empty one counts as unset.
fn find<'v>(variables: &'v [(String, String)], wanted: &str) -> Option<&'v str> {
    variables.iter().find(|(name, text)| name == wanted && !text.is_empty()).map(|(_, text)| text.as_str())
}

impl SettingsBuilder {
    /// Applies MinIO's variables if an S3 port is open. Larder's own settings take precedence.
    ///
    /// # Errors
    /// A value is invalid, or only half of the root key is set.
    pub(super) fn apply_minio_variables(&mut self, variables: &[(String, String)]) -> Result<(), ConfigError> {
        if ["s3-port", "s3-tls-port"].iter().any(|port| self.entries[SettingId::of(port).index()].value.number != 0) {
            let is_set = |name: &&str| {
                [String::new(), secret_file::SUFFIX.to_owned()]
                    .iter()
                    .any(|end| find(variables, &format!("{name}{end}")).is_some())
            };
            if let Some([user, password]) = KEY_VARIABLES.into_iter().find(|pair| pair.iter().any(is_set)) {
                self.apply_key_variable(variables, user, ROOT_USER)?;
                self.apply_key_variable(variables, password, ROOT_PASSWORD)?;
            }
            for (variable, id) in OTHER_VARIABLES {
                if let Some(text) = find(variables, variable).filter(|_| self.is_default(id)) {
                    self.take(id, text, Source::Environment(variable.to_owned()))?;
                }
            }
        }
        self.ensure_whole_root_key()
    }

    fn is_default(&self, id: SettingId) -> bool {
        self.entries[id.index()].source == Source::Default
    }

    /// As in MinIO, the variable that names a file takes precedence.
    fn apply_key_variable(
        &mut self,
        variables: &[(String, String)],
        variable: &str,
        id: SettingId,
    ) -> Result<(), ConfigError> {
        if !self.is_default(id) {
            return Ok(());
        }
        let file_variable = format!("{variable}{}", secret_file::SUFFIX);
        let Some(path) = find(variables, &file_variable) else {
            let source = Source::Environment(variable.to_owned());
            return find(variables, variable).map_or(Ok(()), |text| self.take(id, text, source));
        };
        let (source, mounted) = (Source::Environment(file_variable), Path::new(SECRETS_DIR).join(path));
        match secret_file::read(mounted.to_str().filter(|_| mounted.exists()).unwrap_or(path)) {
            Ok(text) => self.take(id, text.trim(), source),
            Err(reason) => Err(ConfigError::ValueRefused { name: id.row().name, source, reason }),
        }
    }

    fn ensure_whole_root_key(&self) -> Result<(), ConfigError> {
        let is_set = |id: SettingId| !self.entries[id.index()].value.text.is_empty();
        for (id, other, variable) in
            [(ROOT_USER, ROOT_PASSWORD, KEY_VARIABLES[0][1]), (ROOT_PASSWORD, ROOT_USER, KEY_VARIABLES[0][0])]
        {
            if is_set(id) && !is_set(other) {
                let reason = format!("a root key also needs `{}` or {variable}", other.row().name);
                let source = self.entries[id.index()].source.clone();
                return Err(ConfigError::ValueRefused { name: id.row().name, source, reason });
            }
        }
        Ok(())
    }
}
