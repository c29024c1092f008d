//! Protects the queues that AMQP has declared from commands that are meant for a cache.
//!
//! Deliberately not here: storing the topology (`commands::queues`).

use crate::context::call::Call;
use crate::context::table::Resolved;
use crate::types::attributes::{Flags, Group, Scope};
use crate::types::error::Error;
use values::databases::TOPOLOGY_KEY;

const DECLARED: Error = Error::text("WRONGTYPE Operation against a key that AMQP has declared");

impl Call<'_> {
    /// Refuses a key that belongs to AMQP.
    pub fn ensure_undeclared(&mut self, key: &[u8]) -> Result<(), Error> {
        if self.tx.belongs_to_amqp(key) { Err(DECLARED) } else { Ok(()) }
    }

    /// Refuses a command that would write a key that belongs to AMQP, unless it is a queue command. DEL skips such keys
    /// by itself, and HUSTDB stores its value in another database.
    #[inline(always)]
    pub(crate) fn protect_declared(&mut self, resolved: Resolved) -> Result<(), Error> {
        let is_possible = resolved.spec.flags.has(Flags::WRITE) && self.tx.may_have_amqp_keys();
        if is_possible { self.protect_named(resolved) } else { Ok(()) }
    }

    #[inline(never)]
    fn protect_named(&mut self, resolved: Resolved) -> Result<(), Error> {
        let spec = resolved.spec;
        let has_locks = matches!(spec.scope, Scope::Keys | Scope::Whole);
        // The key arguments of blob commands are buckets, which have a namespace of their own.
        if !has_locks || matches!(spec.group, Group::Queue | Group::Blob) {
            return Ok(());
        }
        let mut names_one = false;
        spec.keys.each_name(&self.args, |key| names_one |= self.tx.belongs_to_amqp(key));
        if names_one { self.ensure_declared_unwritten(resolved) } else { Ok(()) }
    }

    #[cold]
    fn ensure_declared_unwritten(&mut self, resolved: Resolved) -> Result<(), Error> {
        let mut names_topology = false;
        resolved.spec.keys.each_name(&self.args, |key| names_topology |= key == TOPOLOGY_KEY);
        if names_topology {
            // Only its fields show whether a spilled hash is the topology.
            self.tx.topology()?;
        }
        let (spec, mut is_written) = (resolved.spec, false);
        spec.each_key_use(&self.args, |position, usage| {
            is_written |= usage.writes() && self.tx.belongs_to_amqp(spec.keys.name_at(&self.args, position));
        });
        let is_exempt = matches!(resolved.row.spec.name, "del" | "unlink" | "hustdb");
        if is_written && !is_exempt { Err(DECLARED) } else { Ok(()) }
    }
}
