//! The ports on which the server can listen for clients.

use crate::SettingId;

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The Redis protocol.
    Resp,
    /// The Redis protocol over TLS.
    Tls,
    /// HTTP, with all paths except those of the JSON store.
    Http,
    /// As `Http`, over TLS.
    HttpTls,
    /// HTTP, with only the paths of hustdb and hustcache.
    Hustdb,
    /// HTTP of the JSON store.
    Json,
    /// gearman's protocol.
    Gearman,
    /// AMQP 0-9-1.
    Amqp,
    /// As `Amqp`, over TLS.
    AmqpTls,
    /// HTTP, with only the paths of RabbitMQ's management API.
    AmqpHttp,
    /// HTTP, with only the paths of hustmq's HA module.
    HustmqHa,
    /// HTTP of kalavara's master.
    Kalavara,
    /// HTTP of kalavara's volume.
    KalavaraVolume,
    /// HTTP of minikeyvalue's master.
    Minikeyvalue,
    /// HTTP of minikeyvalue's volumes, on several ports.
    MinikeyvalueVolume,
    /// The S3 API.
    S3,
    /// The S3 API over TLS.
    S3Tls,
    /// HTTP, with only the paths of hustdb's HA module.
    HustdbHa,
}

impl Port {
    /// All of them.
    pub const ALL: [Port; 18] = [
        Port::Resp,
        Port::Tls,
        Port::Http,
        Port::HttpTls,
        Port::Hustdb,
        Port::Json,
        Port::Gearman,
        Port::Amqp,
        Port::AmqpTls,
        Port::AmqpHttp,
        Port::HustmqHa,
        Port::Kalavara,
        Port::KalavaraVolume,
        Port::Minikeyvalue,
        Port::MinikeyvalueVolume,
        Port::S3,
        Port::S3Tls,
        Port::HustdbHa,
    ];

    /// The setting that holds the port's number.
    pub const fn setting(self) -> SettingId {
        match self {
            Port::Resp => const { SettingId::of("port") },
            Port::Tls => const { SettingId::of("tls-port") },
            Port::Http => const { SettingId::of("http-port") },
            Port::HttpTls => const { SettingId::of("http-tls-port") },
            Port::Hustdb => const { SettingId::of("hustdb-port") },
            Port::Json => const { SettingId::of("json-port") },
            Port::Gearman => const { SettingId::of("gearman-port") },
            Port::Amqp => const { SettingId::of("amqp-port") },
            Port::AmqpTls => const { SettingId::of("amqp-tls-port") },
            Port::AmqpHttp => const { SettingId::of("amqp-http-port") },
            Port::HustmqHa => const { SettingId::of("hustmq-ha-port") },
            Port::Kalavara => const { SettingId::of("kalavara-port") },
            Port::KalavaraVolume => const { SettingId::of("kalavara-volume-port") },
            Port::Minikeyvalue => const { SettingId::of("minikeyvalue-port") },
            Port::MinikeyvalueVolume => const { SettingId::of("minikeyvalue-volume-ports") },
            Port::S3 => const { SettingId::of("s3-port") },
            Port::S3Tls => const { SettingId::of("s3-tls-port") },
            Port::HustdbHa => const { SettingId::of("hustdb-ha-port") },
        }
    }

    /// Whether it uses TLS.
    pub const fn is_tls(self) -> bool {
        matches!(self, Port::Tls | Port::HttpTls | Port::S3Tls | Port::AmqpTls)
    }

    /// Whether its clients log in as users of the server before their first request.
    pub const fn has_login(self) -> bool {
        self.is_tls() || matches!(self, Port::Resp | Port::Http | Port::Amqp | Port::AmqpHttp | Port::S3)
    }

    /// Whether it uses HTTP without TLS.
    pub const fn is_plain_http(self) -> bool {
        !matches!(self, Port::Resp | Port::Tls | Port::HttpTls | Port::Gearman | Port::Amqp | Port::AmqpTls)
    }

    /// Whether it speaks one of the HTTP APIs other than S3.
    pub const fn is_http(self) -> bool {
        matches!(self, Port::HttpTls) || (self.is_plain_http() && !matches!(self, Port::S3 | Port::S3Tls))
    }

    /// Its name in the log.
    pub fn name(self) -> &'static str {
        match self {
            Port::Resp => "RESP",
            Port::Tls => "RESP over TLS",
            Port::Http => "HTTP",
            Port::HttpTls => "HTTP over TLS",
            Port::Hustdb => "hustdb's HTTP",
            Port::Json => "the JSON store's HTTP",
            Port::Gearman => "gearman",
            Port::Amqp => "AMQP",
            Port::AmqpTls => "AMQP over TLS",
            Port::AmqpHttp => "RabbitMQ's management API",
            Port::HustmqHa => "hustmq's HA module",
            Port::Kalavara => "kalavara's master",
            Port::KalavaraVolume => "kalavara's volume",
            Port::Minikeyvalue => "minikeyvalue's master",
            Port::MinikeyvalueVolume => "minikeyvalue's volumes",
            Port::S3 => "S3",
            Port::S3Tls => "S3 over TLS",
            Port::HustdbHa => "hustdb's HA module",
        }
    }
}
