//! Refuses a command before it changes anything if its changes would not fit the transaction's journal record.
//!
//! Invariant: no batch grows beyond one record. A command changes at most the bytes of its arguments, twice those of
//! its keys, and what its handler has requested with [`Call::ensure_room`]. Handlers that request nothing add less than
//! [`journal::BODY_BYTES_MAX`] − [`BATCH_BYTES_MAX`].

use crate::context::call::Call;
use crate::context::spec::Spec;
use crate::runner::reserve::LARGE_BYTES;
use crate::types::attributes::Flags;
use crate::types::error::{Error, refuse};
use keyspace::STRING_BYTES_MAX;
use keyspace::tx::reserve::Claim;
use values::pages::has_met_unreadable;
use wire::args::Args;

/// Once a batch has this many bytes of changes, it takes no further command that may write.
pub const BATCH_BYTES_MAX: usize = 512 << 20;
/// Largest size of the changes of one batch. The rest of a record is for framing.
pub const CHANGED_BYTES_MAX: usize = 1 << 30;
/// Bytes that an effect may need for an argument beside the argument itself.
const ARG_FRAME_BYTES: usize = 16;

const _: () = assert!(CHANGED_BYTES_MAX + (32 << 20) <= journal::BODY_BYTES_MAX as usize, "changes must fit a record");
const _: () = assert!(BATCH_BYTES_MAX < CHANGED_BYTES_MAX, "a batch is full before it is too large");

/// The limits in force; tests lower them.
#[expect(clippy::struct_field_names, reason = "a name ends with its unit")]
struct SizeLimits {
    key_bytes_max: usize,
    batch_bytes_max: usize,
    changed_bytes_max: usize,
}

const SIZE_LIMITS: SizeLimits = SizeLimits {
    key_bytes_max: STRING_BYTES_MAX,
    batch_bytes_max: BATCH_BYTES_MAX,
    changed_bytes_max: CHANGED_BYTES_MAX,
};

impl SizeLimits {
    fn ensure(&self, spec: &Spec, args: &Args<'_>, changed_bytes: usize) -> Result<(), Error> {
        if self.batch_bytes_max < changed_bytes {
            let max = self.batch_bytes_max;
            return Err(refuse!(Size: "ERR the transaction has changed {max} bytes, which is all that one may"));
        }
        let (mut key_bytes, mut longest) = (0, 0);
        spec.keys.each_name(args, |key| {
            key_bytes += key.len();
            longest = longest.max(key.len());
        });
        if self.key_bytes_max < longest {
            return Err(refuse!(Size: "ERR a key may not be longer than {} bytes", self.key_bytes_max));
        }
        let args_bytes: usize = args.iter().map(|arg| arg.len() + ARG_FRAME_BYTES).sum();
        self.ensure_sum(changed_bytes, key_bytes + args_bytes)
    }

    fn ensure_sum(&self, changed_bytes: usize, more_bytes: usize) -> Result<(), Error> {
        if self.changed_bytes_max.saturating_sub(changed_bytes) < more_bytes {
            let max = self.changed_bytes_max;
            return Err(refuse!(Size: "ERR a command or transaction may not change more than {max} bytes at once"));
        }
        Ok(())
    }
}

/// Whether the changes of a command fit the record, which already has `changed_bytes` of changes.
///
/// # Cost
/// Negligible, unless the arguments or the changes are large.
///
/// # Errors
/// The changes do not fit; the text says why.
#[inline]
pub fn ensure_args_fit(spec: &Spec, args: &Args<'_>, changed_bytes: usize) -> Result<(), Error> {
    // Below this size the changes fit, whatever the command.
    const SURE_BYTES: usize = 16 << 20;
    if changed_bytes <= SURE_BYTES && args.source_bytes() <= SURE_BYTES && args.count() <= SURE_BYTES / ARG_FRAME_BYTES
    {
        return Ok(());
    }
    ensure_large_args_fit(spec, args, changed_bytes)
}

#[cold]
fn ensure_large_args_fit(spec: &Spec, args: &Args<'_>, changed_bytes: usize) -> Result<(), Error> {
    if spec.flags.has(Flags::WRITE) { SIZE_LIMITS.ensure(spec, args, changed_bytes) } else { Ok(()) }
}

impl Call<'_> {
    /// Whether a handler may change this many bytes, keys and values included. Commands whose changes are larger than
    /// their arguments must call this before the first change.
    ///
    /// # Errors
    /// It may not; the text says why.
    pub fn ensure_room(&self, more_bytes: usize) -> Result<(), Error> {
        self.ensure_room_for(Claim::Batch, more_bytes)?;
        self.ensure_memory(more_bytes)
    }

    /// As [`Call::ensure_room`], with another right to the reserve of a full disk. The caller checks the memory.
    ///
    /// # Errors
    /// As [`Call::ensure_room`].
    pub fn ensure_room_for(&self, claim: Claim, more_bytes: usize) -> Result<(), Error> {
        // What was made of a damaged page must not become an effect.
        if has_met_unreadable() {
            return Err(Error::Unreadable);
        }
        SIZE_LIMITS.ensure_sum(self.tx.changed_bytes(), more_bytes)?;
        // Changes that can be undone are judged by their record.
        if more_bytes <= LARGE_BYTES || self.is_undoable() || !self.mode.checks().disk {
            return Ok(());
        }
        self.tx.refuse_changes(claim, more_bytes).map_or(Ok(()), |shortage| Err(shortage.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::resolve::resolve;
    use crate::few_rows::table;
    use wire::args::ArgsQueue;

    const SMALL: SizeLimits = SizeLimits { key_bytes_max: 10, batch_bytes_max: 100, changed_bytes_max: 200 };

    fn refusal(command: &[&[u8]], changed_bytes: usize) -> Option<String> {
        let mut queue = ArgsQueue::default();
        queue.push(command.iter().copied());
        let args = queue.args(0);
        let spec = resolve(table(), &args).expect("a command there is").spec;
        SMALL.ensure(spec, &args, changed_bytes).err().map(|error| error.reply().to_owned())
    }

    #[test]
    fn a_command_fits_as_long_as_its_arguments_do_behind_what_was_changed() {
        let too_much = Some("ERR a command or transaction may not change more than 200 bytes at once".to_owned());
        // Frames take 48 bytes. The names and the key appear twice and take 5.
        assert_eq!(refusal(&[b"set", b"k", &[b'v'; 147]], 0), None);
        assert_eq!(refusal(&[b"set", b"k", &[b'v'; 148]], 0), too_much);
        assert_eq!(refusal(&[b"set", b"k", &[b'v'; 47]], 100), None);
        assert_eq!(refusal(&[b"set", b"k", &[b'v'; 48]], 100), too_much);
        assert_eq!(refusal(&[b"mset", b"a", &[b'v'; 60], b"b", &[b'v'; 60]], 0), too_much);
    }

    #[test]
    fn a_full_batch_takes_nothing_more_and_a_key_may_not_be_too_long() {
        let full = Some("ERR the transaction has changed 100 bytes, which is all that one may".to_owned());
        assert_eq!(refusal(&[b"del", b"k"], 101), full);
        assert_eq!(refusal(&[b"set", &[b'k'; 10], b"v"], 0), None);
        let long = Some("ERR a key may not be longer than 10 bytes".to_owned());
        assert_eq!(refusal(&[b"set", &[b'k'; 11], b"v"], 0), long);
        assert_eq!(refusal(&[b"mset", b"k", b"v", &[b'k'; 11], b"v"], 0), long);
    }

    #[test]
    fn what_a_handler_asks_for_is_added_to_what_was_changed() {
        assert!(SMALL.ensure_sum(90, 110).is_ok());
        assert!(SMALL.ensure_sum(90, 111).is_err());
        assert!(SMALL.ensure_sum(usize::MAX, 1).is_err());
        assert!(SIZE_LIMITS.ensure_sum(500 << 20, 800 << 20).is_err(), "a copied list behind a copied string");
    }
}
