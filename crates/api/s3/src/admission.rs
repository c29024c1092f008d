//! The checks between routing and an operation. `s3s` calls them after it has verified the signature.
//!
//! Deliberately not here: permissions, which are checked for each command (`access.rs`).

use crate::api::{Api, map_error};
use crate::forms::Form;
use crate::query::Query;
use crate::signature::Signing;
use crate::versions::{ensure_no_version, takes_version};
use crate::withheld::Withheld;
use crate::{options, signature_v2, utf8_headers};
use s3s::access::{S3Access, S3AccessContext};
use s3s::dto::GetObjectInput;
use s3s::{S3Request, S3Result, s3_error};
use std::sync::Arc;

const EXPECTED_OWNER: &str = "x-amz-expected-bucket-owner";

/// The checks of a connection, for `s3s`.
pub struct Admission(pub Arc<Api>);

impl Admission {
    async fn admit(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let (api, form) = (&self.0, request.extensions_mut().get::<Form>().cloned());
        let withheld = request.extensions_mut().get::<Withheld>().cloned();
        let signing = Signing::noted_in(request.extensions_mut());
        let (operation, headers, query) = (request.s3_op().name(), request.headers(), Query::of(request.uri())?);
        if (operation == "PostObject") != form.is_some() {
            return Err(s3_error!(MalformedPOSTRequest, "the Content-Type of the form cannot be read"));
        }
        api.audit_operation(operation).await;
        api.check_development_host(headers)?;
        let is_unsigned =
            request.credentials().is_none() && withheld.as_ref().is_none_or(|withheld| withheld.credentials.is_none());
        // Without CORS, a page cannot read what it loads from a presigned URL.
        if is_unsigned || (api.requester().has_test_key() && !matches!(operation, "GetObject" | "HeadObject")) {
            api.check_page(operation, request.method(), headers).await?;
        }
        api.ensure_slot()?;
        let only_deletes = operation.starts_with("Delete") || operation == "AbortMultipartUpload";
        if let Some(user) = api.requester().account().filter(|_| !only_deletes) {
            api.executor.lock().await.admit_request(user).map_err(|error| map_error(&error))?;
        }
        api.begin_operation(operation).await;
        options::check(operation, request.method(), headers, &query, signing)?;
        if signing == Signing::UrlV2 {
            signature_v2::check_url(operation, headers, &query)?;
        }
        ensure_no_version(query.get("versionId").filter(|_| !takes_version(operation)))?;
        let expected = match &form {
            Some(form) => {
                form.check_options()?;
                Some(form.field(EXPECTED_OWNER).to_owned())
            }
            None => headers.get(EXPECTED_OWNER).map(|owner| String::from_utf8_lossy(owner.as_bytes()).into_owned()),
        };
        let bucket = api.address.lock().bucket.clone();
        if matches!(operation, "CopyObject" | "CreateMultipartUpload" | "PostObject" | "PutObject") {
            let header = headers.get("x-amz-acl").and_then(|acl| acl.to_str().ok()).unwrap_or_default();
            let acls = form.as_ref().map_or([header, ""], |form| [form.field("acl"), form.field("x-amz-acl")]);
            for acl in acls {
                api.ensure_acl_applies(&bucket, acl).await?;
            }
        }
        api.ensure_owner(&bucket, expected.as_deref().filter(|owner| !owner.is_empty())).await
    }
}

#[async_trait::async_trait]
impl S3Access for Admission {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        self.admit(request).await.map_err(|error| self.0.annotate_error(error))
    }

    async fn get_object(&self, request: &mut S3Request<GetObjectInput>) -> S3Result<()> {
        utf8_headers::hide_overrides(request);
        Ok(())
    }
}
