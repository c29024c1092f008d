//! Buckets and their settings: owner, tags and ACLs.

use crate::access::{OWNER_ENFORCED, RequiredAccess, creation_time, is_public};
use crate::api::{Api, bad_request};
use crate::checksums::PART_CHECKSUMS_BYTES_MAX;
use crate::listing::owner_named;
use crate::objects::timestamp;
use crate::properties::{tagging, tags_text};
use crate::purge;
use crate::versions::{Target, VERSION_ID};
use commands::blobs::config::ConfigKind;
use hyper::header::HeaderValue;
use s3s::dto::{
    AccessControlPolicy, Bucket, BucketCannedACL, CreateBucketInput, CreateBucketOutput, DeleteBucketInput,
    DeleteBucketOutput, DeleteBucketTaggingInput, DeleteBucketTaggingOutput, DeleteObjectTaggingInput,
    DeleteObjectTaggingOutput, GetBucketAclInput, GetBucketAclOutput, GetBucketLocationInput, GetBucketLocationOutput,
    GetBucketTaggingInput, GetBucketTaggingOutput, GetObjectAclInput, GetObjectAclOutput, GetObjectTaggingInput,
    GetObjectTaggingOutput, Grant, Grantee, HeadBucketInput, HeadBucketOutput, ListBucketsInput, ListBucketsOutput,
    ObjectCannedACL, Owner, Permission, PutBucketAclInput, PutBucketAclOutput, PutBucketTaggingInput,
    PutBucketTaggingOutput, PutObjectAclInput, PutObjectAclOutput, PutObjectTaggingInput, PutObjectTaggingOutput, Type,
};
use s3s::{S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use service::executor::root;
use wire::value::Value;

/// The region that the server reports for every bucket.
pub const REGION: &str = "us-east-1";
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED_USERS: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";

/// Validates a canned ACL. `private` is stored as an empty string.
fn canned(name: &str) -> S3Result<&str> {
    match name {
        "private" | "bucket-owner-read" | "bucket-owner-full-control" => Ok(""),
        // These grant access to services of AWS.
        "aws-exec-read" | "log-delivery-write" => Ok(""),
        "public-read" | "public-read-write" | "authenticated-read" => Ok(name),
        _ => Err(s3_error!(InvalidArgument, "there is no such canned ACL")),
    }
}

/// The canned ACL that these grants amount to.
fn canned_of(policy: &AccessControlPolicy, owner: &str) -> S3Result<&'static str> {
    if policy.owner.as_ref().and_then(|stated| stated.id.as_deref()).is_some_and(|id| !id.is_empty() && id != owner) {
        return Err(s3_error!(AccessDenied, "an ACL cannot change the owner"));
    }
    let (mut reads, mut writes, mut signed_read) = (false, false, false);
    for grant in policy.grants.iter().flatten() {
        let Some(grantee) = &grant.grantee else { return Err(s3_error!(MalformedACLError)) };
        let permission = grant.permission.as_ref().map(Permission::as_str);
        match (grantee.uri.as_deref(), grantee.id.as_deref(), permission) {
            (None, Some(id), Some("FULL_CONTROL")) if id == owner => {}
            (Some(ALL_USERS), _, Some("READ")) => reads = true,
            (Some(ALL_USERS), _, Some("WRITE")) => writes = true,
            (Some(AUTHENTICATED_USERS), _, Some("READ")) => signed_read = true,
            _ => return Err(s3_error!(NotImplemented, "grants for single users are rules of ACL SETUSER")),
        }
    }
    match (reads, writes, signed_read) {
        (false, false, false) => Ok(""),
        (true, false, _) => Ok("public-read"),
        (true, true, _) => Ok("public-read-write"),
        (false, false, true) => Ok("authenticated-read"),
        (false, true, _) => Err(s3_error!(NotImplemented, "who may write may read")),
    }
}

/// The canned ACL that a request sets, by its header or by its body.
fn requested<'r>(header: Option<&'r str>, body: Option<&AccessControlPolicy>, owner: &str) -> S3Result<&'r str> {
    match (header, body) {
        (Some(name), None) => canned(name),
        (None, Some(policy)) => canned_of(policy, owner),
        (Some(_), Some(_)) => Err(s3_error!(UnexpectedContent, "a request has a canned ACL or grants, not both")),
        (None, None) => Err(s3_error!(MissingSecurityHeader, "the request has no access rules")),
    }
}

/// The grants that a canned ACL stands for.
fn grants(acl: Option<&str>, owner: &Owner) -> Vec<Grant> {
    let grant = |grantee: Grantee, permission| Grant {
        grantee: Some(grantee),
        permission: Some(Permission::from_static(permission)),
    };
    let empty_grantee = |type_| Grantee {
        display_name: None,
        email_address: None,
        id: None,
        type_: Type::from_static(type_),
        uri: None,
    };
    let group = |uri: &str| Grantee { uri: Some(uri.to_owned()), ..empty_grantee(Type::GROUP) };
    let user = Grantee {
        display_name: owner.display_name.clone(),
        id: owner.id.clone(),
        ..empty_grantee(Type::CANONICAL_USER)
    };
    let mut grants = Vec::new();
    if is_public(acl, true) {
        grants.push(grant(group(ALL_USERS), Permission::READ));
    }
    if acl == Some("public-read-write") {
        grants.push(grant(group(ALL_USERS), Permission::WRITE));
    }
    if acl == Some("authenticated-read") {
        grants.push(grant(group(AUTHENTICATED_USERS), Permission::READ));
    }
    grants.push(grant(user, Permission::FULL_CONTROL));
    grants
}

fn of_owner(owner: Option<&String>) -> Owner {
    owner_named(owner.map_or("default", String::as_str))
}

pub async fn create(api: &Api, request: S3Request<CreateBucketInput>) -> S3Result<S3Response<CreateBucketOutput>> {
    let input = request.input;
    let tags = input.create_bucket_configuration.and_then(|configuration| configuration.tags);
    let tags = tags_text(&tags.unwrap_or_default())?;
    let acl = canned(input.acl.as_ref().map_or("private", BucketCannedACL::as_str))?;
    // Such a name is not a valid host name. A bucket that was created over another API keeps working.
    let is_invalid_host = input.bucket.contains(".-") || input.bucket.contains("-.");
    if is_invalid_host && api.settings(&input.bucket).await.is_err() {
        return Err(s3_error!(InvalidBucketName, "the name has a dot beside a hyphen"));
    }
    // The other kinds of ownership differ only in who owns an object. Here that is always the owner of the bucket.
    let is_enforced = input.object_ownership.is_some_and(|ownership| ownership.as_str() == OWNER_ENFORCED);
    if is_enforced && !acl.is_empty() {
        return Err(bad_request("InvalidBucketAclWithObjectOwnership", "a bucket with BucketOwnerEnforced has no ACL"));
    }
    let has_lock = input.object_lock_enabled_for_bucket == Some(true);
    match api.create_bucket(&input.bucket, acl, &tags, is_enforced, has_lock).await {
        Ok(()) => {}
        Err(error) if *error.code() == S3ErrorCode::BucketAlreadyExists => {
            // Creating one's own bucket again changes nothing.
            let settings = api.settings(&input.bucket).await?;
            if !api.is_own_bucket(&input.bucket, &settings).await? {
                return Err(error);
            }
            let setting = |name: &str| settings.get(name).map_or("", String::as_str);
            let lacks_lock = has_lock && !settings.contains_key(ConfigKind::ObjectLock.row());
            if lacks_lock || setting("acl") != acl || (!tags.is_empty() && setting("tags") != tags) {
                return Err(s3_error!(
                    BucketAlreadyOwnedByYou,
                    "you already own this bucket; it keeps its ACL, tags and object lock"
                ));
            }
        }
        Err(error) => return Err(error),
    }
    Ok(S3Response::new(CreateBucketOutput { location: Some(format!("/{}", input.bucket)), bucket_arn: None }))
}

pub async fn delete(api: &Api, request: S3Request<DeleteBucketInput>) -> S3Result<S3Response<DeleteBucketOutput>> {
    let bucket = request.input.bucket;
    let (is_forced, args): (_, [&[u8]; 3]) =
        (purge::is_requested(&request.headers)?, [b"BLOB", b"DROP", bucket.as_bytes()]);
    let removed = match api.run(RequiredAccess::Owner(&bucket), &args).await {
        Err(error) if is_forced && *error.code() == S3ErrorCode::BucketNotEmpty => {
            Box::pin(api.purge_bucket(&bucket)).await?;
            api.run(RequiredAccess::Owner(&bucket), &args).await?
        }
        removed => removed?,
    };
    if removed.integer() == 0 {
        return Err(s3_error!(NoSuchBucket));
    }
    Ok(S3Response::with_status(DeleteBucketOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn head(api: &Api, request: S3Request<HeadBucketInput>) -> S3Result<S3Response<HeadBucketOutput>> {
    let bucket = request.input.bucket;
    api.stat(&bucket).await?;
    Ok(S3Response::new(HeadBucketOutput { bucket_region: Some(REGION.to_owned()), ..Default::default() }))
}

pub async fn location(
    api: &Api,
    request: S3Request<GetBucketLocationInput>,
) -> S3Result<S3Response<GetBucketLocationOutput>> {
    let bucket = request.input.bucket;
    api.stat(&bucket).await?;
    Ok(S3Response::new(GetBucketLocationOutput { location_constraint: None }))
}

pub async fn list(api: &Api, request: S3Request<ListBucketsInput>) -> S3Result<S3Response<ListBucketsOutput>> {
    let input = request.input;
    let (prefix, after) = (input.prefix.unwrap_or_default(), input.continuation_token.unwrap_or_default());
    let count_max = input.max_buckets.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX);
    let mut names = api.own_buckets().await?;
    let is_here = input.bucket_region.is_none_or(|region| region == REGION);
    names.retain(|name| is_here && name.starts_with(&prefix) && after < *name);
    let next = names.get(count_max.saturating_sub(1)).filter(|_| count_max < names.len()).cloned();
    names.truncate(count_max);
    let mut buckets = Vec::new();
    for name in names {
        // A bucket that was deleted meanwhile is left out.
        let Ok(stat) = api.call_as(root(), &[b"BLOB", b"STAT", name.as_bytes()]).await else { continue };
        let created = creation_time(&stat);
        buckets.push(Bucket {
            bucket_arn: None,
            bucket_region: None,
            creation_date: created.map(timestamp),
            name: Some(name),
        });
    }
    let owner = Some(owner_named(&api.requester().name()));
    let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
    Ok(S3Response::new(ListBucketsOutput { buckets: Some(buckets), continuation_token: next, owner, prefix }))
}

impl Api {
    /// Runs BLOB STAT, which needs the permission to list the bucket.
    pub(super) async fn stat(&self, bucket: &str) -> S3Result<Value> {
        self.run(RequiredAccess::List(bucket), &[b"BLOB", b"STAT", bucket.as_bytes()]).await
    }

    /// Changes a setting of a bucket.
    pub(super) async fn set(&self, bucket: &str, name: &str, value: &str) -> S3Result<()> {
        let args: [&[u8]; 5] = [b"BLOB", b"SET", bucket.as_bytes(), name.as_bytes(), value.as_bytes()];
        self.run(RequiredAccess::Owner(bucket), &args).await.map(drop)
    }

    /// A setting of a bucket, for its owner.
    pub(super) async fn setting(&self, bucket: &str, name: &str) -> S3Result<Option<String>> {
        self.run(RequiredAccess::Owner(bucket), &[b"BLOB", b"SETTINGS", bucket.as_bytes()]).await?;
        Ok(self.settings(bucket).await?.remove(name))
    }

    async fn set_field(&self, target: Target<'_>, name: &str, value: &str) -> S3Result<()> {
        self.run(RequiredAccess::Owner(target.bucket), &target.command("FIELD", &[name, value]).slices())
            .await
            .map(drop)
    }
}

pub async fn acl(api: &Api, request: S3Request<GetBucketAclInput>) -> S3Result<S3Response<GetBucketAclOutput>> {
    let bucket = request.input.bucket;
    let acl = api.setting(&bucket, "acl").await?;
    let owner = api.owner_of(&bucket).await?;
    Ok(S3Response::new(GetBucketAclOutput { grants: Some(grants(acl.as_deref(), &owner)), owner: Some(owner) }))
}

pub async fn put_acl(api: &Api, request: S3Request<PutBucketAclInput>) -> S3Result<S3Response<PutBucketAclOutput>> {
    let input = request.input;
    let owner = api.owner_of(&input.bucket).await?.id.unwrap_or_default();
    let acl = requested(input.acl.as_ref().map(BucketCannedACL::as_str), input.access_control_policy.as_ref(), &owner)?;
    api.ensure_acl_applies(&input.bucket, acl).await?;
    api.set(&input.bucket, "acl", acl).await?;
    Ok(S3Response::new(PutBucketAclOutput::default()))
}

pub async fn object_acl(api: &Api, request: S3Request<GetObjectAclInput>) -> S3Result<S3Response<GetObjectAclOutput>> {
    let GetObjectAclInput { bucket, key, version_id, .. } = request.input;
    let acl = api.open(api.target(&bucket, &key, version_id.as_deref()).await?).await?.property("acl");
    let owner = of_owner(api.settings(&bucket).await?.get("owner"));
    let grants = Some(grants(acl.as_deref(), &owner));
    Ok(S3Response::new(GetObjectAclOutput { grants, owner: Some(owner), request_charged: None }))
}

pub async fn put_object_acl(
    api: &Api,
    request: S3Request<PutObjectAclInput>,
) -> S3Result<S3Response<PutObjectAclOutput>> {
    let input = request.input;
    let owner = api.owner_of(&input.bucket).await?.id.unwrap_or_default();
    let acl = requested(input.acl.as_ref().map(ObjectCannedACL::as_str), input.access_control_policy.as_ref(), &owner)?;
    api.ensure_acl_applies(&input.bucket, acl).await?;
    api.set_field(api.target(&input.bucket, &input.key, input.version_id.as_deref()).await?, ":acl", acl).await?;
    Ok(S3Response::new(PutObjectAclOutput::default()))
}

pub async fn tags(
    api: &Api,
    request: S3Request<GetBucketTaggingInput>,
) -> S3Result<S3Response<GetBucketTaggingOutput>> {
    match api.setting(&request.input.bucket, "tags").await? {
        Some(tags) => Ok(S3Response::new(GetBucketTaggingOutput { tag_set: tagging(Some(&tags)).tag_set })),
        None => Err(s3_error!(NoSuchTagSet, "the bucket has no tags")),
    }
}

pub async fn put_tags(
    api: &Api,
    request: S3Request<PutBucketTaggingInput>,
) -> S3Result<S3Response<PutBucketTaggingOutput>> {
    api.set(&request.input.bucket, "tags", &tags_text(&request.input.tagging.tag_set)?).await?;
    Ok(S3Response::with_status(PutBucketTaggingOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn delete_tags(
    api: &Api,
    request: S3Request<DeleteBucketTaggingInput>,
) -> S3Result<S3Response<DeleteBucketTaggingOutput>> {
    api.set(&request.input.bucket, "tags", "").await?;
    Ok(S3Response::with_status(DeleteBucketTaggingOutput::default(), hyper::StatusCode::NO_CONTENT))
}

pub async fn object_tags(
    api: &Api,
    request: S3Request<GetObjectTaggingInput>,
) -> S3Result<S3Response<GetObjectTaggingOutput>> {
    let GetObjectTaggingInput { bucket, key, version_id, .. } = request.input;
    let blob = api.open(api.target(&bucket, &key, version_id.as_deref()).await?).await?;
    let tag_set = tagging(blob.property("tags").as_deref()).tag_set;
    let version = api.version_id(&bucket, &blob).await.and_then(|id| HeaderValue::try_from(id).ok());
    let headers = version.map(|id| (VERSION_ID, id)).into_iter().collect();
    Ok(S3Response::with_headers(GetObjectTaggingOutput { tag_set, version_id: None }, headers))
}

pub async fn put_object_tags(
    api: &Api,
    request: S3Request<PutObjectTaggingInput>,
) -> S3Result<S3Response<PutObjectTaggingOutput>> {
    let PutObjectTaggingInput { bucket, key, tagging, version_id, .. } = request.input;
    let target = api.target(&bucket, &key, version_id.as_deref()).await?;
    let tags = tags_text(&tagging.tag_set)?;
    if PART_CHECKSUMS_BYTES_MAX < tags.len() {
        // Long tags and part checksums may not fit together.
        api.set_field(target, ":part-checksums", "").await?;
    }
    api.set_field(target, ":tags", &tags).await?;
    Ok(S3Response::new(PutObjectTaggingOutput { version_id: target.version.map(str::to_owned) }))
}

pub async fn delete_object_tags(
    api: &Api,
    request: S3Request<DeleteObjectTaggingInput>,
) -> S3Result<S3Response<DeleteObjectTaggingOutput>> {
    let DeleteObjectTaggingInput { bucket, key, version_id, .. } = request.input;
    let target = api.target(&bucket, &key, version_id.as_deref()).await?;
    api.set_field(target, ":tags", "").await?;
    let output = DeleteObjectTaggingOutput { version_id: target.version.map(str::to_owned) };
    Ok(S3Response::with_status(output, hyper::StatusCode::NO_CONTENT))
}
