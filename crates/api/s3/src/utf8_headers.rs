//! Response headers that are not ASCII, such as `Content-Disposition: attachment; filename="Résumé.pdf"`.
//!
//! `s3s` converts text to a header value only if it is ASCII. So other text bypasses it, as a header of the response.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use s3s::S3Request;
use s3s::dto::GetObjectInput;

/// Converts text that may be any UTF-8. `None` if it has a control character.
pub fn value_of(text: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).ok()
}

/// The header for a field of an output, if `s3s` cannot write the field.
fn value_instead_of(text: &str) -> Option<HeaderValue> {
    if text.is_ascii() { None } else { value_of(text) }
}

/// Moves a field of an output into `headers`, if `s3s` cannot write it.
pub fn take<T>(headers: &mut HeaderMap, name: &'static str, field: &mut Option<T>, text_of: fn(&T) -> &str) {
    if let Some(value) = field.as_ref().map(text_of).and_then(value_instead_of) {
        headers.insert(HeaderName::from_static(name), value);
        *field = None;
    }
}

/// The `response-*` parameters of a GET that `s3s` does not see, in the order of [`overrides_of`]. It is an extension of the request.
#[derive(Clone)]
struct HiddenOverrides([Option<String>; 5]);

fn overrides_of(input: &mut GetObjectInput) -> [&mut Option<String>; 5] {
    [
        &mut input.response_cache_control,
        &mut input.response_content_disposition,
        &mut input.response_content_encoding,
        &mut input.response_content_language,
        &mut input.response_content_type,
    ]
}

/// Removes the overrides that are not ASCII. `s3s` would refuse them before it calls the operation.
pub fn hide_overrides(request: &mut S3Request<GetObjectInput>) {
    let hidden = overrides_of(&mut request.input).map(|field| field.take_if(|text| value_instead_of(text).is_some()));
    if hidden.iter().any(Option::is_some) {
        request.extensions.insert(HiddenOverrides(hidden));
    }
}

/// Undoes [`hide_overrides`].
pub fn restore_overrides(request: &mut S3Request<GetObjectInput>) {
    let Some(HiddenOverrides(hidden)) = request.extensions.remove() else { return };
    for (field, text) in overrides_of(&mut request.input).into_iter().zip(hidden) {
        *field = text.or(field.take());
    }
}
