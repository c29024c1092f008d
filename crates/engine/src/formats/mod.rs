//! Formats that commands share with the protocols and the tools.
//!
//! | file | what it has |
//! |---|---|
//! | `blob_record.rs` | the stored record of a blob |
//! | `blob_version.rs` | the version and the lock in that record |
//! | `job_properties.rs` | the AMQP properties of a job, as JSON |
//! | `vhosts.rs` | the keys of AMQP's virtual hosts |

pub mod blob_record;
pub mod blob_version;
pub mod job_properties;
pub(crate) mod vhosts;
