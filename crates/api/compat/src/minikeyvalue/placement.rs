//! Computes the volumes and the path of a key with minikeyvalue's algorithm, which its clients and tools rely on.

use base::base64;
use md5::{Digest, Md5};
use std::cmp::Reverse;

/// How many volumes have a key, and how many directories each of them is split into. minikeyvalue's defaults.
const REPLICAS: usize = 3;
const SUBVOLUMES: u32 = 10;

fn sum(parts: &[&[u8]]) -> [u8; 16] {
    let mut md5 = Md5::new();
    for part in parts {
        md5.update(part);
    }
    md5.finalize().into()
}

/// The volumes of a key, the first of which comes first: `host:port/sv03`.
pub(super) fn volumes_of(key: &[u8], volumes: &[String]) -> Vec<String> {
    let mut scored: Vec<([u8; 16], &String)> =
        volumes.iter().map(|volume| (sum(&[key, volume.as_bytes()]), volume)).collect();
    scored.sort_by_key(|(score, _)| Reverse(*score));
    let place = |(score, volume): &([u8; 16], &String)| {
        let [.., a, b, c, d] = *score;
        format!("{volume}/sv{:02X}", u32::from_be_bytes([a, b, c, d]) % SUBVOLUMES)
    };
    scored.iter().take(REPLICAS).map(place).collect()
}

/// The path of a key on each of its volumes.
pub(super) fn path_of(key: &[u8]) -> String {
    let [first, second, ..] = sum(&[key]);
    let mut name = Vec::new();
    base64::encode_into(key, &mut name);
    format!("/{first:02x}/{second:02x}/{}", String::from_utf8_lossy(&name))
}

/// The key that a path on a volume stands for.
pub(super) fn key_at(path: &[u8]) -> Option<Vec<u8>> {
    let path = path.strip_prefix(b"/")?;
    let path = match path {
        [b's', b'v', _, _, b'/', rest @ ..] => rest,
        _ => path,
    };
    let [_, _, b'/', _, _, b'/', name @ ..] = path else { return None };
    base64::decode(name).filter(|key| path_of(key).as_bytes().ends_with(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_where_minikeyvalue_would_put_it() {
        let volumes: Vec<String> = (3001..=3005).map(|port| format!("a:{port}")).collect();
        assert_eq!(path_of(b"/photos/cat.jpg"), "/39/71/L3Bob3Rvcy9jYXQuanBn");
        assert_eq!(volumes_of(b"/photos/cat.jpg", &volumes), ["a:3003/sv02", "a:3002/sv05", "a:3005/sv04"]);
        assert_eq!(volumes_of(b"/a", &volumes), ["a:3002/sv04", "a:3004/sv08", "a:3005/sv07"]);
    }

    #[test]
    fn the_path_on_a_volume_is_read_back() {
        for key in [&b"/a"[..], b"/a/b c", &[0xff, 0xfe, 0x3f, 0x3e]] {
            let path = path_of(key);
            assert_eq!(key_at(path.as_bytes()).as_deref(), Some(key));
            assert_eq!(key_at(format!("/sv03{path}").as_bytes()).as_deref(), Some(key));
        }
        for path in ["", "/", "/aa/bb/", "/06/38/L2E=", "/06/39/L2E", "/06/39/!", "/sv/06/39/L2E="] {
            assert_eq!(key_at(path.as_bytes()), None, "{path}");
        }
    }
}
