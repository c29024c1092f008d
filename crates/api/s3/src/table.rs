//! The handler of each S3 operation. Each also needs a row in `options.rs`. All other operations get status 501.

use crate::api::Api;
use crate::query::Query;
use crate::{
    buckets, copy, cors, forms, lifecycle, listing, notifications, objects, policy, remove, uploads, withheld, xml_body,
};
use s3s::dto::{
    AbortMultipartUploadInput, AbortMultipartUploadOutput, CompleteMultipartUploadInput, CompleteMultipartUploadOutput,
    CopyObjectInput, CopyObjectOutput, CreateBucketInput, CreateBucketOutput, CreateMultipartUploadInput,
    CreateMultipartUploadOutput, DeleteBucketCorsInput, DeleteBucketCorsOutput, DeleteBucketInput,
    DeleteBucketLifecycleInput, DeleteBucketLifecycleOutput, DeleteBucketOutput, DeleteBucketPolicyInput,
    DeleteBucketPolicyOutput, DeleteBucketTaggingInput, DeleteBucketTaggingOutput, DeleteObjectInput,
    DeleteObjectOutput, DeleteObjectTaggingInput, DeleteObjectTaggingOutput, DeleteObjectsInput, DeleteObjectsOutput,
    GetBucketAclInput, GetBucketAclOutput, GetBucketCorsInput, GetBucketCorsOutput,
    GetBucketLifecycleConfigurationInput, GetBucketLifecycleConfigurationOutput, GetBucketLocationInput,
    GetBucketLocationOutput, GetBucketNotificationConfigurationInput, GetBucketNotificationConfigurationOutput,
    GetBucketPolicyInput, GetBucketPolicyOutput, GetBucketPolicyStatusInput, GetBucketPolicyStatusOutput,
    GetBucketTaggingInput, GetBucketTaggingOutput, GetBucketVersioningInput, GetBucketVersioningOutput,
    GetObjectAclInput, GetObjectAclOutput, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectInput,
    GetObjectOutput, GetObjectTaggingInput, GetObjectTaggingOutput, HeadBucketInput, HeadBucketOutput, HeadObjectInput,
    HeadObjectOutput, ListBucketsInput, ListBucketsOutput, ListMultipartUploadsInput, ListMultipartUploadsOutput,
    ListObjectVersionsInput, ListObjectVersionsOutput, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input,
    ListObjectsV2Output, ListPartsInput, ListPartsOutput, PutBucketAclInput, PutBucketAclOutput, PutBucketCorsInput,
    PutBucketCorsOutput, PutBucketLifecycleConfigurationInput, PutBucketLifecycleConfigurationOutput,
    PutBucketNotificationConfigurationInput, PutBucketNotificationConfigurationOutput, PutBucketPolicyInput,
    PutBucketPolicyOutput, PutBucketTaggingInput, PutBucketTaggingOutput, PutObjectAclInput, PutObjectAclOutput,
    PutObjectInput, PutObjectOutput, PutObjectTaggingInput, PutObjectTaggingOutput, UploadPartCopyInput,
    UploadPartCopyOutput, UploadPartInput, UploadPartOutput,
};
use s3s::{S3, S3Request, S3Response, S3Result};
use std::sync::Arc;

/// The API of a connection, for `s3s`.
pub struct Table(pub Arc<Api>);

macro_rules! table {
    ($($name:ident: $input:ident -> $output:ident = $handler:path;)*) => {
        #[async_trait::async_trait]
        impl S3 for Table {
            $(async fn $name(&self, mut request: S3Request<$input>) -> S3Result<S3Response<$output>> {
                withheld::restore(&mut request);
                let result = async {
                    xml_body::check(&request, &Query::of(&request.uri)?)?;
                    $handler(&self.0, request).await
                };
                result.await.map_err(|error| self.0.annotate_error(error))
            })*
        }
    };
}

table! {
    abort_multipart_upload: AbortMultipartUploadInput -> AbortMultipartUploadOutput = uploads::abort;
    complete_multipart_upload: CompleteMultipartUploadInput -> CompleteMultipartUploadOutput = uploads::complete;
    copy_object: CopyObjectInput -> CopyObjectOutput = copy::object;
    create_bucket: CreateBucketInput -> CreateBucketOutput = buckets::create;
    create_multipart_upload: CreateMultipartUploadInput -> CreateMultipartUploadOutput = uploads::create;
    delete_bucket: DeleteBucketInput -> DeleteBucketOutput = buckets::delete;
    delete_bucket_cors: DeleteBucketCorsInput -> DeleteBucketCorsOutput = cors::delete;
    delete_bucket_lifecycle: DeleteBucketLifecycleInput -> DeleteBucketLifecycleOutput = lifecycle::delete;
    delete_bucket_policy: DeleteBucketPolicyInput -> DeleteBucketPolicyOutput = policy::delete;
    delete_bucket_tagging: DeleteBucketTaggingInput -> DeleteBucketTaggingOutput = buckets::delete_tags;
    delete_object: DeleteObjectInput -> DeleteObjectOutput = remove::delete_object;
    delete_object_tagging: DeleteObjectTaggingInput -> DeleteObjectTaggingOutput = buckets::delete_object_tags;
    delete_objects: DeleteObjectsInput -> DeleteObjectsOutput = remove::delete_objects;
    get_bucket_acl: GetBucketAclInput -> GetBucketAclOutput = buckets::acl;
    get_bucket_cors: GetBucketCorsInput -> GetBucketCorsOutput = cors::get;
    get_bucket_lifecycle_configuration: GetBucketLifecycleConfigurationInput -> GetBucketLifecycleConfigurationOutput = lifecycle::get;
    get_bucket_location: GetBucketLocationInput -> GetBucketLocationOutput = buckets::location;
    get_bucket_notification_configuration: GetBucketNotificationConfigurationInput -> GetBucketNotificationConfigurationOutput = notifications::get;
    get_bucket_policy: GetBucketPolicyInput -> GetBucketPolicyOutput = policy::get;
    get_bucket_policy_status: GetBucketPolicyStatusInput -> GetBucketPolicyStatusOutput = policy::status;
    get_bucket_tagging: GetBucketTaggingInput -> GetBucketTaggingOutput = buckets::tags;
    get_bucket_versioning: GetBucketVersioningInput -> GetBucketVersioningOutput = buckets::versioning;
    get_object: GetObjectInput -> GetObjectOutput = objects::get;
    get_object_acl: GetObjectAclInput -> GetObjectAclOutput = buckets::object_acl;
    get_object_attributes: GetObjectAttributesInput -> GetObjectAttributesOutput = objects::attributes;
    get_object_tagging: GetObjectTaggingInput -> GetObjectTaggingOutput = buckets::object_tags;
    head_bucket: HeadBucketInput -> HeadBucketOutput = buckets::head;
    head_object: HeadObjectInput -> HeadObjectOutput = objects::head;
    list_buckets: ListBucketsInput -> ListBucketsOutput = buckets::list;
    list_multipart_uploads: ListMultipartUploadsInput -> ListMultipartUploadsOutput = uploads::list;
    list_object_versions: ListObjectVersionsInput -> ListObjectVersionsOutput = listing::list_object_versions;
    list_objects: ListObjectsInput -> ListObjectsOutput = listing::list_objects;
    list_objects_v2: ListObjectsV2Input -> ListObjectsV2Output = listing::list_objects_v2;
    list_parts: ListPartsInput -> ListPartsOutput = uploads::list_parts;
    put_bucket_acl: PutBucketAclInput -> PutBucketAclOutput = buckets::put_acl;
    put_bucket_cors: PutBucketCorsInput -> PutBucketCorsOutput = cors::put;
    put_bucket_lifecycle_configuration: PutBucketLifecycleConfigurationInput -> PutBucketLifecycleConfigurationOutput = lifecycle::put;
    put_bucket_notification_configuration: PutBucketNotificationConfigurationInput -> PutBucketNotificationConfigurationOutput = notifications::put;
    put_bucket_policy: PutBucketPolicyInput -> PutBucketPolicyOutput = policy::put;
    put_bucket_tagging: PutBucketTaggingInput -> PutBucketTaggingOutput = buckets::put_tags;
    put_object: PutObjectInput -> PutObjectOutput = forms::put;
    put_object_acl: PutObjectAclInput -> PutObjectAclOutput = buckets::put_object_acl;
    put_object_tagging: PutObjectTaggingInput -> PutObjectTaggingOutput = buckets::put_object_tags;
    upload_part: UploadPartInput -> UploadPartOutput = uploads::part;
    upload_part_copy: UploadPartCopyInput -> UploadPartCopyOutput = copy::part;
}
