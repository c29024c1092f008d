//! The actions that a policy can name, and the actions that each BLOB command performs.

use super::pattern::{Pattern, Syntax};
use crate::blobs::document::{ConfigKind, Invalid};

/// A set of actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Actions(u128);

/// What an action applies to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Object,
    Bucket,
    /// Changes who can access the bucket, or what happens to its objects. A policy can deny it, but not grant it.
    Administration,
    /// Only the policy of a user can name it.
    Account,
    /// The same, and it belongs to MinIO's admin API. Its name begins with `admin:`, and it has no resource.
    AdminApi,
}

use Class::{Account, AdminApi, Administration, Bucket, Object};

/// Each action, its class, and the subcommand of BLOB that a user must have in order to grant it.
const ACTIONS: &[(&str, Class, &str)] = &[
    ("AbortMultipartUpload", Object, "abort"),
    ("DeleteObject", Object, "del"),
    ("DeleteObjectTagging", Object, "field"),
    ("GetObject", Object, "open"),
    ("GetObjectAcl", Object, "open"),
    ("GetObjectAttributes", Object, "open"),
    ("GetObjectTagging", Object, "open"),
    ("ListMultipartUploadParts", Object, "parts"),
    ("PutObject", Object, "put"),
    ("PutObjectAcl", Object, "field"),
    ("PutObjectTagging", Object, "field"),
    ("BypassGovernanceRetention", Object, "bypass"),
    ("GetObjectLegalHold", Object, "open"),
    ("GetObjectRetention", Object, "open"),
    ("PutObjectLegalHold", Object, "hold"),
    ("PutObjectRetention", Object, "retain"),
    ("DeleteObjectVersion", Object, "delversion"),
    ("DeleteObjectVersionTagging", Object, "field"),
    ("GetObjectVersion", Object, "open"),
    ("GetObjectVersionAcl", Object, "open"),
    ("GetObjectVersionAttributes", Object, "open"),
    ("GetObjectVersionTagging", Object, "open"),
    ("PutObjectVersionAcl", Object, "field"),
    ("PutObjectVersionTagging", Object, "field"),
    ("DeleteBucket", Bucket, "drop"),
    ("GetBucketAcl", Bucket, "settings"),
    ("GetBucketCORS", Bucket, "settings"),
    ("GetBucketLocation", Bucket, "stat"),
    ("GetBucketNotification", Bucket, "getconfig"),
    ("GetBucketObjectLockConfiguration", Bucket, "stat"),
    ("GetBucketPolicy", Bucket, "getconfig"),
    ("GetBucketPolicyStatus", Bucket, "getconfig"),
    ("GetBucketTagging", Bucket, "settings"),
    ("GetBucketVersioning", Bucket, "stat"),
    ("GetLifecycleConfiguration", Bucket, "getconfig"),
    ("ListBucket", Bucket, "list"),
    ("ListBucketMultipartUploads", Bucket, "uploads"),
    ("ListBucketVersions", Bucket, "list"),
    ("PutBucketCORS", Bucket, "set"),
    ("PutBucketTagging", Bucket, "set"),
    ("DeleteBucketPolicy", Administration, ""),
    ("PutBucketAcl", Administration, ""),
    ("PutBucketNotification", Administration, ""),
    ("PutBucketObjectLockConfiguration", Administration, ""),
    ("PutBucketPolicy", Administration, ""),
    ("PutBucketVersioning", Administration, ""),
    ("PutLifecycleConfiguration", Administration, ""),
    ("CreateBucket", Account, ""),
    ("ForceDeleteBucket", Account, ""),
    ("HeadBucket", Account, ""),
    ("ListAllMyBuckets", Account, ""),
    ("ListenBucketNotification", Account, ""),
    ("ListenNotification", Account, ""),
    ("AddUserToGroup", AdminApi, ""),
    ("AttachUserOrGroupPolicy", AdminApi, ""),
    ("CreatePolicy", AdminApi, ""),
    ("CreateServiceAccount", AdminApi, ""),
    ("CreateUser", AdminApi, ""),
    ("DataUsageInfo", AdminApi, ""),
    ("DeletePolicy", AdminApi, ""),
    ("DeleteUser", AdminApi, ""),
    ("DisableGroup", AdminApi, ""),
    ("DisableUser", AdminApi, ""),
    ("EnableGroup", AdminApi, ""),
    ("EnableUser", AdminApi, ""),
    ("GetBucketQuota", AdminApi, ""),
    ("GetGroup", AdminApi, ""),
    ("GetPolicy", AdminApi, ""),
    ("GetUser", AdminApi, ""),
    ("ListGroups", AdminApi, ""),
    ("ListServiceAccounts", AdminApi, ""),
    ("ListUserPolicies", AdminApi, ""),
    ("ListUsers", AdminApi, ""),
    ("RemoveServiceAccount", AdminApi, ""),
    ("RemoveUserFromGroup", AdminApi, ""),
    ("ServerInfo", AdminApi, ""),
    ("ServiceRestart", AdminApi, ""),
    ("SetBucketQuota", AdminApi, ""),
    ("UpdatePolicyAssociation", AdminApi, ""),
    ("UpdateServiceAccount", AdminApi, ""),
];

/// The actions of MinIO for operations that Larder lacks, or that another action covers. They have no effect.
const IGNORED_ACTIONS: &[&str] = &[
    "DeleteBucketCors",
    "GetEncryptionConfiguration",
    "GetObjectVersionForReplication",
    "GetReplicationConfiguration",
    "PutEncryptionConfiguration",
    "PutObjectFanOut",
    "PutReplicationConfiguration",
    "ReplicateDelete",
    "ReplicateObject",
    "ReplicateTags",
    "ResetBucketReplicationState",
    "RestoreObject",
];

/// The set of the actions with these names, computed at compile time.
macro_rules! actions {
    ($($name:literal),+) => { const { Actions(0 $(| bit($name))+) } };
}

const fn bit(name: &str) -> u128 {
    let mut index = 0;
    while !ACTIONS[index].0.eq_ignore_ascii_case(name) {
        index += 1;
    }
    1 << index
}

/// Each action on the current version, and the one that takes its place in a request that names a version.
const BY_VERSION: [(Actions, Actions); 8] = [
    (actions!("DeleteObject"), actions!("DeleteObjectVersion")),
    (actions!("DeleteObjectTagging"), actions!("DeleteObjectVersionTagging")),
    (actions!("GetObject"), actions!("GetObjectVersion")),
    (actions!("GetObjectAcl"), actions!("GetObjectVersionAcl")),
    (actions!("GetObjectAttributes"), actions!("GetObjectVersionAttributes")),
    (actions!("GetObjectTagging"), actions!("GetObjectVersionTagging")),
    (actions!("PutObjectAcl"), actions!("PutObjectVersionAcl")),
    (actions!("PutObjectTagging"), actions!("PutObjectVersionTagging")),
];

impl Actions {
    pub(super) const NONE: Actions = Actions(0);
    pub(super) const ALL: Actions = Actions((1 << ACTIONS.len()) - 1);
    pub(super) const OF_ADMIN_API: Actions = Actions::of_class(AdminApi);
    /// The actions that the policy of a bucket can name.
    const OF_BUCKET_POLICY: Actions = Actions::ALL.without(Actions::of_class(Account)).without(Actions::OF_ADMIN_API);
    pub(super) const OF_OBJECTS: Actions = Actions::of_class(Object);
    pub(super) const ADMINISTRATION: Actions = Actions::of_class(Administration);
    /// The actions that have a prefix and a delimiter.
    pub(super) const LISTINGS: Actions = actions!("ListBucket", "ListBucketMultipartUploads", "ListBucketVersions");
    /// What it takes to repair a policy.
    pub(super) const ON_POLICY: Actions = actions!("DeleteBucketPolicy", "GetBucketPolicy", "PutBucketPolicy");
    /// These are granted only by their names. Otherwise wildcards that were written before they existed would grant them.
    pub(super) const ON_LOCKS: Actions =
        actions!("BypassGovernanceRetention", "PutObjectLegalHold", "PutObjectRetention");
    /// Releases without the feature `blob-versions` cannot read a policy that names only these.
    pub(super) const SINCE_VERSIONS: Actions = Actions::ON_LOCKS.with(actions!(
        "GetBucketObjectLockConfiguration",
        "GetObjectLegalHold",
        "GetObjectRetention",
        "PutBucketObjectLockConfiguration",
        "PutBucketVersioning"
    ));

    /// The same actions, for a request that names a version.
    fn by_version(self) -> Actions {
        let replaced = BY_VERSION.iter().filter(|(current, _)| self.overlaps(*current));
        replaced.fold(self, |actions, (current, by_version)| actions.without(*current).with(*by_version))
    }

    const fn of_class(class: Class) -> Actions {
        let (mut bits, mut index) = (0, 0);
        while index < ACTIONS.len() {
            bits |= ((ACTIONS[index].1 as u8 == class as u8) as u128) << index;
            index += 1;
        }
        Actions(bits)
    }

    /// These actions, and the same for requests that name a version. MinIO does not distinguish them.
    pub(super) fn with_versions(self) -> Actions {
        self.with(self.by_version())
    }

    /// The actions that a name such as `s3:Get*` matches, in any case. Also returns whether it matches an ignored one.
    fn matching(name: &str) -> Result<(Actions, bool), Invalid> {
        let syntax = Syntax { has_wildcards: true, has_variables: false };
        let pattern = Pattern::parse(&name.to_ascii_lowercase(), syntax)?;
        let matches = |action: &str, class| {
            let service = if class == AdminApi { "admin" } else { "s3" };
            pattern.matches(format!("{service}:{}", action.to_ascii_lowercase()).as_bytes(), None)
        };
        let bits = ACTIONS.iter().enumerate().filter(|(_, row)| matches(row.0, row.1)).map(|(index, _)| 1 << index);
        Ok((Actions(bits.sum()), IGNORED_ACTIONS.iter().any(|action| matches(action, Account))))
    }

    /// The actions that a name matches in the policy of a bucket.
    pub(super) fn parse(name: &str) -> Result<Actions, Invalid> {
        match Actions::matching(name)?.0.0 & Actions::OF_BUCKET_POLICY.0 {
            0 => Err(format!("the action {name:?} is not supported")),
            bits => Ok(Actions(bits)),
        }
    }

    /// The actions that a name matches in the policy of a user. There may be none, if it is about something that Larder lacks.
    pub(super) fn parse_for_users(name: &str, allows: bool) -> Result<Actions, Invalid> {
        let (actions, is_ignored) = Actions::matching(name)?;
        let service = name.split_once(':').map_or("", |(service, _)| service);
        match service {
            "admin" | "kms" | "sts" | "s3tables" => Ok(actions),
            _ if !is_ignored && actions == Actions::NONE => Err(format!("the action {name:?} is not supported")),
            // Only a name that begins with `admin:` can make an administrator.
            _ if allows => Ok(actions.without(Actions::OF_ADMIN_API)),
            _ => Ok(actions),
        }
    }

    pub(super) const fn with(self, other: Actions) -> Actions {
        Actions(self.0 | other.0)
    }

    /// The other actions of a bucket's policy.
    pub(super) const fn complement(self) -> Actions {
        Actions::OF_BUCKET_POLICY.without(self)
    }

    pub(super) const fn without(self, other: Actions) -> Actions {
        Actions(self.0 & !other.0)
    }

    pub(super) const fn overlaps(self, other: Actions) -> bool {
        self.0 & other.0 != 0
    }

    /// The subcommands of BLOB that these actions stand for. The actions must not be administrative.
    pub(super) fn subcommands(self) -> impl Iterator<Item = &'static str> {
        ACTIONS.iter().enumerate().filter(move |(index, _)| self.0 >> index & 1 != 0).map(|(_, row)| row.2)
    }

    /// The actions of an S3 operation, if they differ from those of its commands.
    fn of_operation(operation: &str) -> Option<Actions> {
        Some(match operation {
            "DeleteObjectTagging" => actions!("DeleteObjectTagging"),
            "GetBucketAcl" => actions!("GetBucketAcl"),
            "GetBucketCors" => actions!("GetBucketCORS"),
            "GetBucketLocation" => actions!("GetBucketLocation"),
            "GetBucketPolicyStatus" => actions!("GetBucketPolicyStatus"),
            "GetBucketTagging" => actions!("GetBucketTagging"),
            "GetBucketVersioning" => actions!("GetBucketVersioning"),
            "GetObjectAcl" => actions!("GetObjectAcl"),
            "GetObjectAttributes" => actions!("GetObject", "GetObjectAttributes"),
            "GetObjectLegalHold" => actions!("GetObjectLegalHold"),
            "GetObjectLockConfiguration" => actions!("GetBucketObjectLockConfiguration"),
            "GetObjectRetention" => actions!("GetObjectRetention"),
            "GetObjectTagging" => actions!("GetObjectTagging"),
            "ListObjectVersions" => actions!("ListBucket", "ListBucketVersions"),
            "PutObjectTagging" => actions!("PutObjectTagging"),
            // A policy does not hide its bucket from the list of buckets.
            "ListBuckets" => Actions::NONE,
            _ => return None,
        })
    }
}

/// What a command does, in the terms of a policy.
pub(super) struct Access<'a> {
    /// `bucket` or `bucket/name`.
    pub(super) resource: Vec<u8>,
    /// `bucket/`, if a pattern such as `bucket/*` also matches the bucket.
    pub(super) alias: Option<Vec<u8>>,
    /// An Allow statement must match one action of each set. If there is no set, no policy can grant the command.
    pub(super) required: Vec<Actions>,
    /// A Deny statement for any of these refuses the command.
    pub(super) performed: Actions,
    /// The value of `s3:prefix`.
    pub(super) prefix: Option<&'a [u8]>,
    /// The value of `s3:delimiter`.
    pub(super) delimiter: Option<&'a [u8]>,
}

impl<'a> Access<'a> {
    /// Describes a BLOB command. `operation` is the S3 operation that runs it, or empty.
    pub(super) fn of(args: &[&'a [u8]], operation: &str) -> Access<'a> {
        let arg = |index: usize| args.get(index).copied().unwrap_or_default();
        let options = |from: usize| args.get(from..).unwrap_or_default();
        let mut access = Access {
            resource: arg(2).to_vec(),
            alias: None,
            required: Vec::new(),
            performed: Actions::NONE,
            prefix: None,
            delimiter: None,
        };
        let mut subcommand = arg(1).to_ascii_lowercase();
        if subcommand == b"bypass" {
            access.require(actions!("BypassGovernanceRetention"));
            subcommand = if arg(4).eq_ignore_ascii_case(b"RETAIN") { b"retain".into() } else { b"delversion".into() };
        }
        let names_version = match &subcommand[..] {
            b"get" | b"head" | b"open" => 4 < args.len(),
            b"field" => 6 < args.len(),
            other => other == b"delversion",
        };
        match &subcommand[..] {
            b"get" | b"head" | b"open" => access.require(actions!("GetObject")),
            b"accessed" => access.performed = actions!("GetObject"),
            b"begin" | b"check" => access.store(options(4)),
            b"commit" | b"put" => access.store(options(5)),
            b"part" => access.require(actions!("PutObject")),
            b"parts" => access.require(actions!("ListMultipartUploadParts")),
            b"abort" => access.require(actions!("AbortMultipartUpload")),
            b"del" | b"delversion" => access.require(actions!("DeleteObject")),
            b"hold" => access.require(actions!("PutObjectLegalHold")),
            b"retain" => access.require(actions!("PutObjectRetention")),
            b"versions" => access.list(actions!("ListBucket", "ListBucketVersions"), arg(3), options(4)),
            b"field" => access.change_field(arg(4), arg(5)),
            b"list" => access.list(actions!("ListBucket"), arg(3), options(4)),
            b"uploads" => access.list(actions!("ListBucketMultipartUploads"), arg(3), options(4)),
            b"stat" => access.list(actions!("ListBucket"), b"", &[]),
            // Their cursors contain names.
            b"expire" | b"files" => (access.performed, access.prefix) = (Actions::LISTINGS, Some(&[][..])),
            b"drop" => access.require(actions!("DeleteBucket")),
            b"settings" => {
                access.require(actions!("GetBucketAcl"));
                access.require(actions!("GetBucketCORS"));
                access.require(actions!("GetBucketTagging"));
            }
            b"set" => options(3).iter().step_by(2).for_each(|name| access.require(action_of_setting(name))),
            subcommand => access.require(action_of_config(subcommand, arg(3))),
        }
        if let Some(actions) = Actions::of_operation(operation) {
            (access.required, access.performed) = (vec![actions], actions);
        }
        if names_version {
            // Denying an action on the current version also denies it on the others. Allowing it does not allow that.
            access.required = access.required.into_iter().map(Actions::by_version).collect();
            access.performed = access.performed.with(access.performed.by_version());
        }
        if access.performed.overlaps(Actions::OF_OBJECTS) {
            access.resource.extend([b"/", arg(3)].concat());
        }
        access
    }

    /// As [`Access::of`], for the policies of a user, which follow MinIO.
    pub(super) fn for_users(args: &[&'a [u8]], operation: &str) -> Access<'a> {
        let is = |word: &str| args.get(1).is_some_and(|subcommand| subcommand.eq_ignore_ascii_case(word.as_bytes()));
        let mut access = Access::of(args, operation);
        if !access.performed.overlaps(Actions::OF_OBJECTS) {
            access.alias = Some([&access.resource[..], b"/"].concat());
        }
        let own = match operation {
            "ListenBucketNotification" => actions!("ListenBucketNotification", "ListenNotification"),
            "ForceDeleteBucket" => actions!("ForceDeleteBucket"),
            // As in MinIO, denying `HeadBucket` has no effect.
            "HeadBucket" => return Access { required: vec![actions!("HeadBucket", "ListBucket")], ..access },
            _ if is("create") => actions!("CreateBucket"),
            _ if is("buckets") => actions!("ListAllMyBuckets"),
            "ListBuckets" => actions!("GetBucketLocation", "ListBucket"),
            _ => return access,
        };
        access.required = vec![own];
        access.performed = own;
        let mut settings = args.get(3..).filter(|_| is("create")).unwrap_or_default();
        if let [b"OBJECTLOCK", rest @ ..] = settings {
            access.require(actions!("PutBucketObjectLockConfiguration"));
            access.require(actions!("PutBucketVersioning"));
            settings = rest;
        }
        if settings.chunks(2).any(|setting| matches!(setting, [b"acl", [_, ..]])) {
            access.require(actions!("PutBucketAcl"));
        }
        access
    }

    /// Describes a request to MinIO's admin API. Any of the named actions allows it.
    pub(super) fn of_admin_api(names: &[&str]) -> Access<'a> {
        let actions = Actions(names.iter().map(|name| bit(name)).sum());
        assert!(actions.without(Actions::OF_ADMIN_API) == Actions::NONE, "these are actions of the admin API");
        Access {
            resource: Vec::new(),
            alias: None,
            required: vec![actions],
            performed: actions,
            prefix: None,
            delimiter: None,
        }
    }

    /// Whether these actions are enough for it.
    pub(super) fn is_allowed_by(&self, allowed: Actions) -> bool {
        !self.required.is_empty() && self.required.iter().all(|one| allowed.overlaps(*one))
    }

    fn require(&mut self, actions: Actions) {
        if !self.required.contains(&actions) {
            self.required.push(actions);
        }
        self.performed = self.performed.with(actions);
    }

    fn store(&mut self, options: &[&[u8]]) {
        self.require(actions!("PutObject"));
        for option in each_option(options) {
            let [keyword, name, value] = option else { continue };
            let is_meta = keyword.eq_ignore_ascii_case(b"META");
            if is_meta && name.eq_ignore_ascii_case(b":acl") && !value.starts_with(b"bucket-owner-") {
                self.require(actions!("PutObjectAcl"));
            } else if is_meta && name.eq_ignore_ascii_case(b":tags") {
                self.performed = self.performed.with(actions!("PutObjectTagging"));
            }
        }
    }

    fn change_field(&mut self, name: &[u8], value: &[u8]) {
        if name.eq_ignore_ascii_case(b":acl") {
            self.require(actions!("PutObjectAcl"));
            // A user who makes an object public can read it afterwards.
            self.require(actions!("GetObject"));
        } else if !name.eq_ignore_ascii_case(b":tags") {
            self.require(actions!("PutObject"));
        } else if value.is_empty() {
            self.require(actions!("DeleteObjectTagging"));
        } else {
            self.require(actions!("PutObjectTagging"));
        }
    }

    fn list(&mut self, action: Actions, prefix: &'a [u8], options: &[&'a [u8]]) {
        self.require(action);
        self.prefix = Some(prefix);
        let delimiter = options.as_chunks::<2>().0.iter().rfind(|pair| pair[0].eq_ignore_ascii_case(b"DELIMITER"));
        self.delimiter = delimiter.map(|pair| pair[1]).filter(|delimiter| !delimiter.is_empty());
    }
}

/// Each option of a write: its keyword, followed by its values.
fn each_option<'o, 'a>(mut options: &'o [&'a [u8]]) -> impl Iterator<Item = &'o [&'a [u8]]> {
    std::iter::from_fn(move || {
        let is = |word: &str| options.first().is_some_and(|keyword| keyword.eq_ignore_ascii_case(word.as_bytes()));
        let count = if is("META") || is("PART") || is("RETAIN") { 3 } else { 2 - usize::from(is("WITHVERSION")) };
        options.split_off(..count)
    })
}

/// The subcommands whose permission a command also needs: the one that BYPASS runs, or those that set the lock of a new blob.
pub fn implied_subcommands(args: &[&[u8]]) -> Vec<&'static str> {
    let is = |word: &str| args.get(1).is_some_and(|subcommand| subcommand.eq_ignore_ascii_case(word.as_bytes()));
    let from = if is("begin") || is("check") { Some(4) } else { (is("commit") || is("put")).then_some(5) };
    let implied = |option: &[&[u8]]| {
        ["hold", "retain"].into_iter().find(|subcommand| option[0].eq_ignore_ascii_case(subcommand.as_bytes()))
    };
    if is("bypass") {
        return vec![args.get(4..5).and_then(implied).unwrap_or("delversion")];
    }
    each_option(from.and_then(|from| args.get(from..)).unwrap_or_default()).filter_map(implied).collect()
}

fn action_of_setting(name: &[u8]) -> Actions {
    match &name.to_ascii_lowercase()[..] {
        b"acl" | b"ownership" => actions!("PutBucketAcl"),
        // The owner can always replace the policy.
        b"owner" | b"owner-since" => actions!("PutBucketPolicy"),
        b"cors" => actions!("PutBucketCORS"),
        _ => actions!("PutBucketTagging"),
    }
}

fn action_of_config(subcommand: &[u8], kind: &[u8]) -> Actions {
    match (subcommand, ConfigKind::named(kind)) {
        (b"getconfig", Some(ConfigKind::Lifecycle)) => actions!("GetLifecycleConfiguration"),
        (b"getconfig", Some(ConfigKind::Notification)) => actions!("GetBucketNotification"),
        (b"getconfig", Some(ConfigKind::Versioning)) => actions!("GetBucketVersioning"),
        (b"getconfig", Some(ConfigKind::ObjectLock)) => actions!("GetBucketObjectLockConfiguration"),
        (b"getconfig", _) => actions!("GetBucketPolicy"),
        (b"delconfig" | b"setconfig", Some(ConfigKind::Lifecycle)) => actions!("PutLifecycleConfiguration"),
        (b"delconfig" | b"setconfig", Some(ConfigKind::Notification)) => actions!("PutBucketNotification"),
        (b"delconfig" | b"setconfig", Some(ConfigKind::Versioning)) => actions!("PutBucketVersioning"),
        (b"delconfig" | b"setconfig", Some(ConfigKind::ObjectLock)) => actions!("PutBucketObjectLockConfiguration"),
        (b"delconfig", _) => actions!("DeleteBucketPolicy"),
        (b"setconfig", _) => actions!("PutBucketPolicy"),
        // A subcommand that is missing above is never granted, and any Deny statement for the user refuses it.
        _ => actions!("PutBucketAcl"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_subcommand_on_a_bucket_has_its_actions() {
        let blob = crate::groups::table().find(b"blob").expect("it exists").spec;
        for spec in blob.subcommands.iter().filter(|spec| !["buckets", "create", "help"].contains(&spec.name)) {
            let access = Access::of(&[b"blob", spec.name.as_bytes(), b"box", b"x"], "");
            assert!(![Actions::NONE, actions!("PutBucketAcl")].contains(&access.performed), "{}", spec.name);
        }
    }
}
