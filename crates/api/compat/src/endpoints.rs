//! The endpoints of huststore's APIs: each API has a table of them, sorted by name.

use api_http::request::Method;

/// Only GET.
pub const GET: &[Method] = &[Method::Get];
/// Only POST.
pub const POST: &[Method] = &[Method::Post];
/// Arguments in the query, or one of them as the body.
pub const GET_POST: &[Method] = &[Method::Get, Method::Post];
/// As [`GET_POST`]. huststore's HA modules also take PUT.
pub const GET_PUT_POST: &[Method] = &[Method::Get, Method::Put, Method::Post];

/// A row of such a table.
pub trait Endpoint: 'static {
    /// The path after the API's prefix.
    fn name(&self) -> &'static str;
    /// The methods that it accepts.
    fn methods(&self) -> &'static [Method];
}

/// Finds the endpoint for a request.
///
/// # Errors
/// The status: there is no such endpoint (404), or it does not accept the method (405).
pub fn find<E: Endpoint>(endpoints: &'static [E], name: &str, method: Method) -> Result<&'static E, u16> {
    let index = endpoints.binary_search_by(|endpoint| endpoint.name().cmp(name)).map_err(|_| 404_u16)?;
    let endpoint = &endpoints[index];
    if endpoint.methods().contains(&method) { Ok(endpoint) } else { Err(405) }
}
