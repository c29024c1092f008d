//! An empty server gets its data from `restore-from` or `standby-of` (ADR 0088).
//!
//! `startup` decides when: at once on a single node, and in a cluster only if all `cluster-peers` are empty. Then the first of them
//! loads, and the others join it.
//!
//! Invariant: a server with `standby-of` never serves data of its own as a primary, unless it was promoted or has joined a cluster.

use config::exit::Exit;
use config::{Settings, shell_word};
use datadir::backup::error::Error;
use datadir::backup::standby::load::{Base, install, load_latest, open_unless_empty};
use datadir::backup::standby::state::State;
use datadir::backup::storage::Storage;
use datadir::data_dir;
use net::repeats::RepeatFilter;
use service::signals::StopSignals;
use std::path::Path;
use std::time::Duration;

/// The pause while a standby waits for its first backup.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

fn failed(error: &Error) -> Exit {
    tracing::error!("{error}");
    error.exit()
}

/// Whether the settings name a place from which an empty server is loaded.
pub(super) fn is_wanted(settings: &Settings) -> bool {
    settings.standby_of().is_some() || settings.restore_from().is_some()
}

/// Completes an earlier load, and checks that the settings suit the data directory.
pub(super) fn prepare(settings: &Settings) -> Result<(), Exit> {
    let data_dir = settings.data_dir();
    let (dir, has_place) = (shell_word(&data_dir), settings.standby_of().is_some());
    let checked = install(&data_dir).and_then(|()| State::read(&data_dir)).and_then(|state| match state {
        _ if has_place && settings.restore_from().is_some() => {
            Err(Error::Refused("set either `standby-of` or `restore-from`, not both".to_owned()))
        }
        Some(state) if state.is_standby() && !has_place => Err(Error::Refused(format!(
            "{dir} is the data directory of a standby; set `standby-of`. To make it the primary, then run `larder promote`"
        ))),
        None if has_place && data_dir::holds_data(&data_dir) => Err(Error::Refused(format!(
            "`standby-of`: {dir} has data of its own, and a standby begins empty; specify an empty directory with --data-dir"
        ))),
        None if has_place => State::JOINING.write(&data_dir),
        _ => Ok(()),
    });
    checked.map_err(|error| failed(&error))
}

/// Refuses a restore by a member that knows no peers. It may be the wiped first node of a cluster that still runs.
pub(super) fn ensure_nothing_to_restore(settings: &Settings) -> Result<(), Exit> {
    let Some(place) = settings.restore_from() else { return Ok(()) };
    match open_unless_empty(&place, settings).map_err(|error| failed(&error))? {
        None => Ok(()),
        Some(_) => Err(failed(&Error::Refused(
            "`restore-from`: this node cannot tell whether its cluster still runs. Name all nodes in `cluster-peers`, or run `larder restore`".to_owned(),
        ))),
    }
}

/// Loads the empty data directory. A member gets `address`. Returns false if there is nothing to restore.
pub(super) fn load(settings: &Settings, address: &str, signals: &mut StopSignals) -> Result<bool, Exit> {
    let data_dir = settings.data_dir();
    let _lock = data_dir::lock(&data_dir).map_err(|error| failed(&error.into()))?;
    if let Some(place) = settings.standby_of() {
        load_standby(settings, &place, address, signals)?;
    } else if let Some(place) = settings.restore_from() {
        let loaded = load_latest(&place, settings, address).map_err(|error| {
            tracing::error!("`restore-from`: nothing was restored: {error}");
            error.exit()
        });
        if !loaded? {
            tracing::warn!(place = %place.display(), "there is no backup to restore; starting empty");
            return Ok(false);
        }
    }
    install(&data_dir).map(|()| true).map_err(|error| failed(&error))
}

/// Waits for a backup as long as it takes.
fn load_standby(settings: &Settings, place: &Path, address: &str, signals: &mut StopSignals) -> Result<(), Exit> {
    let (data_dir, logged) = (settings.data_dir(), RepeatFilter::default());
    let storage = Storage::open(place, settings).map_err(|error| failed(&error))?;
    while !signals.was_received() {
        let loaded = Base::find(&storage, None, &data_dir).and_then(|base| {
            tracing::info!(backup = base.name, "loading a backup of the primary");
            base.load(&storage, &data_dir, address)
        });
        match loaded {
            Ok(()) => return Ok(()),
            Err(error @ Error::Open(_)) => return Err(failed(&error)),
            Err(error) if logged.is_new(&error.to_string()) => tracing::warn!("the standby waits: {error}"),
            Err(_) => {}
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Err(Exit::Success)
}
