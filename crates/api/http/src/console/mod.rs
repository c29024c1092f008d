//! The web console, at `/`, with its scripts, style and fonts below `/console/`.
//!
//! ```text
//! GET / with Accept: text/html ─► page.html ─► /console/*.js ─► the native API, /v1, as the user who has logged in
//! ```
//!
//! The files are in the program and hold no data, so loading them needs no login. What the page shows comes from `/v1`, with
//! that API's checks. There is no session here: the page sends `Authorization` with each request, which pages of other
//! origins cannot do. `main.js` lists the scripts.
//!
//! The headers make a browser refuse scripts from anywhere but this server, scripts inside the page, and HTML that is
//! made from text (Trusted Types). So a name or a value that a client has stored cannot run as a script.
//!
//! All URLs are relative, so that a proxy can serve the console below a path.
//!
//! Deliberately not here: a build step. The browser loads the scripts as they are in the repository.
//!
//! Source: CSP Level 3; Trusted Types (W3C). The fonts are Atkinson Hyperlegible Next and Mono, under the SIL Open Font
//! License (`fonts.txt`). The chart library is uPlot, under the MIT License (`vendor/uPlot.txt`). `tests/jslint` pins its
//! version, and checks that the files in `vendor/` are unmodified.

use crate::context::RequestContext;
use crate::request::Method;
use crate::v1::conditions;
use base::checksum::crc32c;
use service::browser::Sandbox;

/// A file that browsers load.
struct File {
    /// Its path.
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
}

/// Rows of `FILES` for files in this folder.
macro_rules! files {
    ($($content_type:literal: $($name:literal)*;)*) => {
        &[$($(File {
            path: concat!("/console/", $name),
            content_type: $content_type,
            bytes: include_bytes!($name),
        },)*)*]
    };
}

const PAGE: File = File { path: "/", content_type: "text/html; charset=utf-8", bytes: include_bytes!("page.html") };

static FILES: &[File] = files! {
    "text/javascript; charset=utf-8":
        "paging.js" "queue_consumers.js" "queue_cron.js" "queue_exchanges.js" "queue_jobs.js"
        "queue_publish.js" "queue_sections.js" "queue_topology.js" "blob_access_keys.js" "blob_listing.js"
        "blob_metadata.js" "blob_names.js" "blob_selection.js" "blob_share.js" "blob_transfer.js"
        "main.js" "server.js" "dom.js" "format.js" "chart.js" "figures.js" "login.js" "overview.js" "finder.js" "keys.js"
        "names.js" "form.js" "keycreate.js" "keydelete.js" "keydownload.js" "elementsearch.js" "longtext.js"
        "groups.js" "pubsub.js" "users.js" "userform.js" "documents.js"
        "value.js" "text.js" "terminal.js" "queues.js" "blobs.js" "nodes.js" "activity.js" "slow.js" "used.js"
        "shards.js" "quotas.js" "queue_state.js" "storage.js" "json_tree.js" "quota_form.js" "bucket_settings.js"
        "bucket_document.js" "bucket_policy.js" "bucket_lifecycle.js" "blob_history.js" "cluster.js";
    "text/javascript; charset=utf-8": "findings.js" "health.js" "vendor/uPlot.iife.min.js";
    "text/css; charset=utf-8": "style.css" "vendor/uPlot.min.css";
    "image/svg+xml": "icon.svg";
    "font/woff2": "next.woff2" "mono.woff2";
    "text/plain; charset=utf-8": "fonts.txt" "vendor/uPlot.txt";
};

/// A browser asks again each time whether a file has changed, so a new version of the server never meets old scripts.
const HEADERS: &str = concat!(
    "cache-control: no-cache\r\n",
    "content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; ",
    "img-src 'self' blob: data:; media-src blob:; connect-src 'self'; base-uri 'none'; form-action 'none'; ",
    "frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'\r\n",
    "referrer-policy: no-referrer\r\n",
    "cross-origin-opener-policy: same-origin\r\n",
    "vary: accept\r\n",
);

/// Responds if it is for the console. Programs that do not ask for HTML get something else at `/`.
pub fn try_serve(ctx: &mut RequestContext<'_>) -> bool {
    let request = ctx.request;
    if !matches!(request.method, Method::Get | Method::Head) {
        return false;
    }
    let file = match request.path {
        "/" => request.header_text("accept").is_some_and(|types| types.contains("text/html")).then_some(&PAGE),
        path => FILES.iter().find(|file| file.path == path),
    };
    let Some(file) = file else { return false };
    let etag = format!("\"{:08x}-{}\"", crc32c(file.bytes), file.bytes.len());
    if conditions::hold(request, ctx.response, &etag, HEADERS) {
        ctx.response
            .header("content-type", file.content_type)
            .header("etag", etag)
            .lines(HEADERS)
            .sandbox(Sandbox::Off);
        ctx.response.body().extend_from_slice(file.bytes);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(name: &str) -> &'static str {
        let file = FILES.iter().find(|file| file.path.ends_with(name)).expect("it is served");
        std::str::from_utf8(file.bytes).expect("text")
    }

    #[test]
    fn every_script_is_served_and_loaded_by_the_page_at_once() {
        let page = std::str::from_utf8(PAGE.bytes).expect("text");
        for file in FILES.iter().filter(|file| file.content_type.starts_with("text/javascript")) {
            assert!(page.contains(&format!("\"{}\"", &file.path[1..])), "page.html preloads {}", file.path);
            for imported in text(file.path).split(" from \"./").skip(1) {
                let name = imported.split('"').next().unwrap_or_default();
                assert!(FILES.iter().any(|file| file.path == format!("/console/{name}")), "{name}");
            }
        }
    }

    #[test]
    fn nothing_makes_html_from_text_or_asks_another_server() {
        for file in FILES.iter().chain([&PAGE]).filter(|file| !file.content_type.starts_with("font")) {
            let Ok(text) = std::str::from_utf8(file.bytes) else { panic!("{} is text", file.path) };
            if file.path == "/console/fonts.txt" {
                continue;
            }
            for arg in
                ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "style=\"", "onclick=\""]
            {
                assert!(!text.contains(arg), "{}: {arg}", file.path);
            }
            // The first line of uPlot is a comment with its home page.
            let foreign = text.replace("http://www.w3.org/", "").replace("/*! https://github.com/leeoniya/uPlot", "");
            assert!(!foreign.contains("https://") && !foreign.contains("http://"), "{}", file.path);
        }
    }
}
