//! The program `larder`: its command line, and the start and stop of the process.
//!
//! | to understand | start at |
//! |---|---|
//! | the command line | `main.rs`, [`cli`], [`redis_server`], [`kalavara`] |
//! | how the server starts and stops, and registers its protocols | [`serve`] |
//! | `larder dev` | [`dev`] |
//! | the log, the admin port, systemd | [`logging`], `stderr_watchdog.rs`, [`admin`], [`supervisor`] |
//! | what a package installs besides the program | [`packaging`] |
//!
//! Deliberately not here: settings (`config`), running commands (`service`), protocols (`api/`), and the other
//! subcommands (`tools`).

pub mod admin;
pub mod allocator;
pub mod cli;
pub mod descriptors;
pub mod dev;
pub mod kalavara;
pub mod logging;
pub mod packaging;
pub mod panics;
pub mod redis_server;
pub mod serve;
mod stderr_watchdog;
pub mod supervisor;

#[cfg(test)]
commands::install_table_at_start!();
