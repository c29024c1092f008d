//! FT.CONFIG: the earlier names of the settings for searches.

use super::access::shown;
use base::glob::{Case, glob_matches};
use engine::{Call, Error, Flow, acl, refuse};
use wire::reply::Protocol;

const NAMES: [(&str, &str); 3] = [
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("TIMEOUT", "search-timeout"),
];

pub(super) fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let pattern = call.arg(2);
    let matching = NAMES.into_iter().filter(|(name, _)| glob_matches(pattern, name.as_bytes(), Case::Insensitive));
    let is_map = call.reply.protocol() == Protocol::Resp3;
    if is_map {
        call.reply.map(matching.clone().count());
    } else {
        call.reply.array(matching.clone().count());
    }
    for (name, setting) in matching {
        if !is_map {
            call.reply.array(2);
        }
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(call.host.setting(setting).unwrap_or_default().as_bytes());
    }
    Ok(Flow::Done)
}

pub(super) fn set(call: &mut Call<'_>) -> Result<Flow, Error> {
    let found = NAMES.into_iter().find(|(name, _)| call.is_word(2, name));
    let (_, setting) = found.ok_or_else(|| refuse!("ERR the option {} is not supported", shown(call.arg(2))))?;
    if let Some(edit) = call.host.set_node_settings(&[(setting.as_bytes(), call.arg(3))])? {
        return acl::submit(call, edit);
    }
    call.reply.ok();
    Ok(Flow::Done)
}
