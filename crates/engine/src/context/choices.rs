//! The decisions of commands that their keys and their time do not determine: a random draw, a setting, the version of a write.
//!
//! A shard tries its part of a transaction before the decision, and runs it afterwards, perhaps on another member (ADR 0064). The
//! trial records its choices, and the real attempt repeats them.
//!
//! ```text
//! choices    (count string*)*
//! ```
//! Deliberately not here: what only a reply depends on, as in SRANDMEMBER.
//!
//! Invariant: a handler passes each such decision through [`Call::choose`] or [`Call::choose_names`] before it acts on it.

use crate::context::call::Call;
use base::Reader;
use base::codec::{put_bytes, put_varint};
use std::cell::RefCell;

/// The encoded choices of one trial.
pub(crate) enum Choices {
    Recorded(Vec<u8>),
    Repeated { encoded: Vec<u8>, read_bytes: usize },
}

impl Choices {
    #[cold]
    fn choose<'n>(&mut self, names: impl ExactSizeIterator<Item = &'n [u8]>) -> Option<Vec<Vec<u8>>> {
        match self {
            Choices::Recorded(encoded) => {
                put_varint(encoded, names.len() as u64);
                names.for_each(|name| put_bytes(encoded, name));
                None
            }
            Choices::Repeated { encoded, read_bytes } => {
                let mut reader = Reader::new(&encoded[*read_bytes..]);
                let chosen = (0..reader.varint().ok()?).map(|_| reader.bytes().ok().map(<[u8]>::to_vec)).collect();
                *read_bytes = encoded.len() - reader.rest().len();
                chosen
            }
        }
    }
}

impl Call<'_> {
    /// Records the elements that a command has drawn. If it repeats a trial, returns those that it must use instead.
    #[inline]
    #[must_use]
    pub fn choose_names<'n>(&self, names: impl ExactSizeIterator<Item = &'n [u8]>) -> Option<Vec<Vec<u8>>> {
        self.state.as_ref()?.choices.as_ref()?.borrow_mut().choose(names)
    }

    /// Returns `holds`, or what it was in the trial that the command repeats.
    #[inline]
    #[must_use]
    pub fn choose(&self, holds: bool) -> bool {
        self.choose_names(holds.then_some(&b""[..]).into_iter()).map_or(holds, |chosen| !chosen.is_empty())
    }

    /// Has the following commands repeat the choices that [`Runner::try_out`](crate::runner::Runner::try_out) has returned.
    pub fn repeat_choices(&mut self, encoded: &[u8]) {
        self.state().choices = Some(RefCell::new(Choices::Repeated { encoded: encoded.to_vec(), read_bytes: 0 }));
    }

    pub(crate) fn record_choices(&mut self) {
        self.state().choices = Some(RefCell::new(Choices::Recorded(Vec::new())));
    }

    pub(crate) fn take_recorded_choices(&mut self) -> Vec<u8> {
        match self.state().choices.take().map(RefCell::into_inner) {
            Some(Choices::Recorded(encoded)) => encoded,
            Some(Choices::Repeated { .. }) | None => Vec::new(),
        }
    }
}
