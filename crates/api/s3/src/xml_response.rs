//! Responses whose XML can contain control characters, such as a listing with the key `a\x01`.
//!
//! XML 1.0 forbids them, and `s3s` replaces such a response by an internal error. But many clients read it, and one key must not
//! make a whole bucket unlistable. So the XML is written here, and replaces that of an empty output afterwards.

use hyper::header::CONTENT_LENGTH;
use hyper::{Request, Response};
use s3s::service::S3Service;
use s3s::xml::{Serialize, Serializer};
use s3s::{Body, S3Error, S3Response, S3Result, s3_error};

/// An extension of a response: its body.
#[derive(Clone)]
struct Document(Vec<u8>);

/// Writes an XML document as `s3s` does.
pub fn document_of(root: &impl Serialize) -> S3Result<Vec<u8>> {
    let mut xml = Vec::new();
    let mut out = Serializer::new(&mut xml);
    out.decl().and_then(|()| root.serialize(&mut out)).map_err(S3Error::internal_error)?;
    Ok(xml)
}

/// Moves the output of an operation past `s3s`. Fields of the output that stand for headers are lost.
pub fn verbatim<T: Serialize + Default>(mut response: S3Response<T>) -> S3Result<S3Response<T>> {
    response.extensions.insert(Document(document_of(&std::mem::take(&mut response.output))?));
    Ok(response)
}

/// Lets `s3s` answer a request, and gives the response the XML that [`verbatim`] has written.
///
/// # Errors
/// `s3s` has refused the request, but cannot write its message, because that repeats a control character.
pub async fn call(service: &S3Service, request: Request<Body>) -> S3Result<Response<Body>> {
    let response = service.call(request).await;
    let mut response = response.map_err(|_| s3_error!(InvalidArgument, "an invalid value has a control character"))?;
    if let Some(Document(xml)) = response.extensions_mut().remove() {
        *response.body_mut() = Body::from(xml);
        response.headers_mut().remove(CONTENT_LENGTH);
    }
    Ok(response)
}
