//! Checks for settings whose value has several words: `save`, `bind`, `client-output-buffer-limit` and others.
//!
//! Deliberately not here: applying them. Each function takes (new, current), and returns the normalised text for CONFIG
//! GET, or Redis's error text.
//!
//! Source: the special configs at the end of Valkey 9's `config.c`, and `notify.c` for event classes.

use crate::size::parse_bytes;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Most addresses in `bind`, as in Redis.
const BIND_ADDRESSES_MAX: usize = 16;
/// Client classes of `client-output-buffer-limit` in Redis's order, each with its other name.
const CLIENT_CLASSES: [(&str, &str); 3] = [("normal", "normal"), ("slave", "replica"), ("pubsub", "pubsub")];
/// Words for each class: name, hard bytes, soft bytes, soft seconds.
const CLASS_WORDS: usize = 4;

/// Pairs of `seconds changes`. An empty value turns snapshots off.
pub fn save(text: &str, _current: &str) -> Result<String, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_valid = |(index, word): (usize, &&str)| {
        let least = i64::from(index % 2 == 0);
        word.parse::<i64>().is_ok_and(|number| least <= number)
    };
    if !words.len().is_multiple_of(2) || !words.iter().enumerate().all(is_valid) {
        return Err("Invalid save parameters".to_owned());
    }
    Ok(words.join(" "))
}

/// `class hard soft seconds`, any number of times. Other classes keep their limits.
pub fn output_limits(text: &str, current: &str) -> Result<String, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    if !words.len().is_multiple_of(CLASS_WORDS) {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    }
    let mut limits = split_limits(current);
    for group in words.as_chunks::<CLASS_WORDS>().0 {
        let index = class_index(group[0])?;
        limits[index] = class_limit(&group[1..])?;
    }
    Ok(join_limits(&limits))
}

/// Parses normalised text: the limits of every class in the order of `CLIENT_CLASSES`, as (hard bytes, soft bytes, soft
/// seconds).
pub fn split_limits(normal: &str) -> [(u64, u64, u64); CLIENT_CLASSES.len()] {
    let words: Vec<&str> = normal.split_whitespace().collect();
    let mut limits = [(0, 0, 0); CLIENT_CLASSES.len()];
    for (limit, group) in limits.iter_mut().zip(words.as_chunks::<CLASS_WORDS>().0) {
        *limit = class_limit(&group[1..]).unwrap_or_default();
    }
    limits
}

fn join_limits(limits: &[(u64, u64, u64)]) -> String {
    let classes = CLIENT_CLASSES.iter().zip(limits);
    classes
        .map(|((name, _), (hard, soft, seconds))| format!("{name} {hard} {soft} {seconds}"))
        .collect::<Vec<_>>()
        .join(" ")
}

fn class_index(word: &str) -> Result<usize, String> {
    let is_named = |(name, other): &(&str, &str)| name.eq_ignore_ascii_case(word) || other.eq_ignore_ascii_case(word);
    let refusal = || "Invalid client class specified in buffer limit configuration.".to_owned();
    CLIENT_CLASSES.iter().position(is_named).ok_or_else(refusal)
}

fn class_limit(words: &[&str]) -> Result<(u64, u64, u64), String> {
    let limit = || Some((parse_bytes(words[0])?, parse_bytes(words[1])?, words[2].parse().ok()?));
    limit().ok_or_else(|| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned())
}

/// Addresses to listen on: IP addresses, `localhost`, or `*` for every interface, separated by commas or spaces. An
/// address that is preceded by `-` is optional.
pub fn bind(text: &str, _current: &str) -> Result<String, String> {
    let words = address_words(text);
    if words.is_empty() {
        return Err("at least one address is needed".to_owned());
    }
    if BIND_ADDRESSES_MAX < words.len() {
        return Err("Too many bind addresses specified.".to_owned());
    }
    match words.iter().find(|word| addresses_of(word).is_empty()) {
        Some(word) => Err(format!("'{word}' is not an IP address, 'localhost' or '*'")),
        None => Ok(words.join(" ")),
    }
}

/// Any number of IP addresses, separated by commas or spaces.
pub fn addresses(text: &str, _current: &str) -> Result<String, String> {
    let words = address_words(text);
    match words.iter().find(|word| word.parse::<IpAddr>().is_err()) {
        Some(word) => Err(format!("'{word}' is not an IP address")),
        None => Ok(words.join(" ")),
    }
}

/// Any number of addresses with ports, separated by commas or spaces.
pub fn sockets(text: &str, _current: &str) -> Result<String, String> {
    let words = address_words(text);
    let is_valid = |word: &&str| word.parse::<SocketAddr>().is_ok_and(|address| address.port() != 0);
    match words.iter().find(|word| !is_valid(word)) {
        Some(word) => Err(format!("'{word}' is not an IP address with a port, such as 10.0.0.1:8080")),
        None => Ok(words.join(" ")),
    }
}

/// TCP ports and ranges of them: `3001-3005 3010`.
pub fn ports(text: &str, _current: &str) -> Result<String, String> {
    let words = address_words(text);
    match words.iter().find(|word| port_range(word).is_none()) {
        Some(word) => Err(format!("'{word}' is not a port, nor a range of at most {PORTS_MAX} such as 3001-3005")),
        None => Ok(words.join(" ")),
    }
}

/// Most ports of a range.
const PORTS_MAX: u16 = 64;

/// The ports of one word.
pub fn port_range(word: &str) -> Option<std::ops::RangeInclusive<u16>> {
    let (first, last) = word.split_once('-').unwrap_or((word, word));
    let range = first.parse().ok()?..=last.parse().ok()?;
    (0 < *range.start() && !range.is_empty() && range.end() - range.start() < PORTS_MAX).then_some(range)
}

/// Origins in the form of browsers (`https://example.com`, without a path), or `*`, separated by commas or spaces.
pub fn origins(text: &str, _current: &str) -> Result<String, String> {
    let words = address_words(text);
    let is_origin = |word: &str| {
        let host = word.split_once("://").filter(|(scheme, _)| !scheme.is_empty()).map_or("", |(_, host)| host);
        word == "*" || (!host.is_empty() && !host.contains('/'))
    };
    match words.iter().find(|word| !is_origin(word)) {
        Some(word) => Err(format!("'{word}' is not an origin such as https://example.com, nor '*'")),
        None => Ok(words.join(" ")),
    }
}

/// Host names without a scheme or port, separated by commas or spaces.
pub fn domains(text: &str, _current: &str) -> Result<String, String> {
    let words: Vec<&str> = address_words(text).into_iter().map(|word| word.strip_suffix('.').unwrap_or(word)).collect();
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    match words.iter().find(|word| !word.split('.').all(is_label) || word.parse::<IpAddr>().is_ok()) {
        Some(word) => Err(format!("'{word}' is not a host name such as s3.example.com")),
        None => Ok(words.join(" ").to_ascii_lowercase()),
    }
}

/// The address of a primary, as `host port` or `host:port`. `no one` means none.
pub fn primary(text: &str, _current: &str) -> Result<String, String> {
    let address = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [] => return Ok(String::new()),
        [no, one] if no.eq_ignore_ascii_case("no") && one.eq_ignore_ascii_case("one") => return Ok(String::new()),
        [host, port] => Some((host, port)),
        [joined] => joined.rsplit_once(':').map(|(host, port)| (host.trim_matches(['[', ']']), port)),
        _ => None,
    };
    match address.map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(port @ 1..))) if !host.is_empty() => Ok(format!("{host} {port}")),
        _ => Err("expected a host and a port, such as `redis.internal 6379`".to_owned()),
    }
}

/// One or more Sentinel master names, separated by commas or spaces.
pub fn master_names(text: &str, _current: &str) -> Result<String, String> {
    let words = address_words(text);
    if words.is_empty() || text.contains(char::is_control) {
        return Err("expected one or more names, separated by spaces".to_owned());
    }
    Ok(words.join(" "))
}

/// Every address in the normalised text of `bind`.
pub fn bind_addresses(normal: &str) -> Vec<IpAddr> {
    address_words(normal).into_iter().flat_map(addresses_of).collect()
}

/// The bind addresses that are skipped if this machine does not have them.
pub fn optional_addresses(normal: &str) -> Vec<IpAddr> {
    address_words(normal).into_iter().filter(|word| word.starts_with('-')).flat_map(addresses_of).collect()
}

fn address_words(text: &str) -> Vec<&str> {
    text.split([' ', ',']).filter(|word| !word.is_empty()).collect()
}

fn addresses_of(word: &str) -> Vec<IpAddr> {
    match word.strip_prefix('-').unwrap_or(word) {
        "::*" => vec![IpAddr::V6(Ipv6Addr::UNSPECIFIED)],
        "*" => vec![IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)],
        "localhost" => vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
        word => word.trim_start_matches('[').trim_end_matches(']').parse().into_iter().collect(),
    }
}

/// TLS versions, sorted from old to new. An empty value means all. Obsolete ones are left out if another is named.
pub fn tls_protocols(text: &str, _current: &str) -> Result<String, String> {
    const VERSIONS: [&str; 2] = ["TLSv1.2", "TLSv1.3"];
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_known = |word: &&str| VERSIONS.iter().any(|version| version.eq_ignore_ascii_case(word));
    let is_obsolete = |word: &&str| ["TLSv1", "TLSv1.1"].iter().any(|version| version.eq_ignore_ascii_case(word));
    let has_known = words.iter().any(is_known);
    if let Some(word) = words.iter().find(|word| !(is_known(word) || has_known && is_obsolete(word))) {
        return Err(format!("'{word}' is not one of the versions there are: {}", VERSIONS.join(", ")));
    }
    let is_named = |version: &&str| words.iter().any(|word| version.eq_ignore_ascii_case(word));
    Ok(VERSIONS.into_iter().filter(is_named).collect::<Vec<_>>().join(" "))
}

/// Classes of keyspace events in Redis's order. All classes except `K`, `E` and `m` together are written as `A`.
pub fn notify_events(text: &str, _current: &str) -> Result<String, String> {
    const ALL: &str = "g$lshzxetd";
    const REST: &str = "nKEm";
    if text.chars().any(|class| class != 'A' && !ALL.contains(class) && !REST.contains(class)) {
        return Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned());
    }
    let is_requested = |class: &char| text.contains(*class);
    let is_all = text.contains('A') || ALL.chars().all(|class| text.contains(class));
    let classes: String = if is_all { "A".to_owned() } else { ALL.chars().filter(is_requested).collect() };
    // Redis does not show `n` (new key) beside `A`, although `A` does not include it. Here the result is what takes effect.
    Ok(classes.chars().chain(REST.chars().filter(is_requested)).collect())
}

/// Three OOM score adjustments between -2000 and 2000.
pub fn oom_scores(text: &str, _current: &str) -> Result<String, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.len() != 3 {
        return Err("wrong number of arguments".to_owned());
    }
    if !words.iter().all(|word| word.parse::<i32>().is_ok_and(|score| (-2000..=2000).contains(&score))) {
        return Err("Invalid oom-score-adj-values, elements must be between -2000 and 2000.".to_owned());
    }
    Ok(words.join(" "))
}

/// Percentiles between 0 and 100.
pub fn percentiles(text: &str, _current: &str) -> Result<String, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let numbers: Result<Vec<f64>, _> = words.iter().map(|word| word.parse::<f64>()).collect();
    let numbers = numbers.map_err(|_| "Invalid latency-tracking-info-percentiles parameters".to_owned())?;
    if !numbers.iter().all(|number| (0.0..=100.0).contains(number)) {
        return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".to_owned());
    }
    Ok(numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
}

/// What the server does on a signal: `default`, or some of `save`, `nosave`, `now`, `force`.
pub fn shutdown_flags(text: &str, _current: &str) -> Result<String, String> {
    const FLAGS: [&str; 5] = ["default", "save", "nosave", "now", "force"];
    let text = text.to_ascii_lowercase();
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.is_empty() || !words.iter().all(|word| FLAGS.contains(word)) {
        return Err(format!("argument(s) must be one of the following: {}", FLAGS.join(", ")));
    }
    if words.contains(&"save") && words.contains(&"nosave") {
        return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".to_owned());
    }
    let chosen: Vec<&str> = FLAGS[1..].iter().copied().filter(|flag| words.contains(flag)).collect();
    Ok(if chosen.is_empty() { FLAGS[0].to_owned() } else { chosen.join(" ") })
}

/// The permissions of a file, in octal.
pub fn file_mode(text: &str, _current: &str) -> Result<String, String> {
    let mode = u32::from_str_radix(text.trim(), 8).ok().filter(|mode| *mode <= 0o777);
    mode.map(|mode| format!("{mode:o}")).ok_or_else(|| "argument must be an octal number from 0 to 777".to_owned())
}

/// Up to 128 URLs of kalavara volumes. A final slash is removed.
pub(crate) fn volume_urls(text: &str, _current: &str) -> Result<String, String> {
    const COUNT_MAX: usize = 128;
    const URL_BYTES_MAX: usize = 300;
    let urls: Vec<&str> = text.split_whitespace().map(|url| url.trim_end_matches('/')).collect();
    let is_url = |url: &&str| {
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        url.len() <= URL_BYTES_MAX && rest.is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_graphic()))
    };
    if COUNT_MAX < urls.len() || !urls.iter().all(is_url) {
        return Err(format!("expected up to {COUNT_MAX} URLs such as http://volume1:7000"));
    }
    Ok(urls.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_have_a_scheme_and_no_path() {
        assert_eq!(origins("https://a.b,http://c:1  *", "").as_deref(), Ok("https://a.b http://c:1 *"));
        assert_eq!(origins("", "x").as_deref(), Ok(""));
        for wrong in ["a.b", "https://", "https://a/", "://a"] {
            assert!(origins(wrong, "").is_err(), "{wrong}");
        }
    }

    const LIMITS: &str = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";

    #[test]
    fn save_takes_pairs_only() {
        assert_eq!(save("3600 1  300 100", ""), Ok("3600 1 300 100".to_owned()));
        assert_eq!(save("", "1 1"), Ok(String::new()));
        for text in ["1", "0 1", "1 -1", "a b"] {
            assert_eq!(save(text, ""), Err("Invalid save parameters".to_owned()), "{text}");
        }
    }

    #[test]
    fn an_output_limit_changes_only_the_class_it_names() {
        let changed = output_limits("replica 1mb 1kb 5", LIMITS).unwrap();
        assert_eq!(changed, "normal 0 0 0 slave 1048576 1024 5 pubsub 33554432 8388608 60");
        assert_eq!(split_limits(&changed)[1], (1 << 20, 1 << 10, 5));
        assert!(output_limits("normal 1 1", LIMITS).unwrap_err().starts_with("Wrong number"));
        assert!(output_limits("master 1 1 1", LIMITS).unwrap_err().starts_with("Invalid client class"));
        assert!(output_limits("normal 1 1 -1", LIMITS).unwrap_err().starts_with("Error in hard"));
    }

    #[test]
    fn bind_takes_addresses_and_names_the_one_it_refuses() {
        assert_eq!(bind("127.0.0.1,::1", ""), Ok("127.0.0.1 ::1".to_owned()));
        assert_eq!(bind_addresses("* localhost").len(), 3);
        assert_eq!(bind("127.0.0.1 -::1", ""), Ok("127.0.0.1 -::1".to_owned()));
        assert_eq!(bind_addresses("127.0.0.1 -::1 ::*").len(), 3);
        assert_eq!(optional_addresses("127.0.0.1 -::1"), [IpAddr::V6(Ipv6Addr::LOCALHOST)]);
        assert_eq!(bind("127.0.0.1 nowhere", ""), Err("'nowhere' is not an IP address, 'localhost' or '*'".to_owned()));
        assert!(bind(" ", "").is_err());
    }

    #[test]
    fn event_classes_come_back_in_order_and_all_is_one_letter() {
        assert_eq!(notify_events("EKlg", ""), Ok("glKE".to_owned()));
        assert_eq!(notify_events("KEA", ""), Ok("AKE".to_owned()));
        assert_eq!(notify_events("g$lshzxetdK", ""), Ok("AK".to_owned()));
        assert_eq!(notify_events("gn", ""), Ok("gn".to_owned()));
        assert_eq!(notify_events("EAn", ""), Ok("AnE".to_owned()));
        assert!(notify_events("q", "").is_err());
    }

    #[test]
    fn the_other_word_lists_are_normalised_or_refused() {
        assert_eq!(tls_protocols("tlsv1.3  TLSv1.2", ""), Ok("TLSv1.2 TLSv1.3".to_owned()));
        assert_eq!(tls_protocols("", "TLSv1.2"), Ok(String::new()));
        assert!(tls_protocols("TLSv1.1", "").unwrap_err().starts_with("'TLSv1.1' is not one of"));
        assert_eq!(oom_scores("1 1 1", ""), Ok("1 1 1".to_owned()));
        assert!(oom_scores("-2001 0 0", "").unwrap_err().contains("must be between -2000 and 2000"));
        assert_eq!(percentiles("50 99.0 99.90", ""), Ok("50 99 99.9".to_owned()));
        assert!(percentiles("101", "").is_err());
        assert_eq!(shutdown_flags("force NOSAVE now", ""), Ok("nosave now force".to_owned()));
        assert_eq!(shutdown_flags("default", ""), Ok("default".to_owned()));
        assert!(shutdown_flags("save nosave", "").is_err());
    }
}
