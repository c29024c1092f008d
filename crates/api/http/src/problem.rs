//! Error responses: problem documents (RFC 9457), and the status of each error.
//!
//! ```text
//! {"type":"about:blank","title":"Conflict","status":409,"code":"WRONGTYPE","detail":"Operation against a key …","error":"WRONGTYPE Operation …"}
//! ```
//!
//! `code` is the first word of a command's error, if a command failed. `error` is code and text together, as Redis
//! sends them: clients of hosted Redis services read it for every kind of error. One function maps codes to
//! statuses. An API whose clients expect others has a function of its own.

use crate::response::{Response, reason};
use base::json::put_string;
use service::executor::{CallError, ErrorCode, ErrorReply};
use std::io::Write;

/// The status for a command's error.
pub fn status_of(error: &ErrorReply) -> u16 {
    use ErrorCode as Code;
    match error.code() {
        Code::NoAuth | Code::WrongPass => 401,
        Code::Locked | Code::NoPerm => 403,
        Code::Marker
        | Code::NoBlob
        | Code::NoBucket
        | Code::NoGroup
        | Code::NoJob
        | Code::NoScript
        | Code::NoUpload
        | Code::NoVersion => 404,
        Code::ExecAbort if error.cause().is_some_and(|cause| status_of(&cause) == 507) => 507,
        Code::BucketExists
        | Code::BucketState
        | Code::BusyGroup
        | Code::BusyKey
        | Code::ExecAbort
        | Code::InProgress
        | Code::NoLock
        | Code::NoPart
        | Code::NotBusy
        | Code::NotEmpty
        | Code::Offset
        | Code::TooLate
        | Code::Unkillable
        | Code::WrongType => 409,
        Code::Precondition => 412,
        Code::TooLarge => 413,
        Code::Throttled => 429,
        Code::Busy
        | Code::ClusterDown
        | Code::Loading
        | Code::MasterDown
        | Code::NoRepl
        | Code::NoReplicas
        | Code::Paused
        | Code::ReadOnly
        | Code::TryAgain
        | Code::Unblocked => 503,
        Code::Uncertain => 500,
        Code::MaxLen | Code::Misconf | Code::Oom | Code::Quota => 507,
        Code::Err | Code::Other if matches!(error.detail(), b"no such key" | b"index out of range") => 404,
        // The same request never succeeds, wherever the slots are.
        Code::CrossShard | Code::CrossSlot | Code::Err | Code::NoFile | Code::Other => 400,
    }
}

/// Turns NOBLOB and NOBUCKET into `None`.
pub fn unless_absent<T>(result: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match result {
        Err(CallError::Reply(error)) if matches!(error.code(), ErrorCode::NoBlob | ErrorCode::NoBucket) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns an error reply as a value, unless it is CLUSTERDOWN, TRYAGAIN or QUOTA. An API that reports errors as 404 must not do so for these.
pub fn unless_down<T>(result: Result<T, CallError>) -> Result<Result<T, ErrorReply>, CallError> {
    match result {
        Err(CallError::Reply(error))
            if !matches!(error.code(), ErrorCode::ClusterDown | ErrorCode::TryAgain | ErrorCode::Quota) =>
        {
            Ok(Err(error))
        }
        result => result.map(Ok),
    }
}

/// Responds with a problem document. This replaces the previous contents of the response.
pub fn refuse<'a>(response: &'a mut Response, status: u16, detail: &str) -> &'a mut Response {
    put(response, status, None, detail.as_bytes())
}

/// Responds with a problem document for a command's error.
pub fn refuse_error<'a>(response: &'a mut Response, error: &ErrorReply) -> &'a mut Response {
    put(response, status_of(error), Some(error.code_name()), error.detail());
    if error.code() == ErrorCode::Throttled { response.header("retry-after", "1") } else { response }
}

fn put<'a>(response: &'a mut Response, status: u16, code: Option<&str>, detail: &[u8]) -> &'a mut Response {
    response.status(status).header("content-type", "application/problem+json");
    let body = response.body();
    // Writing to memory cannot fail.
    let _ = write!(body, "{{\"type\":\"about:blank\",\"title\":\"{}\",\"status\":{status}", reason(status));
    if let Some(code) = code {
        let _ = write!(body, ",\"code\":\"{code}\"");
    }
    body.extend_from_slice(b",\"detail\":");
    let detail = String::from_utf8_lossy(detail);
    put_string(body, &detail);
    body.extend_from_slice(b",\"error\":");
    put_string(body, &format!("{} {detail}", code.unwrap_or("ERR")));
    body.extend_from_slice(b"}\n");
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_come_to_statuses() {
        for (error, status) in [
            ("WRONGTYPE Operation against a key holding the wrong kind of value", 409),
            ("ERR no such key", 404),
            ("ERR index out of range", 404),
            ("ERR syntax error", 400),
            ("NOPERM no", 403),
            ("OOM", 400),
            ("lower case", 400),
            ("", 400),
        ] {
            assert_eq!(status_of(&ErrorReply::new(error)), status, "{error}");
        }
    }

    #[test]
    fn a_problem_names_what_was_wrong() {
        let mut response = Response::new();
        refuse_error(&mut response, &ErrorReply::new(b"WRONGTYPE a \"b\""));
        let body = String::from_utf8(response.buffered_part().to_vec()).expect("text");
        assert_eq!(
            body,
            "{\"type\":\"about:blank\",\"title\":\"Conflict\",\"status\":409,\"code\":\"WRONGTYPE\",\"detail\":\"a \\\"b\\\"\",\
             \"error\":\"WRONGTYPE a \\\"b\\\"\"}\n"
        );
    }
}
