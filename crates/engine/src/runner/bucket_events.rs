//! Sends the event of a bucket to its listeners when the transaction commits.

use crate::context::call::Call;
use crate::context::undo::Ending;
use crate::messages::bucket_listeners::{Message, StreamEvent};
use std::sync::Arc;

/// Gives an event to the listeners that want it, unless the command is undone. Calls `json` only if there are some.
pub fn publish(
    call: &mut Call<'_>,
    event: StreamEvent,
    (bucket, name): (&[u8], &[u8]),
    json: impl FnOnce(&Call<'_>) -> String,
) {
    let inboxes = call.host.bucket_listeners().map_or_default(|all| all.matching(event, bucket, name));
    if !inboxes.is_empty() {
        let message = Arc::new(Message { bucket: String::from_utf8_lossy(bucket).into_owned(), json: json(call) });
        call.at_end(move |ending| {
            if let Ending::Commit(..) = ending {
                for inbox in inboxes {
                    inbox.push(&message);
                }
            }
        });
    }
}
