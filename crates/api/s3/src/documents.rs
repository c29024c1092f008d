//! Stores and reads the JSON documents that configure a bucket. The commands validate them.

use crate::access::RequiredAccess;
use crate::api::Api;
use commands::blobs::config::ConfigKind;
use s3s::{S3Result, s3_error};
use serde_json::Value;
use service::blob_io::random_id;
use service::executor::root;
use std::sync::Arc;

impl Api {
    /// The document of a kind, if the bucket has one.
    pub(super) async fn document(&self, bucket: &str, kind: ConfigKind) -> S3Result<Option<String>> {
        let args: [&[u8]; 4] = [b"BLOB", b"GETCONFIG", bucket.as_bytes(), kind.row().as_bytes()];
        let reply = self.run(RequiredAccess::Owner(bucket), &args).await?;
        Ok(reply.as_bytes().map(|text| String::from_utf8_lossy(text).into_owned()))
    }

    /// As [`Api::document`], for one that every client may read that may learn of the bucket.
    pub(super) async fn public_document(&self, bucket: &str, kind: ConfigKind) -> S3Result<Option<String>> {
        self.stat(bucket).await?;
        Ok(self.settings(bucket).await?.remove(kind.row()))
    }

    /// As [`Api::document`], parsed.
    pub(super) async fn parsed_document(&self, bucket: &str, kind: ConfigKind) -> S3Result<Option<Value>> {
        let parsed = self.document(bucket, kind).await?.map(|text| serde_json::from_str(&text));
        parsed.transpose().map_err(|_| s3_error!(InternalError, "the stored configuration is not JSON"))
    }

    /// Replaces a document.
    pub(super) async fn set_document(&self, bucket: &str, kind: ConfigKind, text: &str) -> S3Result<()> {
        let args: [&[u8]; 5] = [b"BLOB", b"SETCONFIG", bucket.as_bytes(), kind.row().as_bytes(), text.as_bytes()];
        // The command checks the ACL rules of the author for what the document does. A user's policy replaces those, except for
        // the queues of notifications.
        if kind != ConfigKind::Notification
            && self.is_granted_to_user(bucket, &args)?
            && let Some(request) = &mut self.executor.lock().await.session().s3_request
        {
            request.user = Some(Arc::clone(root()));
        }
        self.run(RequiredAccess::Owner(bucket), &args).await.map(drop)
    }

    /// Deletes a document, if there is one.
    pub(super) async fn delete_document(&self, bucket: &str, kind: ConfigKind) -> S3Result<()> {
        let args: [&[u8]; 4] = [b"BLOB", b"DELCONFIG", bucket.as_bytes(), kind.row().as_bytes()];
        self.run(RequiredAccess::Owner(bucket), &args).await.map(drop)
    }

    /// The ID that the client has given a rule, or a new one.
    pub(super) fn rule_id(&self, given: Option<String>) -> String {
        given.filter(|id| !id.is_empty()).unwrap_or_else(|| random_id(&self.server).to_string())
    }
}

/// The text of a document, without the members that are null.
pub fn compact(mut document: Value) -> String {
    remove_nulls(&mut document);
    document.to_string()
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(remove_nulls);
        }
        Value::Array(elements) => elements.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// The elements of an array. A document may have a single element instead of an array.
pub fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(elements) => elements,
        single => std::slice::from_ref(single),
    }
}

/// A string, or `None` for an absent member.
pub fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}
