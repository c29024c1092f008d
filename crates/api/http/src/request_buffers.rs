//! Memory that a request needs while it is served: for its arguments, the replies to its commands and its response.
//!
//! Each thread keeps a few sets of buffers. A connection takes the set that was used last, since that is still in the
//! processor's cache, and gives it back after its requests. While a request waits, its connection keeps the set. Idle connections
//! and event streams have none.
//!
//! Deliberately not here: what a connection reads and sends between requests (`connection.rs`).
//!
//! Invariant: free buffers are empty. If a connection ends before it gives its buffers back, they are freed.

use crate::arguments::Arguments;
use crate::response::Response;
use std::cell::RefCell;

/// Sets of buffers that a thread keeps while no connection uses them.
pub const FREE_COUNT_MAX: usize = 8;
/// Memory kept of the replies from one request to the next.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// Boxed, so that taking a set moves a pointer.
type Free = RefCell<Vec<Box<RequestBuffers>>>;

thread_local!(static FREE: Free = const { RefCell::new(Vec::new()) });

/// The reusable buffers that a connection borrows while it serves requests.
#[derive(Default)]
pub struct RequestBuffers {
    /// The body of the request, and the arguments of the current command.
    pub arguments: Arguments,
    /// Replies to its commands.
    pub replies: Vec<u8>,
    /// The response to the request.
    pub response: Response,
}

impl RequestBuffers {
    /// Takes the buffers that were given back last on this thread, or new ones.
    #[inline]
    pub fn take() -> Box<RequestBuffers> {
        FREE.with_borrow_mut(Vec::pop).unwrap_or_default()
    }

    /// Empties the buffers and leaves them to the next connection on this thread.
    #[inline]
    pub fn give_back(mut self: Box<Self>) {
        self.arguments.begin_request();
        self.response.begin(false);
        self.replies.clear();
        if KEPT_BYTES_MAX < self.replies.capacity() {
            self.replies = Vec::new();
        }
        FREE.with_borrow_mut(|free| {
            if free.len() < FREE_COUNT_MAX {
                free.push(self);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_that_are_given_back_are_empty_and_used_again() {
        let mut buffers = RequestBuffers::take();
        buffers.replies.extend_from_slice(b"+OK\r\n");
        buffers.arguments.begin(b"GET").add(b"key");
        buffers.response.status(404).header("a", "b").body().extend_from_slice(b"text");
        let (place, other) = (&raw const *buffers, RequestBuffers::take());
        assert!(!std::ptr::eq(place, &raw const *other), "two requests at a time do not share one");
        other.give_back();
        buffers.give_back();
        let buffers = RequestBuffers::take();
        assert!(std::ptr::eq(place, &raw const *buffers), "what was used last is used next");
        assert!(
            buffers.replies.is_empty() && buffers.arguments.body().is_empty() && buffers.arguments.args().count() == 0
        );
        assert_eq!(format!("{:?}", buffers.response), format!("{:?}", Response::new()));
    }

    #[test]
    fn many_buffers_and_large_replies_are_not_kept() {
        let mut buffers: Vec<_> = (0..2 * FREE_COUNT_MAX).map(|_| RequestBuffers::take()).collect();
        for buffers in &mut buffers {
            buffers.replies.resize(KEPT_BYTES_MAX + 1, b'x');
        }
        buffers.into_iter().for_each(RequestBuffers::give_back);
        assert_eq!(FREE.with_borrow(Vec::len), FREE_COUNT_MAX);
        assert_eq!(RequestBuffers::take().replies.capacity(), 0);
    }
}
