//! What operators see of a running server: counters, INFO, metrics, the slow log and MONITOR.

pub mod distribution;
pub mod history;
pub mod info;
pub mod job;
pub mod latency_monitor;
pub mod metrics;
pub mod monitor;
pub mod node_counts;
pub mod node_metrics;
pub mod process;
pub mod slow_log;
pub mod statistics;
