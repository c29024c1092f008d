//! Names of queues, exchanges and consumers, including generated and reserved ones.

use service::Server;
use std::sync::Arc;

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const LETTER_COUNT: usize = 22;

/// A random name that begins with `head`.
pub fn generated(server: &Server, head: &str) -> Name {
    let mut name = head.as_bytes().to_vec();
    let mut random = u128::from(server.host().random()) << 64 | u128::from(server.host().random());
    for _ in 0..LETTER_COUNT {
        name.push(LETTERS[(random % 64) as usize]);
        random /= 64;
    }
    name.into()
}

/// The name of a server-named queue.
pub fn of_queue(server: &Server) -> Name {
    generated(server, "amq.gen-")
}

/// Whether only the server may create something with this name.
pub fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(b"amq.")
}

/// The name of a queue or an exchange, or a routing key.
pub type Name = Arc<[u8]>;

/// A name as text, for error messages.
pub fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}
