//! Imports the file of `amqp-definitions`, once per process, when this node first serves writes.
//!
//! The file is read and checked at the start, so that a wrong one stops the server. An import that fails, as on a full
//! disk, is repeated.
//!
//! Deliberately not here: the import itself (`definitions/`), which this file calls as a request would.

use super::definitions::{BODY_BYTES_MAX, file};
use super::{Answer, Context, answer};
use crate::request::Request;
use api_amqp::Broker;
use base::DbId;
use config::{SettingId, text_file};
use service::executor::Executor;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};
use tokio::sync::OnceCell;
use wire::http::HeadReader;

const HEAD: &[u8] = b"POST /api/definitions HTTP/1.1\r\nHost: localhost\r\n\r\n";
const RETRY_TIME: Duration = Duration::from_secs(5);

/// The definitions that the settings name.
pub struct StartupDefinitions {
    broker: Arc<Broker>,
    /// `None` without the setting.
    text: Option<Vec<u8>>,
    imported: OnceCell<()>,
}

/// The file of `amqp-definitions` cannot be used.
#[derive(Debug)]
pub struct UnusableDefinitions {
    path: String,
    source: io::Error,
}

impl fmt::Display for UnusableDefinitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`amqp-definitions`: cannot use {}: {}", self.path, self.source)
    }
}

impl std::error::Error for UnusableDefinitions {}

fn read(path: &str) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    fs::File::open(path)?.take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut text)?;
    if BODY_BYTES_MAX < text.len() {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let text = text_file::decode(&text).map_err(io::Error::other)?.into_bytes();
    let definitions = serde_json::from_slice(&text).map_err(|error| {
        io::Error::other(format!("it is not valid JSON ({error}); use a file of `rabbitmqctl export_definitions`"))
    })?;
    file::validate(&definitions).map_err(io::Error::other)?;
    Ok(text)
}

impl StartupDefinitions {
    /// Reads and checks the file, if the settings name one.
    pub fn read(broker: &Arc<Broker>) -> Result<StartupDefinitions, UnusableDefinitions> {
        let path = broker.server().settings.text(const { SettingId::of("amqp-definitions") });
        let text = (!path.is_empty()).then(|| read(&path)).transpose();
        let text = text.map_err(|source| UnusableDefinitions { path, source })?;
        Ok(StartupDefinitions { broker: Arc::clone(broker), text, imported: OnceCell::new() })
    }

    /// Imports the file unless that is done. Returns whether it is done now.
    pub async fn ensure(&self) -> bool {
        let Err(failed) = self.imported.get_or_try_init(|| self.import()).await else { return true };
        tracing::warn!("cannot import `amqp-definitions`, will retry: {}", failed.body["reason"]);
        false
    }

    /// Tries to import the file for as long as this node leads.
    pub async fn ensure_while_leading(&self) {
        while !self.broker.server().must_forward() && !self.ensure().await {
            tokio::time::sleep(RETRY_TIME).await;
        }
    }

    /// Imports the file after the topology was deleted. Returns whether that has succeeded.
    pub async fn import_again(&self) -> bool {
        self.import()
            .await
            .inspect_err(|failed| tracing::warn!("cannot import `amqp-definitions`: {}", failed.body["reason"]))
            .is_ok()
    }

    /// The error is the response that a request would get.
    async fn import(&self) -> Result<(), Answer> {
        let (Some(body), broker) = (&self.text, &self.broker) else { return Ok(()) };
        if !broker.load().await {
            return Err(Answer::unavailable("another node leads"));
        }
        let mut heads = HeadReader::default();
        let (head, headers) = heads.read(HEAD).ok().flatten().expect("it is a whole head");
        let (request, mut executor) =
            (Request::new(&head, headers), Executor::privileged(broker.server(), DbId(0)).pinned());
        let ctx = &mut Context { request: &request, executor: &mut executor, broker, body, login: "" };
        let answered = answer(ctx, &["definitions"]).await.map_err(|error| Answer::unavailable(&error.to_string()))?;
        if answered.status != 200 {
            return Err(answered);
        }
        executor.wait_committed().await.map_err(|_| Answer::unavailable("the import was not committed"))?;
        tracing::info!("imported `amqp-definitions`: {}", answered.body["imported"]);
        Ok(())
    }
}
