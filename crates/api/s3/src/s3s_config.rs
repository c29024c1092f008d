//! The settings of `s3s`. Its checks that this crate makes itself are switched off.

use crate::query::Query;
use crate::receive::OBJECT_BYTES_MAX;
use crate::signature::{Signing, UNSIGNED_HEADERS};
use s3s::config::{S3Config, StaticConfigProvider};
use std::sync::{Arc, LazyLock};

/// Maximum size of an XML request body.
const XML_BYTES_MAX: usize = 4 << 20;

/// The settings for most requests.
pub static COMMON: LazyLock<Arc<StaticConfigProvider>> = LazyLock::new(|| provider_of(common()));

/// The settings for forms, whose signature is valid until their policy expires.
pub static FORM: LazyLock<Arc<StaticConfigProvider>> = LazyLock::new(|| {
    let mut config = common();
    config.presigned_url_max_skew_time_secs = u32::MAX;
    provider_of(config)
});

fn common() -> S3Config {
    let mut config = S3Config::default();
    config.xml_max_body_size = XML_BYTES_MAX;
    config.post_object_max_file_size = OBJECT_BYTES_MAX;
    // `receive.rs` has the same limit, and its error states the sizes.
    config.put_object_max_size = None;
    // Uploads pass through the route of `withheld.rs`. The admin API has its own limit.
    config.custom_route_max_body_size = None;
    config.normalize_content_length = false;
    config.enable_sig_v2 = true;
    // Version 2 does not sign `x-id`, so the holder of a presigned URL could choose the operation with it.
    config.operation_id_routing = false;
    config.unsigned_amz_header_allowlist = UNSIGNED_HEADERS.map(str::to_owned).into();
    config
}

fn provider_of(config: S3Config) -> Arc<StaticConfigProvider> {
    Arc::new(StaticConfigProvider::new(Arc::new(config)))
}

/// The settings for a request whose signed `x-amz-*` query parameters were copied into its headers. `None` if [`COMMON`] fits.
///
/// `s3s` would refuse the copies as unsigned. `signature::prepare` has checked the headers that the client sent.
pub fn for_copied_headers(query: &Query, signing: Signing) -> Option<Arc<StaticConfigProvider>> {
    if !matches!(signing, Signing::HeaderV4 | Signing::UrlV4) {
        return None;
    }
    let names = query.pairs().filter(|(name, _)| signing.is_header(name)).map(|(name, _)| name.to_ascii_lowercase());
    let mut names = names.filter(|name| name.starts_with("x-amz-") && !UNSIGNED_HEADERS.contains(&&**name)).peekable();
    names.peek()?;
    let mut config = common();
    config.unsigned_amz_header_allowlist.extend(names);
    Some(provider_of(config))
}
