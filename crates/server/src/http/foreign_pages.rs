//! Refuses requests that foreign web pages send through a browser. A browser sends this machine whatever a page asks it
//! to. Without these checks, a page could delete the data of a developer's local server. It could also read the data,
//! by giving its own host name this machine's address (DNS rebinding).
//!
//! | a request | is refused |
//! |---|---|
//! | with an `Origin` that is neither the server's own nor one of `http-cors-origins` | always |
//! | that a browser marks as `cross-site` or `same-site` (`Sec-Fetch-Site`), without an `Origin` | except for the API's description and the console |
//! | of a browser that sends neither, to a path where GET changes data: hustdb's, or a command's such as `/v1/flushall` | always |
//! | that loads stored content as a script, for a page of this origin that sends no `Referer` | always |
//! | to a public name (`Host`), from this machine, without `Authorization` | unless `http-cors-origins` lists an origin of that name |
//!
//! Programs send none of these headers, and address this machine by an IP address, `localhost`, or a name without a
//! dot. If `http-cors-origins` contains `*`, everything is allowed.
//!
//! Source: the Fetch standard, "Fetch metadata request headers" (W3C). Redis closes connections that send `POST` or
//! `Host:` for the same reason.

use super::apis::{Visit, changes_by_get};
use super::problem::refuse;
use crate::config::SettingId;
use std::net::Ipv6Addr;

/// Pages without data, to which any site may link.
const PAGES: [&str; 3] = ["/", "/v1/docs", "/v1/openapi.json"];

/// Whether the last request came from a program: it had no browser headers, and addressed this machine by an IP
/// address, `localhost` or a name without a dot. Most requests on a connection repeat the same headers.
#[derive(Default)]
pub struct FromProgram(bool);

/// Whether the request comes from a page that is not allowed. If so, the answer says that.
///
/// # Cost
/// Tests a flag if a program repeats its headers. Otherwise looks up four headers and checks the host.
#[inline]
pub fn refuses(visit: &mut Visit<'_>) -> bool {
    (!visit.request.repeats_headers() || !visit.from_program.0) && refuses_unknown(visit)
}

fn refuses_unknown(visit: &mut Visit<'_>) -> bool {
    let host = visit.request.header_text("host").unwrap_or_default();
    let origin = visit.request.header_text("origin");
    let site = visit.request.header("sec-fetch-site");
    let says_nothing = origin.is_none() && site.is_none() && !is_public(host);
    *visit.from_program = FromProgram(says_nothing && !is_browser(visit));
    (!says_nothing || may_be_an_image(visit)) && refuses_page(visit, host, origin, site)
}

fn is_browser(visit: &Visit<'_>) -> bool {
    visit.request.header("user-agent").is_some_and(|agent| agent.starts_with(b"Mozilla/"))
}

/// Whether a browser requests a path where GET changes data, without saying for which page. Over plain HTTP, browsers
/// leave that out for any address but this machine's own.
fn may_be_an_image(visit: &Visit<'_>) -> bool {
    let request = &visit.request;
    request.header("origin").is_none()
        && request.header("sec-fetch-site").is_none()
        && is_browser(visit)
        && changes_by_get(visit)
}

/// Whether the console, or a `blob:` document that it made from a stored file, loads stored content as a script. Their
/// policy allows every script of this origin. Unlike the pages of an application behind the same proxy, they send no
/// `Referer`.
fn loads_stored_script(visit: &Visit<'_>, site: Option<&[u8]>) -> bool {
    let request = &visit.request;
    site == Some(b"same-origin")
        && matches!(request.header("sec-fetch-dest"), Some(b"script" | b"worker" | b"sharedworker" | b"serviceworker"))
        && request.header("referer").is_none()
        && !request.path.starts_with("/console/")
}

fn refuses_page(visit: &mut Visit<'_>, host: &str, origin: Option<&str>, site: Option<&[u8]>) -> bool {
    let allowed = visit.executor.server().settings.text(const { SettingId::of("http-cors-origins") });
    let allowed: Vec<&str> = allowed.split_whitespace().collect();
    let sender = Sender {
        host,
        origin,
        is_other_site: (matches!(site, Some(b"cross-site" | b"same-site")) || may_be_an_image(visit))
            && !PAGES.contains(&visit.request.path),
        must_use_own_host: visit.request.header("authorization").is_none()
            && visit.socket.peer().is_some_and(|peer| peer.is_loopback()),
    };
    let stored_script =
        || loads_stored_script(visit, site).then(|| "stored content may not run as a script".to_owned());
    let Some(why) = sender.refusal(&allowed).or_else(stored_script) else { return false };
    refuse(visit.answer, 403, &why);
    true
}

/// What a request says about the page that sent it. The S3 API applies the same rules.
pub struct Sender<'r> {
    /// The header `Host`.
    pub host: &'r str,
    /// The header `Origin`.
    pub origin: Option<&'r str>,
    /// Whether a page of another site may have sent it, if it has no origin.
    pub is_other_site: bool,
    /// Whether it is refused if it addresses a public name.
    pub must_use_own_host: bool,
}

impl Sender<'_> {
    /// Why the request is refused, if it is. `allowed` has the origins that may send requests.
    pub fn refusal(&self, allowed: &[&str]) -> Option<String> {
        let host = self.host;
        let is_listed = |found: &dyn Fn(&str) -> bool| allowed.iter().any(|origin| *origin == "*" || found(origin));
        match self.origin {
            Some(origin) if host_of(origin) != host && !is_listed(&|listed| listed == origin) => {
                Some(format!("pages of {origin} may not ask this server; http-cors-origins says which may"))
            }
            None if self.is_other_site && !is_listed(&|_| false) => {
                Some("pages of other sites may not ask this server; http-cors-origins says which may".to_owned())
            }
            _ if self.must_use_own_host && is_public(host) && !is_listed(&|listed| host_of(listed) == host) => {
                Some(format!(
                    "this server does not go by the name {host} on its own machine; http-cors-origins may list http://{host}"
                ))
            }
            _ => None,
        }
    }
}

/// The host name of an origin, with its port.
fn host_of(origin: &str) -> &str {
    origin.split_once("://").map_or(origin, |(_, host)| host)
}

/// Whether anybody could have registered this host name: it has a dot, is not an address, and does not belong to
/// `localhost`.
#[inline]
fn is_public(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => return rest.split(']').next().is_none_or(|address| address.parse::<Ipv6Addr>().is_err()),
        None => host.split(':').next().unwrap_or_default(),
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_address = name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    name.contains('.') && !is_address && !name.to_ascii_lowercase().ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_localhost_and_names_without_a_dot_are_nobodys_else() {
        for host in
            ["127.0.0.1:8080", "10.1.2.3", "[::1]:8080", "localhost", "localhost:1", "larder:8080", "a.localhost", ""]
        {
            assert!(!is_public(host), "{host}");
        }
        for host in
            ["a.example", "a.example:8080", "127.0.0.1.a.example", "[a.example]", "localhost.example.", "LOCALHOST.a"]
        {
            assert!(is_public(host), "{host}");
        }
    }
}
