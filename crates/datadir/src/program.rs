//! Runs this program again, even if a package upgrade has replaced or removed its file.

use config::{Reload, SettingId, Settings, Source};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Passes the node settings that CONFIG SET has changed to the next process, as `name=value` with hexadecimal values. Other users
/// could read them in an argument.
const CARRIED_SETTINGS: &str = "_LARDER_CARRIED_SETTINGS";

/// A command that runs the same release as this process, without arguments.
pub fn command() -> Command {
    // On Linux, the path of a replaced file ends in " (deleted)", but the link in /proc still opens it.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()));
    if let Some(name) = std::env::args_os().next() {
        command.arg0(name);
    }
    command
}

/// Replaces this process with a new one that has the same arguments. Returns only if that fails, which it logs.
///
/// Nobody has asked for this restart, so the node keeps the changes to `settings`. The catalog keeps the cluster settings.
pub fn restart(settings: Option<&Settings>) {
    let mut command = command();
    command.args(std::env::args_os().skip(1)).envs(settings.map(|settings| (CARRIED_SETTINGS, carried(settings))));
    config::stderr::flush();
    let error = command.exec();
    tracing::error!(%error, "cannot restart automatically; start the server manually");
}

fn carried(settings: &Settings) -> String {
    let is_carried = |id: &SettingId| id.row().reload == Reload::Live && settings.entry(*id).source == Source::Runtime;
    let pair = |id: SettingId| format!("{}={}", id.row().name, base::hex::encode(settings.text(id).as_bytes()));
    SettingId::all().filter(is_carried).map(pair).collect::<Vec<_>>().join(" ")
}

/// Applies the settings that [`restart`] has passed to this process.
pub fn restore_settings(settings: &Settings) {
    let carried = std::env::var(CARRIED_SETTINGS).unwrap_or_default();
    for (name, value) in carried.split(' ').filter_map(|pair| pair.split_once('=')) {
        if let Some(Err(error)) = base::hex::decode(value.as_bytes()).map(|value| settings.set(&[(name, value)])) {
            tracing::warn!(setting = name, %error, "cannot keep a setting that was changed before the restart");
        }
    }
}
