//! The type of a future that a trait object returns.

use std::pin::Pin;

/// A future whose code is compiled once, here, and not again in each crate that awaits it.
pub type BoxFuture<'f, T> = Pin<Box<dyn Future<Output = T> + Send + 'f>>;
