//! The settings of the S3 API.

use super::{PORT_MAX, SECURITY};
use crate::Effect::Secret;
use crate::Group::{Network, Storage};
use crate::Reload::{Live, Shared};
use crate::kind::Kind;
use crate::{Setting, s3, special};

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "s3-domain",
        kind: Kind::Words(special::domains),
        reload: Shared,
        group: Network,
        summary: "Domains for virtual-hosted-style S3 requests, in which the bucket is a subdomain; `localhost` is always included",
        ..SECURITY
    },
    Setting {
        name: "s3-port",
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        group: Network,
        summary: "TCP port for the S3 API; 0 disables it. Create access keys with `larder keys add`",
        ..SECURITY
    },
    Setting {
        name: "s3-strip-leading-slash",
        kind: Kind::Flag,
        default: "no",
        reload: Shared,
        group: Network,
        summary: "The S3 API removes the slashes at the beginning of keys and prefixes, as MinIO does",
        ..SECURITY
    },
    Setting {
        name: "s3-tls-port",
        kind: Kind::Integer { min: 0, max: PORT_MAX },
        default: "0",
        reload: Live,
        group: Network,
        summary: "TCP port for the S3 API over TLS, with the certificate of `tls-port`; 0 disables it",
        ..SECURITY
    },
    Setting {
        name: "s3-root-user",
        kind: Kind::Words(s3::root_user),
        summary: "ID of an S3 access key with all permissions, as `MINIO_ROOT_USER`. Unsigned S3 requests can then access only what is public",
        ..SECURITY
    },
    Setting {
        name: "s3-root-password",
        kind: Kind::Words(s3::root_password),
        effect: Secret,
        summary: "Secret of `s3-root-user`, as `MINIO_ROOT_PASSWORD`; at least 8 characters",
        ..SECURITY
    },
    Setting {
        name: "s3-buckets",
        kind: Kind::Words(s3::buckets),
        group: Storage,
        summary: "Buckets to create at startup if they do not exist. `name:download`, `name:upload` and `name:public` also allow anonymous access, as `mc anonymous set` does",
        ..SECURITY
    },
    Setting {
        name: "s3-cors-origins",
        kind: Kind::Words(special::origins),
        reload: Shared,
        group: Network,
        summary: "Origins whose pages may send S3 requests to buckets without CORS rules, such as `https://*.example.com`; `*` allows all. This grants no permissions",
        ..SECURITY
    },
];
