//! JSON documents as text: validation, paths and changes. No tree is ever built.
//!
//! ```text
//! input ─► normalize ─► stored text ─► Document ─► Path::select ─► nodes ─► Edits ─► splices
//! ```
//! The *stored text* has no whitespace, no duplicate names, and one spelling of each string. So names are compared as bytes.
//! Members keep their order, and numbers their digits.
//!
//! Deliberately not here: keys, commands and replies.
//!
//! Invariant: no input causes a panic. That includes a [`Document`] whose text is not valid.
//!
//! Source: RFC 8259 (JSON), RFC 9535 (JSONPath), RFC 7396 (JSON Merge Patch).

mod compare;
mod dialect;
mod document;
mod edit;
mod error;
mod layout;
mod normalize;
mod number;
mod path;
mod string;

pub use compare::is_identical;
pub use dialect::Dialect;
pub use document::{Document, Node, Type};
pub use edit::{Edits, Splice, apply, outermost};
pub use error::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Error, RESULT_BYTES_MAX};
pub use layout::Layout;
pub use normalize::{Normalized, normalize};
pub use number::Number;
pub use path::Path;
pub use string::{quote, unquote};
