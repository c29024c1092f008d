//! The binary `larder`: passes the command line to the functions that do the work.
//!
//! Everything that can be tested without a process is in the library (`lib.rs`).

use server::allocator::Allocator;
use server::cli::{self, Actions};
use server::{dev, serve};
use std::process::ExitCode;
use tools::{access_keys, cluster, data_transfer, doctor, import, inspect, verify};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    server::panics::abort_on_panic();
    let actions = Actions {
        serve: serve::serve,
        check: Some(inspect::check),
        repair: Some(inspect::repair),
        import: Some(import::import),
        cluster: Some(cluster::run),
        data_transfer: Some(data_transfer::run),
        keys: Some(access_keys::run),
        verify: Some(verify::run),
        doctor: Some(doctor::run),
        dev: Some(dev::run),
        cli: Some(tools::cli::run),
    };
    let exit = cli::run(std::env::args_os(), std::env::vars_os().collect(), actions, &mut std::io::stdout().lock());
    server::logging::flush();
    exit.into()
}
