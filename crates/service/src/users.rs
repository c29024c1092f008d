//! Loads the users at start: from the file that `aclfile` names, or from the setting `users`, and from
//! `amqp-default-user`.
//!
//! Deliberately not here: what users may do (`engine::acl`). Deliberately strict: if a file cannot be read in full,
//! the server does not start, because it would enforce fewer rules.

use crate::Server;
use config::users::as_file;
use config::{SettingId, Settings, text_file};
use datadir::data_dir;
use engine::acl::catalog::{Rows, USER, password_row, user_row};
use engine::acl::{Defaults, NamedUser, User, Users, foreign_rules, parse_users_for_log};
use engine::table;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;

const ACLFILE: SettingId = SettingId::of("aclfile");
const USERS: SettingId = SettingId::of("users");
/// A configured row with the name of the row of `amqp-default-user`. It is never part of the catalog.
pub(crate) const AMQP_USER_ROW: &[u8] = b"amqp-default-user";
const AMQP_USER: SettingId = SettingId::of("amqp-default-user");
const AMQP_PASSWORD: SettingId = SettingId::of("amqp-default-pass");
const S3_ROOT_USER: SettingId = SettingId::of("s3-root-user");
/// Variables with which some images of Redis and Valkey set the password. Applications often use them for another server, so
/// they are not applied.
const FOREIGN_PASSWORD_VARIABLES: [&str; 4] =
    ["REDIS_PASSWORD", "REDIS_PASSWORD_FILE", "VALKEY_PASSWORD", "VALKEY_PASSWORD_FILE"];
/// RabbitMQ's default name and password.
const GUEST: &str = "guest";

/// Why the configured users cannot be loaded.
#[derive(Debug)]
pub enum LoadError {
    /// Both `aclfile` and `users` are set.
    TwoSources,
    /// The ACL file at this path is missing, and cannot be created.
    CannotCreate(String, io::Error),
    /// The ACL file at this path cannot be read.
    CannotRead(String, io::Error),
    /// A line is invalid. The text of [`parse_users_for_log`] names it.
    InvalidLine(String),
    /// `amqp-default-user` names the user `default`, which has no password.
    AmqpUserIsDefault,
    /// `amqp-default-user` is not a valid name.
    AmqpUserHasSpaces,
    /// Other machines could connect to this address without a password.
    Unprotected(IpAddr),
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::TwoSources => f.write_str("define users in `aclfile` or in `users`, not in both"),
            LoadError::CannotCreate(path, source) => write!(f, "Error loading ACLs, creating file '{path}': {source}"),
            LoadError::CannotRead(path, source) => write!(f, "Error loading ACLs, opening file '{path}': {source}"),
            LoadError::InvalidLine(problem) => f.write_str(problem),
            LoadError::AmqpUserIsDefault => {
                f.write_str("`amqp-default-user` cannot set the password of the user `default`; use `requirepass`")
            }
            LoadError::AmqpUserHasSpaces => f.write_str("`amqp-default-user` must not contain spaces"),
            LoadError::Unprotected(address) => write!(
                f,
                "refusing to serve {address} while the user `default` needs no password: other machines can reach \
                 it; set a password or disable the user, or pass --allow-unprotected if the network is trusted"
            ),
        }
    }
}

impl std::error::Error for LoadError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            LoadError::CannotCreate(_, source) => Some(source),
            LoadError::CannotRead(_, source) => Some(source),
            _ => None,
        }
    }
}

/// Loads all users.
pub fn load(settings: &Settings) -> Result<Users, LoadError> {
    let password = settings.password().unwrap_or_default();
    let users = Users::new(table(), password.as_bytes());
    if let Some(named) = named_users(settings)? {
        users.begin_with(named, password.as_bytes());
    }
    if let Some(notice) = add_amqp_default_user(&users, settings)? {
        tracing::warn!("{notice}");
    }
    if !password.is_empty() && users.default_is_open() {
        tracing::warn!(
            "`requirepass` has no effect, and clients need no password: `aclfile` or `users` defines the user `default` \
             with `nopass`; remove that line"
        );
    }
    match settings.exposed_address() {
        Some(address) if users.default_is_open() => Err(LoadError::Unprotected(address)),
        _ => Ok(users),
    }
}

/// Warns if the ACL file with this text leaves the server open by omission, as an empty file does. `has_password` says
/// whether the user `default` needs a password if the file does not define it.
pub(crate) fn warn_if_default_is_missing(settings: &Settings, text: &str, has_password: bool) {
    let defines_default = text.lines().any(|line| line.split_whitespace().nth(1) == Some("default"));
    if !defines_default && !has_password {
        tracing::warn!(
            path = settings.text(ACLFILE),
            "clients need no password, because `aclfile` does not define the user `default`; add a line for it, such as \
             `user default off`, or set `requirepass`"
        );
    }
}

/// Says which passwords were given that do not protect the whole server, although the operator probably expects that.
/// Those that protect only one protocol are included if `with_partial`.
pub fn ineffective_passwords(server: &Server, with_partial: bool) -> Vec<String> {
    let settings = &server.settings;
    if settings.is_development() || !server.host().users().default_is_open() {
        return Vec::new();
    }
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let ignored = FOREIGN_PASSWORD_VARIABLES.into_iter().filter(is_set).map(|name| format!("{name} is ignored"));
    let partial = [
        (has_amqp_default_user(settings), "RABBITMQ_DEFAULT_USER or `amqp-default-user` protects only AMQP"),
        (!settings.text(S3_ROOT_USER).is_empty(), "MINIO_ROOT_USER or `s3-root-user` protects only the S3 port"),
    ];
    let partial = partial.into_iter().filter(|(is_given, _)| with_partial && *is_given);
    ignored.chain(partial.map(|(_, text)| text.to_owned())).collect()
}

/// Logs why a server that has loaded its users may be more open than intended.
pub fn warn_at_startup(server: &Server) {
    for problem in ineffective_passwords(server, true) {
        tracing::warn!(
            "{problem}, so Redis and HTTP clients need no password; set LARDER_REQUIREPASS or `requirepass`"
        );
    }
    let file = server.settings.text(ACLFILE);
    if let Some(text) = Some(file).filter(|file| !file.is_empty()).and_then(|file| text_file::read(file.as_ref()).ok())
    {
        warn_if_default_is_missing(&server.settings, &text, !server.host().users().default_is_open());
    }
}

/// The rows of the catalog that the configuration defines. The user `default` is among them only if it is listed.
/// `all_channels` replaces the setting `acl-pubsub-default`.
///
/// # Errors
/// As [`load`].
pub(crate) fn configured_rows(settings: &Settings, all_channels: bool) -> Result<Rows, LoadError> {
    let password = settings.password().unwrap_or_default();
    let named = parse_configured(settings, all_channels)?.unwrap_or_default();
    let lists_default = named.iter().any(|(name, _)| name == b"default");
    let users = Users::new(table(), password.as_bytes());
    users.begin_with(named, password.as_bytes());
    let added = amqp_default_user(settings).filter(|(name, _)| users.find(name.as_bytes()).is_none());
    let added = added.map(|(name, _)| (AMQP_USER_ROW.to_vec(), [USER, name.as_bytes()].concat()));
    // At startup, this has succeeded.
    _ = add_amqp_default_user(&users, settings);
    let listed = users.all().into_iter().filter(|(name, _)| lists_default || name != b"default");
    Ok(listed
        .map(|(name, user)| user_row(&name, &user))
        .chain([password_row(table(), password.as_bytes())])
        .chain(added)
        .collect())
}

/// Whether the settings name an administrator for AMQP. Its clients then always need a password.
pub fn has_amqp_default_user(settings: &Settings) -> bool {
    amqp_default_user(settings).is_some_and(|(name, password)| name != GUEST || password != GUEST)
}

/// The name and the password of `amqp-default-user`, if either is set.
fn amqp_default_user(settings: &Settings) -> Option<(String, String)> {
    let (name, password) = (settings.text(AMQP_USER), settings.text(AMQP_PASSWORD));
    let or_guest = |text: String| if text.is_empty() { GUEST.to_owned() } else { text };
    (!name.is_empty() || !password.is_empty()).then(|| (or_guest(name), or_guest(password)))
}

/// Adds the user of `amqp-default-user`. As in RabbitMQ, a user that is already defined stays as it is. Returns a
/// message for the log.
fn add_amqp_default_user(users: &Users, settings: &Settings) -> Result<Option<String>, LoadError> {
    let Some((name, password)) = amqp_default_user(settings) else { return Ok(None) };
    if name == "default" && users.default_is_open() {
        return Err(LoadError::AmqpUserIsDefault);
    }
    if name.contains(|letter: char| letter.is_whitespace() || letter == '\0') {
        return Err(LoadError::AmqpUserHasSpaces);
    }
    if users.find(name.as_bytes()).is_some() {
        return Ok(None);
    }
    // On an open server, `guest` logs in without a user of its own, which would outlive CONFIG SET requirepass.
    if password == GUEST && (name == GUEST || !users.default_is_open()) {
        return Ok(Some(format!(
            "the administrator `{name}` was not created, because its password would be `guest`; set another one in \
             RABBITMQ_DEFAULT_PASS or `amqp-default-pass`"
        )));
    }
    let notice = format!("created the administrator `{name}` of RABBITMQ_DEFAULT_USER or `amqp-default-user`");
    let mut all: Vec<NamedUser> = users.all().into_iter().map(|(name, user)| (name, (*user).clone())).collect();
    all.push((name.into_bytes(), User::unlimited(table(), password.as_bytes())));
    users.begin_with(all, b"");
    Ok(Some(notice))
}

/// Whether `acl-pubsub-default` gives new users every channel.
pub(crate) fn allows_all_channels(settings: &Settings) -> bool {
    settings.text(SettingId::of("acl-pubsub-default")) == "allchannels"
}

fn named_users(settings: &Settings) -> Result<Option<Vec<NamedUser>>, LoadError> {
    parse_configured(settings, allows_all_channels(settings))
}

fn parse_configured(settings: &Settings, all_channels: bool) -> Result<Option<Vec<NamedUser>>, LoadError> {
    let defaults = Defaults { table: table(), all_channels };
    let (file, lines) = (settings.text(ACLFILE), settings.text(USERS));
    match (file.is_empty(), lines.is_empty()) {
        (true, true) => Ok(None),
        (false, false) => Err(LoadError::TwoSources),
        (false, true) => {
            // With data there, a missing file is a mistake that would open the server.
            if !data_dir::holds_data(&settings.data_dir()) {
                create_if_missing(&file)?;
            }
            parse_users_for_log(&file, &read(&file)?, defaults).map(Some).map_err(LoadError::InvalidLine)
        }
        (true, false) => {
            warn_of_unknown_commands("users", &lines);
            parse_users_for_log("users", &as_file(&lines), defaults).map(Some).map_err(LoadError::InvalidLine)
        }
    }
}

/// A server without data begins with an empty file, which ACL SAVE fills. Only this user can read it: it will have hashes of passwords.
fn create_if_missing(path: &str) -> Result<(), LoadError> {
    match std::fs::File::options().write(true).create_new(true).mode(0o600).open(path) {
        Ok(_) => {
            tracing::warn!("{path} did not exist: it was created, without users");
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(LoadError::CannotCreate(path.to_owned(), error)),
    }
}

/// Reads the file at `path`. Rules that have no effect here are logged.
pub fn read(path: &str) -> Result<String, LoadError> {
    let text = text_file::read(path.as_ref()).map_err(|error| LoadError::CannotRead(path.to_owned(), error))?;
    warn_of_unknown_commands(path, &text);
    Ok(text)
}

fn warn_of_unknown_commands(source: &str, text: &str) {
    let rules = foreign_rules(table(), text);
    if !rules.is_empty() {
        let rules = rules.join(" ");
        tracing::warn!("{source}: rules for commands that larder does not have are kept but have no effect: {rules}");
    }
}

/// The users to store in the configuration. Those that only reflect `requirepass` or `amqp-default-user` are left out,
/// so that they keep following these settings.
pub fn explicit_users(users: &Users, settings: &Settings) -> Vec<NamedUser> {
    let listed = named_users(settings).ok().flatten().unwrap_or_default();
    let default = ("default".to_owned(), settings.password().unwrap_or_default());
    let mut all: Vec<NamedUser> = users.all().into_iter().map(|(name, user)| (name, (*user).clone())).collect();
    for (name, password) in std::iter::once(default).chain(amqp_default_user(settings)) {
        let implied = (name.into_bytes(), User::unlimited(table(), password.as_bytes()));
        if listed.iter().all(|(name, _)| *name != implied.0) {
            all.retain(|user| *user != implied);
        }
    }
    all
}

/// The new value of the setting `users` for these users; `None` if the current value means the same.
pub fn changed_setting(users: &Users, settings: &Settings) -> Option<String> {
    let password = settings.password().unwrap_or_default();
    let configured = Users::new(table(), password.as_bytes());
    if let Ok(Some(named)) = named_users(settings) {
        configured.begin_with(named, password.as_bytes());
    }
    let explicit = Users::new(table(), password.as_bytes());
    explicit.begin_with(explicit_users(users, settings), password.as_bytes());
    let wanted = as_setting(&explicit, &password);
    (as_setting(&configured, &password) != wanted).then_some(wanted)
}

/// Formats users for the setting. The default user is left out if it is as `password` defines it.
fn as_setting(users: &Users, password: &str) -> String {
    let plain = User::unlimited(table(), password.as_bytes());
    let named = users.all().into_iter().filter(|(name, user)| name != b"default" || **user != plain);
    let lines = named.map(|(name, user)| [&name[..], b" ", &user.describe()].concat());
    lines.map(|line| String::from_utf8_lossy(&line).into_owned()).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{Inputs, load as load_settings};

    fn with_flags(flags: &[(&str, &str)]) -> Settings {
        let flags = flags.iter().map(|(name, text)| (SettingId::of(name), (*text).to_owned())).collect();
        load_settings(Inputs { flags, ..Inputs::default() }).expect("settings of a test").settings
    }

    fn refused(flags: &[(&str, &str)]) -> String {
        load(&with_flags(flags)).expect_err("an error").to_string()
    }

    #[test]
    fn users_come_from_the_setting_and_go_back_into_it() {
        let users = load(&with_flags(&[("users", "bob on >pw +get ~a\n\n alice off"), ("requirepass", "x")]));
        let users = users.expect("good users");
        assert!(users.log_in(b"bob", b"pw").is_some() && users.log_in(b"default", b"x").is_some());
        let text = as_setting(&users, "x");
        assert!(text.starts_with("alice off resetchannels -@all\nbob on #"), "{text}");
        let again = load(&with_flags(&[("users", &text)])).expect("what was printed");
        assert_eq!(as_setting(&again, ""), text);
        assert!(as_setting(&users, "y").contains("default on #"), "a default user with rules of its own is kept");
    }

    #[test]
    fn users_are_rewritten_only_if_they_changed() {
        let settings = with_flags(&[("users", "bob on >pw +@read ~a\nalice off"), ("requirepass", "x")]);
        let users = load(&settings).expect("good users");
        assert_eq!(changed_setting(&users, &settings), None);
        users.begin_with(
            parse_users_for_log("users", "user bob on >other", Defaults { table: table(), all_channels: false })
                .expect("a user"),
            b"x",
        );
        let changed = changed_setting(&users, &settings).expect("bob has another password, and alice is gone");
        assert!(changed.starts_with("bob on #") && !changed.contains("alice"), "{changed}");
        let none = with_flags(&[]);
        assert_eq!(changed_setting(&load(&none).expect("nobody"), &none), None);
    }

    #[test]
    fn a_bad_file_is_refused_by_its_line() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let path = dir.path().join("users.acl");
        let path = path.to_str().expect("UTF-8");
        assert!(refused(&[("aclfile", "/no/such/folder/users.acl")]).contains("creating file"));
        let (old, new) = (dir.path().join("old"), dir.path().join("new"));
        std::fs::create_dir_all(old.join("journal")).expect("a folder");
        std::fs::write(old.join("journal/00000001.seg"), "data").expect("a file");
        let [old, new] = [old, new].map(|dir| dir.to_str().expect("UTF-8").to_owned());
        assert!(
            refused(&[("aclfile", path), ("data-dir", &old)]).contains("opening file"),
            "a server with data had users"
        );
        assert!(load(&with_flags(&[("aclfile", path), ("data-dir", &new)])).expect("a new server").default_is_open());
        std::fs::write(path, "user a on\nuser b +nosuch\n").expect("a file");
        let problem = refused(&[("aclfile", path)]);
        assert!(
            problem.ends_with(
                "users.acl:2: Error in applying operation '+nosuch': Unknown command or category name in ACL"
            ),
            "{problem}"
        );
        std::fs::write(path, "user a on >x +@all -sentinel -ft.search +@json\n").expect("a file");
        let users = load(&with_flags(&[("aclfile", path)])).expect("a file with rules about commands of others");
        assert!(as_setting(&users, "").ends_with("+@all -sentinel -ft.search +@json"), "{}", as_setting(&users, ""));
        std::fs::write(path, "\u{feff}user a on >x\r\n").expect("a file");
        let users = load(&with_flags(&[("aclfile", path)])).expect("a good file");
        assert!(users.default_is_open() && users.log_in(b"a", b"x").is_some());
        assert!(refused(&[("aclfile", path), ("users", "b on")]).contains("not in both"));
    }

    #[test]
    fn acl_rules_protect_a_server_as_a_password_does() {
        assert!(refused(&[("bind", "*"), ("users", "bob on >pw +@all")]).contains("needs no password"));
        assert!(load(&with_flags(&[("bind", "*"), ("users", "default off")])).is_ok());
    }
}
