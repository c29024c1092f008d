//! Tests that run commands on the node of [`harness`].

mod aborts;
mod changed_rules;
mod cold_keys;
mod debugged;
mod harness;
mod hustdb;
mod large;
mod late_locks;
mod many_files;
mod moved_queues;
mod nested;
mod paged;
mod permissions;
mod receipts;
mod reference;
mod replay;
mod rows;
mod script_locks;
mod scripts;
mod slices;
mod steps;
mod undo_costs;
