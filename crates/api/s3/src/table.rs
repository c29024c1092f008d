//! The handler of each S3 operation. Each also needs a row in `options.rs`. All other operations get status 501.
//!
//! After its handler, a row names the fields of the input that have keys or a prefix. It ends with `=> verbatim` if the XML of
//! the output can have any stored text (`xml_response.rs`).

use crate::api::Api;
use crate::query::Query;
use crate::slashes::Slashed;
use crate::{
    buckets, copy, cors, forms, lifecycle, listing, locks, notifications, objects, policy, remove, unset, uploads,
    versions, withheld, xml_body, xml_response,
};
use config::SettingId;
use s3s::{S3, S3Request, S3Response, S3Result, dto};
use std::sync::Arc;

/// The API of a connection, for `s3s`.
pub struct Table(pub Arc<Api>);

macro_rules! table {
    ($($name:ident: $input:ident -> $output:ident = $handler:path $(, $slashed:ident)* $(=> $writer:ident)?;)*) => {
        #[async_trait::async_trait]
        impl S3 for Table {
            $(async fn $name(&self, mut request: S3Request<dto::$input>) -> S3Result<S3Response<dto::$output>> {
                withheld::restore(&mut request);
                $(if self.0.server.settings.number(const { SettingId::of("s3-strip-leading-slash") }) != 0 {
                    request.input.$slashed.strip_slashes();
                })*
                let result = async {
                    xml_body::check(&request, &Query::of(&request.uri)?)?;
                    $handler(&self.0, request).await$(.and_then(xml_response::$writer))?
                };
                result.await.map_err(|error| self.0.annotate_error(error))
            })*
        }
    };
}

table! {
    abort_multipart_upload: AbortMultipartUploadInput -> AbortMultipartUploadOutput = uploads::abort, key;
    complete_multipart_upload: CompleteMultipartUploadInput -> CompleteMultipartUploadOutput = uploads::complete, key;
    copy_object: CopyObjectInput -> CopyObjectOutput = copy::object, key, copy_source;
    create_bucket: CreateBucketInput -> CreateBucketOutput = buckets::create;
    create_multipart_upload: CreateMultipartUploadInput -> CreateMultipartUploadOutput = uploads::create, key;
    delete_bucket: DeleteBucketInput -> DeleteBucketOutput = buckets::delete;
    delete_bucket_cors: DeleteBucketCorsInput -> DeleteBucketCorsOutput = cors::delete;
    delete_bucket_lifecycle: DeleteBucketLifecycleInput -> DeleteBucketLifecycleOutput = lifecycle::delete;
    delete_bucket_policy: DeleteBucketPolicyInput -> DeleteBucketPolicyOutput = policy::delete;
    delete_bucket_tagging: DeleteBucketTaggingInput -> DeleteBucketTaggingOutput = buckets::delete_tags;
    delete_object: DeleteObjectInput -> DeleteObjectOutput = remove::delete_object, key;
    delete_object_tagging: DeleteObjectTaggingInput -> DeleteObjectTaggingOutput = buckets::delete_object_tags, key;
    delete_objects: DeleteObjectsInput -> DeleteObjectsOutput = remove::delete_objects, delete => verbatim;
    get_bucket_accelerate_configuration: GetBucketAccelerateConfigurationInput -> GetBucketAccelerateConfigurationOutput = unset::acceleration;
    get_bucket_acl: GetBucketAclInput -> GetBucketAclOutput = buckets::acl => verbatim;
    get_bucket_cors: GetBucketCorsInput -> GetBucketCorsOutput = cors::get => verbatim;
    get_bucket_encryption: GetBucketEncryptionInput -> GetBucketEncryptionOutput = unset::encryption;
    get_bucket_lifecycle_configuration: GetBucketLifecycleConfigurationInput -> GetBucketLifecycleConfigurationOutput = lifecycle::get => verbatim;
    get_bucket_location: GetBucketLocationInput -> GetBucketLocationOutput = buckets::location;
    get_bucket_logging: GetBucketLoggingInput -> GetBucketLoggingOutput = unset::logging;
    get_bucket_notification_configuration: GetBucketNotificationConfigurationInput -> GetBucketNotificationConfigurationOutput = notifications::get => verbatim;
    get_bucket_policy: GetBucketPolicyInput -> GetBucketPolicyOutput = policy::get;
    get_bucket_policy_status: GetBucketPolicyStatusInput -> GetBucketPolicyStatusOutput = policy::status;
    get_bucket_replication: GetBucketReplicationInput -> GetBucketReplicationOutput = unset::replication;
    get_bucket_request_payment: GetBucketRequestPaymentInput -> GetBucketRequestPaymentOutput = unset::payer;
    get_bucket_tagging: GetBucketTaggingInput -> GetBucketTaggingOutput = buckets::tags => verbatim;
    get_bucket_versioning: GetBucketVersioningInput -> GetBucketVersioningOutput = versions::get;
    get_bucket_website: GetBucketWebsiteInput -> GetBucketWebsiteOutput = unset::website;
    get_object: GetObjectInput -> GetObjectOutput = objects::get, key;
    get_object_acl: GetObjectAclInput -> GetObjectAclOutput = buckets::object_acl, key => verbatim;
    get_object_attributes: GetObjectAttributesInput -> GetObjectAttributesOutput = objects::attributes, key;
    get_object_legal_hold: GetObjectLegalHoldInput -> GetObjectLegalHoldOutput = locks::hold, key;
    get_object_lock_configuration: GetObjectLockConfigurationInput -> GetObjectLockConfigurationOutput = locks::configuration;
    get_object_retention: GetObjectRetentionInput -> GetObjectRetentionOutput = locks::retention, key;
    get_object_tagging: GetObjectTaggingInput -> GetObjectTaggingOutput = buckets::object_tags, key => verbatim;
    head_bucket: HeadBucketInput -> HeadBucketOutput = buckets::head;
    head_object: HeadObjectInput -> HeadObjectOutput = objects::head, key;
    list_buckets: ListBucketsInput -> ListBucketsOutput = buckets::list => verbatim;
    list_multipart_uploads: ListMultipartUploadsInput -> ListMultipartUploadsOutput = uploads::list, prefix => verbatim;
    list_object_versions: ListObjectVersionsInput -> ListObjectVersionsOutput = versions::list, prefix => verbatim;
    list_objects: ListObjectsInput -> ListObjectsOutput = listing::list_objects, prefix => verbatim;
    list_objects_v2: ListObjectsV2Input -> ListObjectsV2Output = listing::list_objects_v2, prefix => verbatim;
    list_parts: ListPartsInput -> ListPartsOutput = uploads::list_parts, key => verbatim;
    put_bucket_acl: PutBucketAclInput -> PutBucketAclOutput = buckets::put_acl;
    put_bucket_cors: PutBucketCorsInput -> PutBucketCorsOutput = cors::put;
    put_bucket_lifecycle_configuration: PutBucketLifecycleConfigurationInput -> PutBucketLifecycleConfigurationOutput = lifecycle::put;
    put_bucket_notification_configuration: PutBucketNotificationConfigurationInput -> PutBucketNotificationConfigurationOutput = notifications::put;
    put_bucket_policy: PutBucketPolicyInput -> PutBucketPolicyOutput = policy::put;
    put_bucket_tagging: PutBucketTaggingInput -> PutBucketTaggingOutput = buckets::put_tags;
    put_bucket_versioning: PutBucketVersioningInput -> PutBucketVersioningOutput = versions::put;
    put_object: PutObjectInput -> PutObjectOutput = forms::put, key;
    put_object_acl: PutObjectAclInput -> PutObjectAclOutput = buckets::put_object_acl, key;
    put_object_legal_hold: PutObjectLegalHoldInput -> PutObjectLegalHoldOutput = locks::put_hold, key;
    put_object_lock_configuration: PutObjectLockConfigurationInput -> PutObjectLockConfigurationOutput = locks::put_configuration;
    put_object_retention: PutObjectRetentionInput -> PutObjectRetentionOutput = locks::put_retention, key;
    put_object_tagging: PutObjectTaggingInput -> PutObjectTaggingOutput = buckets::put_object_tags, key;
    upload_part: UploadPartInput -> UploadPartOutput = uploads::part, key;
    upload_part_copy: UploadPartCopyInput -> UploadPartCopyOutput = copy::part, key, copy_source;
}
