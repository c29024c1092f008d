//! Decides which requests are administrative changes, whose author the server logs (`service::audit`).

use crate::api::Api;
use crate::query::Query;
use hyper::StatusCode;

/// The operations other than `PutBucket…` and `DeleteBucket…` that change permissions, settings or locks.
const OTHER_CHANGES: [&str; 5] =
    ["CreateBucket", "PutObjectAcl", "PutObjectLegalHold", "PutObjectLockConfiguration", "PutObjectRetention"];

/// The parameters of the admin API that are known not to be secrets.
const ADMIN_PARAMETERS: [&str; 8] =
    ["accessKey", "action", "bucket", "group", "name", "policyName", "status", "userOrGroup"];

impl Api {
    /// Begins to audit an operation of S3, if it is administrative. The signature must have been verified.
    pub(super) async fn audit_operation(&self, operation: &str) {
        if operation.starts_with("PutBucket")
            || operation.starts_with("DeleteBucket")
            || OTHER_CHANGES.contains(&operation)
        {
            let address = self.address.lock().clone();
            let subjects = [address.bucket.as_str(), address.key.as_str()];
            self.begin_audit(operation, &subjects[..if address.key.is_empty() { 1 } else { 2 }]).await;
        }
    }

    /// As [`Api::audit_operation`], for a request of the admin API that changes something.
    pub(super) async fn audit_admin_request(&self, endpoint: &str, query: &Query) {
        let subjects: Vec<&str> = ADMIN_PARAMETERS.iter().filter_map(|name| query.get(name)).collect();
        self.begin_audit(endpoint, &subjects).await;
    }

    async fn begin_audit(&self, name: &str, subjects: &[&str]) {
        let requester = self.requester();
        let request = self.executor.lock().await.audit_request("s3", requester.account(), name, subjects);
        *self.audited.lock() = Some(request);
    }

    /// Ends the audit of the current request, if it has one. `status` is `None` if it gets no response.
    pub(super) fn end_audit(&self, status: Option<StatusCode>) {
        let request = self.audited.lock().take();
        request.inspect(|request| request.finish(status.map(|status| status.as_u16())));
    }
}
