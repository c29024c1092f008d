//! Protection against web pages, shared by HTTP and S3: which pages may send requests, and what stored content may do.

mod origin;
mod sandbox;

pub use self::origin::{Sender, is_public};
pub use self::sandbox::Sandbox;
