//! The subcommands of `larder` other than `serve` and `dev`. Each defines its own arguments.
//!
//! | subcommand | module |
//! |---|---|
//! | `cli` | [`cli`] |
//! | `import`, `export` | [`import`], [`export`] |
//! | `check`, `repair` | [`inspect`] |
//! | `backup`, `restore` | [`data_transfer`], [`backup`] |
//! | `promote`, `demote` | [`site`] |
//! | `keys`, `cluster` | [`access_keys`], [`cluster`] |
//! | `doctor` | [`doctor`] |
//! | `verify` | [`verify`] |
//!
//! [`remote`] connects to a running server. Offline tools open the data directory themselves.

pub mod access_keys;
pub mod backup;
pub mod cli;
pub mod cluster;
pub mod data_transfer;
pub mod doctor;
pub mod export;
pub mod import;
pub mod inspect;
pub mod remote;
pub mod site;
pub mod verify;

#[cfg(test)]
commands::install_table_at_start!();
