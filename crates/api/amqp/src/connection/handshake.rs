//! The opening and closing handshakes: the methods of channel 0.

use crate::access::login;
use crate::access::{Access, Api};
use crate::broker::sessions::PROXIED_ID;
use crate::broker::{ConnectionInfo, Vhost};
use crate::connection::{AmqpConnection, Background, FRAME_BYTES_MAX, Stage};
use crate::failover::link::Settings;
use crate::refusal::{MethodError, Refusal};
use base::DbId;
use env::{Entropy, RealEntropy};
use service::socket::End;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use wire::amqp::fields::put_entry;
use wire::amqp::method::LongText;
use wire::amqp::{FieldValue, Method, PROTOCOL_HEADER, Table, write_method};

const FRAME_BYTES_MIN: u32 = 4096;
/// Maximum number of channels, as in RabbitMQ.
const CHANNEL_MAX: u16 = 2047;
const HEARTBEAT_SECONDS: u16 = 60;
/// The protocol extensions that the server announces, under RabbitMQ's names.
const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

impl AmqpConnection {
    /// Answers the protocol header with connection.start. Returns the header's length, or `None` if it is incomplete.
    pub(super) async fn handle_header(&mut self, input: &[u8]) -> Result<Option<usize>, End> {
        if input.len() < PROTOCOL_HEADER.len() {
            return Ok(None);
        }
        if !input.starts_with(PROTOCOL_HEADER) {
            self.out.extend_from_slice(PROTOCOL_HEADER);
            return Err(self.close_gracefully(End::Protocol).await);
        }
        self.write_start();
        Ok(Some(PROTOCOL_HEADER.len()))
    }

    /// connection.start.
    fn write_start(&mut self) {
        let mut capabilities = Vec::new();
        for capability in CAPABILITIES {
            put_entry(&mut capabilities, capability.as_bytes(), &FieldValue::Bool(true));
        }
        let mut properties = Vec::new();
        let capabilities = Table::of(&capabilities).expect("it was written here");
        put_entry(&mut properties, b"capabilities", &FieldValue::Table(capabilities));
        let texts = [
            ("cluster_name", "larder"),
            ("copyright", ""),
            ("platform", "Larder"),
            // Clients choose their behaviour by these two. Without them, Celery does not use a channel-wide prefetch limit.
            ("product", "RabbitMQ"),
            ("version", "3.10.8"),
            ("larder_version", env!("CARGO_PKG_VERSION")),
        ];
        for (name, text) in texts {
            put_entry(&mut properties, name.as_bytes(), &FieldValue::Text(text.as_bytes()));
        }
        let properties = Table::of(&properties).expect("it was written here");
        let (mechanisms, locales) = (LongText(b"PLAIN AMQPLAIN"), LongText(b"en_US"));
        if !self.is_replayed {
            self.write_frame(0, &Method::Start { major: 0, minor: 9, properties, mechanisms, locales });
        }
        self.enter(Stage::Start);
    }

    /// Handles a method on channel 0.
    pub(super) async fn handle_connection_method(&mut self, method: &Method<'_>) -> Result<(), MethodError> {
        match (*method, self.stage()) {
            (Method::CloseOk {}, _) => return Err(End::Closed.into()),
            (Method::Close { .. }, _) => {
                self.clean_up().await;
                self.channels.clear();
                self.write_frame(0, &Method::CloseOk {});
                return Err(self.close_gracefully(End::Closed).await.into());
            }
            (_, Stage::Closing) => {}
            (Method::StartOk { properties, mechanism, response, .. }, Stage::Start) => {
                self.properties = properties.as_bytes().to_vec();
                let capabilities = properties.find(b"capabilities");
                let understands = |name: &[u8]| match capabilities {
                    Some(FieldValue::Table(table)) => table.find(name) == Some(FieldValue::Bool(true)),
                    _ => false,
                };
                self.supports_blocked = understands(b"connection.blocked");
                self.supports_cancel = understands(b"consumer_cancel_notify");
                self.user = login::log_in(&mut self.executor, mechanism, response.0).await?;
                self.ensure_slot()?;
                let server = self.executor.server();
                // With several shards, only connection.open tells which leader is needed.
                if server.must_forward() && !server.has_other_shards() && !self.is_replayed && !self.needs_proxy() {
                    return Err(End::NotLeader.into());
                }
                write_method(&mut self.handshake, 0, method);
                let (channel_max, frame_max, heartbeat) = (CHANNEL_MAX, FRAME_BYTES_MAX, HEARTBEAT_SECONDS);
                if !self.is_replayed {
                    self.write_frame(0, &Method::Tune { channel_max, frame_max, heartbeat });
                }
                self.enter(Stage::Tune);
            }
            (Method::TuneOk { channel_max, frame_max, heartbeat }, Stage::Tune) => {
                if frame_max != 0 && frame_max < FRAME_BYTES_MIN {
                    let text = format!(
                        "negotiated frame_max = {frame_max} is lower than the minimum allowed value ({FRAME_BYTES_MIN})"
                    );
                    return Err(Refusal::not_allowed(text).into());
                }
                let frame_max = if frame_max == 0 { FRAME_BYTES_MAX } else { frame_max.min(FRAME_BYTES_MAX) };
                self.frame_bytes_max = frame_max as usize;
                self.channel_max = if channel_max == 0 { CHANNEL_MAX } else { channel_max.min(CHANNEL_MAX) };
                self.heartbeat = Duration::from_secs(u64::from(heartbeat));
                write_method(&mut self.handshake, 0, method);
                self.enter(Stage::Open);
            }
            (Method::Open { vhost, .. }, Stage::Open) if self.needs_proxy() => {
                self.proxy_settings = Some(Box::new(self.settings_for(vhost).await?));
                return Err(End::StartProxy.into());
            }
            (Method::Open { vhost, .. }, Stage::Open) => {
                write_method(&mut self.handshake, 0, method);
                self.open(vhost).await?;
            }
            (Method::UpdateSecret { .. }, Stage::Ready) => self.write_frame(0, &Method::UpdateSecretOk {}),
            _ => return Err(Refusal::command_invalid("unexpected method on the connection").into()),
        }
        Ok(())
    }

    /// Refuses a client that has logged in, but exceeds `maxclients`.
    pub(super) fn ensure_slot(&self) -> Result<(), Refusal> {
        if self.executor.has_slot() {
            return Ok(());
        }
        Err(Refusal::not_allowed("connection refused: max number of clients reached"))
    }

    /// Refuses a virtual host whose database is spread, or is about to be.
    pub(super) fn ensure_unspread(&self, name: &str, db: DbId) -> Result<(), Refusal> {
        let reason = self.broker.server.broker_refusal(db);
        reason.map_or(Ok(()), |reason| Err(Refusal::not_allowed(format_args!("vhost '{name}': {reason}"))))
    }

    /// Whether the client has connected to this node, and its connection can survive a change of leader.
    fn needs_proxy(&self) -> bool {
        self.broker.server.has_failover() && self.executor.session.hops == 0
    }

    /// Finds a virtual host, and returns what a session needs in order to open it.
    async fn settings_for(&mut self, vhost: &[u8]) -> Result<Settings, MethodError> {
        let name = String::from_utf8_lossy(vhost);
        let db = self.broker.locate(vhost).await.map_err(Refusal::connection_forced)?;
        let db = db.ok_or_else(|| Refusal::no_vhost(&name))?;
        self.ensure_unspread(&name, db)?;
        Ok(Settings {
            id: RealEntropy.random_u64().map_err(End::from)? | PROXIED_ID,
            attempt: 0,
            reply_secret: RealEntropy.random_u64().map_err(End::from)?,
            db,
            frame_bytes_max: self.frame_bytes_max,
            channel_max: self.channel_max,
            supports_blocked: self.supports_blocked,
            supports_cancel: self.supports_cancel,
            user: self.user.clone(),
            vhost: vhost.to_vec(),
            properties: std::mem::take(&mut self.properties),
        })
    }

    async fn open(&mut self, name: &[u8]) -> Result<(), MethodError> {
        let broker = Arc::clone(&self.broker);
        let site_role = broker.server.process.site.role();
        if site_role.refusal().is_some() {
            return Err(Refusal::connection_forced(format!(
                "this site is not the primary; its role is `{}`",
                site_role.name()
            ))
            .into());
        }
        self.epoch = broker.server.leader_epoch();
        let is_loaded = !broker.server.must_forward() && broker.load().await;
        let (vhost, given, name) = (broker.vhost(name).filter(|_| is_loaded), name, String::from_utf8_lossy(name));
        let not_found = || Refusal::no_vhost(&name);
        let db = match &vhost {
            Some(vhost) => vhost.db,
            None if broker.server.has_other_shards() => {
                broker.locate(given).await.map_err(Refusal::connection_forced)?.ok_or_else(not_found)?
            }
            None if is_loaded => return Err(not_found().into()),
            None => return Err(End::Killed.into()),
        };
        self.ensure_unspread(&name, db)?;
        let Some(vhost) = vhost else {
            self.elsewhere = Some(db);
            return Err(End::NotLeader.into());
        };
        self.handshake = Vec::new();
        self.reply_secret = RealEntropy.random_u64().map_err(End::from)?;
        self.enter_vhost(vhost, &name)?;
        self.write_frame(0, &Method::OpenOk { reserved: b"" });
        Ok(())
    }

    /// Checks the user's permissions and quota, and lists the connection in a virtual host of this leader.
    pub(super) fn enter_vhost(&mut self, vhost: Arc<Vhost>, name: &str) -> Result<(), MethodError> {
        let broker = Arc::clone(&self.broker);
        let access = Access::new(&broker.server, self.executor.session(), &vhost, Api::Amqp);
        if !access.allows_vhost() {
            let user = &self.user;
            return Err(Refusal::not_allowed(format_args!("access to vhost '{name}' refused for user '{user}'")).into());
        }
        crate::quotas::admit_connection(self.executor.session())?;
        self.executor.session().db = vhost.db;
        self.executor.update_registry();
        let info = ConnectionInfo {
            address: self.executor.client().address().to_owned(),
            user: self.user.clone(),
            account: Arc::clone(&self.executor.session().user),
            vhost: vhost.name.clone(),
            properties: std::mem::take(&mut self.properties),
            activity: Arc::clone(&self.activity),
            mailbox: Arc::clone(&self.mailbox),
            reply_secret: self.reply_secret,
            reply_channels: BTreeSet::new(),
        };
        broker.connections.lock().insert(self.executor.client().id(), info);
        // A deletion that has just ended did not see this connection.
        if vhost.is_deleted() {
            return Err(Refusal::no_vhost(name).into());
        }
        // The client of a session follows its database.
        if self.peer.uplink().is_none() {
            self.tie = Some(broker.server.tie_client(self.executor.client(), vhost.db));
        }
        self.background = Some(Background { consumer: self.executor.detached(), system: broker.executor(&vhost) });
        (self.vhost, self.access) = (Some(vhost), Some(access));
        self.enter(Stage::Ready);
        Ok(())
    }
}
