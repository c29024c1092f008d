//! INFO, and the statistics that only it needs. The counters of commands are in `clients::statistics`.

pub mod history;
pub mod info;
pub mod nodes;
