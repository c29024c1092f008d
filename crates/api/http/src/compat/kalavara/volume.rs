//! kalavara's volume: the values themselves. Also registers this volume at another master.

use super::master::{self, Found};
use super::{BUCKET, Endpoint, NOT_ALLOWED, NOT_FOUND, key_of, say, volumes};
use crate::apis::{Admitted, Api, Uploading, Visit};
use crate::incoming::Incoming;
use crate::request::Method;
use crate::v1::blobs::{self, BlobPlace, ensure_bucket};
use config::SettingId;
use service::Server;
use service::executor::CallError;
use std::sync::Arc;
use std::time::Duration;

/// Time between two attempts to register.
const RETRY_TIME: Duration = Duration::from_secs(5);

pub(super) fn admit(visit: &mut Visit<'_>) -> Admitted {
    let endpoint = match visit.request.method {
        Method::Get => Endpoint::Read,
        Method::Delete => Endpoint::Remove,
        Method::Put | Method::Post => return Admitted::Streams(Uploading::KalavaraVolume),
        _ => {
            say(visit, NOT_ALLOWED);
            return Admitted::No;
        }
    };
    Admitted::Yes { api: Api::Kalavara(endpoint), body_bytes_max: 0, may_wait: false }
}

fn place<'v>(visit: &Visit<'v>) -> BlobPlace<'v> {
    BlobPlace::named(BUCKET, key_of(visit.request.path))
}

/// Whether this volume has the key. If not, the answer says so.
async fn has(visit: &mut Visit<'_>) -> Result<bool, CallError> {
    match master::look(visit).await? {
        Found::Here => return Ok(true),
        Found::Nowhere | Found::At(_) => say(visit, NOT_FOUND),
    }
    Ok(false)
}

/// GET.
pub(super) async fn read(visit: &mut Visit<'_>) -> Result<(), CallError> {
    if has(visit).await? { blobs::get(place(visit), visit).await } else { Ok(()) }
}

/// DELETE. After `?gone`, the master has removed the key already.
pub(super) async fn remove(visit: &mut Visit<'_>) -> Result<(), CallError> {
    if visit.request.query == "gone" {
        visit.answer.status(204);
        return Ok(());
    }
    if has(visit).await? { blobs::delete(place(visit), visit).await } else { Ok(()) }
}

/// PUT and POST.
///
/// # Errors
/// The connection must end.
pub async fn receive(visit: &mut Visit<'_>, incoming: &mut Incoming) -> Result<(), CallError> {
    blobs::put(place(visit), visit, incoming).await?;
    if visit.answer.has_status(404) {
        // Nothing of the body was read for that.
        ensure_bucket(visit, BUCKET).await?;
        blobs::put(place(visit), visit, incoming).await?;
    }
    if visit.answer.has_status(204) {
        say(visit, (201, "Created"));
    }
    Ok(())
}

/// Registers our volume at the master in `kalavara-master`, which then sends clients here. Tries until that succeeds.
pub async fn register(server: Arc<Server>) {
    let master = server.settings.text(const { SettingId::of("kalavara-master") });
    let port = server.settings.number(const { SettingId::of("kalavara-volume-port") });
    if master.is_empty() || port == 0 {
        return;
    }
    let master = master.trim_end_matches('/');
    loop {
        let registered = async {
            let volume = format!("http://{}:{port}", volumes::own_address(master).await?);
            let status = volumes::register_at(master, &volume).await?;
            if status == 200 { Ok(volume) } else { Err(volumes::NoAnswer::from(format!("it answers {status}"))) }
        };
        match registered.await {
            Ok(volume) => {
                tracing::info!(master, volume, "registered as a volume of kalavara");
                return;
            }
            Err(error) => tracing::warn!(master, %error, "cannot register as a volume of kalavara yet"),
        }
        tokio::time::sleep(RETRY_TIME).await;
    }
}
