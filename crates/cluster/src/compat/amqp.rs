//! The start of a forwarded AMQP connection. With the feature `failover`, a proxy serves the client instead (ADR 0074).

use net::stream::Stream;
use std::io;
use tokio::io::AsyncReadExt;

/// Reads and drops the leader's connection.start: the client has received that of this node.
pub(crate) async fn skip_start(upstream: &mut Stream) -> io::Result<()> {
    let mut type_and_channel = [0; 3];
    upstream.read_exact(&mut type_and_channel).await?;
    // The payload is followed by one byte that ends the frame.
    let rest_bytes = u64::from(upstream.read_u32().await?) + 1;
    tokio::io::copy(&mut upstream.take(rest_bytes), &mut tokio::io::sink()).await.map(drop)
}
