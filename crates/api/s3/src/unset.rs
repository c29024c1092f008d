//! The settings that no bucket can have. Tools read them all to describe a bucket, so they get the answer for a setting that is off.

use crate::api::Api;
use hyper::StatusCode;
use s3s::dto::{
    GetBucketAccelerateConfigurationInput, GetBucketAccelerateConfigurationOutput, GetBucketEncryptionInput,
    GetBucketEncryptionOutput, GetBucketLoggingInput, GetBucketLoggingOutput, GetBucketReplicationInput,
    GetBucketReplicationOutput, GetBucketRequestPaymentInput, GetBucketRequestPaymentOutput, GetBucketWebsiteInput,
    GetBucketWebsiteOutput, Payer,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result};

async fn not_found<T>(api: &Api, bucket: &str, code: S3ErrorCode) -> S3Result<T> {
    api.stat(bucket).await?;
    let mut error = S3Error::with_message(code, "the bucket has no such configuration");
    error.set_status_code(StatusCode::NOT_FOUND);
    Err(error)
}

pub async fn encryption(
    api: &Api,
    request: S3Request<GetBucketEncryptionInput>,
) -> S3Result<S3Response<GetBucketEncryptionOutput>> {
    not_found(api, &request.input.bucket, S3ErrorCode::ServerSideEncryptionConfigurationNotFoundError).await
}

pub async fn replication(
    api: &Api,
    request: S3Request<GetBucketReplicationInput>,
) -> S3Result<S3Response<GetBucketReplicationOutput>> {
    not_found(api, &request.input.bucket, S3ErrorCode::ReplicationConfigurationNotFoundError).await
}

pub async fn website(
    api: &Api,
    request: S3Request<GetBucketWebsiteInput>,
) -> S3Result<S3Response<GetBucketWebsiteOutput>> {
    not_found(api, &request.input.bucket, S3ErrorCode::NoSuchWebsiteConfiguration).await
}

pub async fn acceleration(
    api: &Api,
    request: S3Request<GetBucketAccelerateConfigurationInput>,
) -> S3Result<S3Response<GetBucketAccelerateConfigurationOutput>> {
    api.stat(&request.input.bucket).await?;
    Ok(S3Response::new(GetBucketAccelerateConfigurationOutput::default()))
}

pub async fn logging(
    api: &Api,
    request: S3Request<GetBucketLoggingInput>,
) -> S3Result<S3Response<GetBucketLoggingOutput>> {
    api.stat(&request.input.bucket).await?;
    Ok(S3Response::new(GetBucketLoggingOutput::default()))
}

pub async fn payer(
    api: &Api,
    request: S3Request<GetBucketRequestPaymentInput>,
) -> S3Result<S3Response<GetBucketRequestPaymentOutput>> {
    api.stat(&request.input.bucket).await?;
    Ok(S3Response::new(GetBucketRequestPaymentOutput { payer: Some(Payer::from_static(Payer::BUCKET_OWNER)) }))
}
