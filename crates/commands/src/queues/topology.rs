//! Stores the AMQP topology.
//!
//! With the feature `amqp-storage`, the topology is a hidden hash, and each declared queue has a hidden mark. The mark
//! reserves the name for queue commands, also while the queue is empty and therefore has no key.
//!
//! Without the feature, the topology is the ordinary hash `amqp:topology`. Only FLUSHDB can tell declared queues from
//! others then, because it has locked the partition of that hash. A client may have fields of its own in it, or a hash of
//! that name without any rows; these stay where they are.

use engine::acl::split_vhost;
use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::tx::is_legacy_topology_row;
use keyspace::{Event, Kind};
use values::databases::TOPOLOGY_KEY;
use values::hash::{Field, Hash};

/// The existing queues that the topology of the selected database names. Every partition must be locked.
pub(crate) fn named_queues(call: &mut Call<'_>) -> Result<Vec<Vec<u8>>, Error> {
    let queue_of = |field: &[u8]| {
        // The fields of a named virtual host have the same prefix as its keys.
        let (prefix, field) = split_vhost(field);
        match field.strip_prefix(b"exchange:") {
            Some(exchange) => Some([prefix, b"amqp:delayed:", exchange].concat()),
            None => field.strip_prefix(b"queue:").map(|queue| [prefix, queue].concat()),
        }
    };
    let Some(topology) = call.tx.topology()? else { return Ok(Vec::new()) };
    let mut queues: Vec<Vec<u8>> = topology.iter().filter_map(|field| queue_of(field.name)).collect();
    queues.retain(|queue| call.tx.peek(queue).is_some_and(|found| call.tx.entry(found).kind() == Kind::Queue));
    Ok(queues)
}

/// Marks a queue as declared, and removes the expiry that it may have had as a native queue.
fn mark_declared(call: &mut Call<'_>, key: &[u8]) {
    call.tx.set_declared(key, true);
    let expires = call.tx.peek(key).is_some_and(|found| call.tx.entry(found).expires().is_some());
    if expires && call.tx.belongs_to_amqp(key) {
        call.tx.expire(key, None);
    }
}

/// Checks that argument 2 names the topology. It is a key argument, so that it is locked and permissions apply.
fn ensure_topology_key(call: &Call<'_>) -> Result<(), Error> {
    if call.arg(2) == TOPOLOGY_KEY { Ok(()) } else { Err(Error::text("ERR the first key must be amqp:topology")) }
}

/// Checks a command that changes the topology, and reads the topology if it is spilled. Returns the queue, if any.
fn prepare_change<'c>(call: &mut Call<'c>) -> Result<Option<&'c [u8]>, Error> {
    ensure_topology_key(call)?;
    if call.session.user.is_limited() {
        return Err(Error::text("NOPERM a restricted user can change the topology only over AMQP"));
    }
    call.tx.topology()?;
    Ok(Some(call.arg(3)).filter(|queue| *queue != TOPOLOGY_KEY))
}

/// AMQP TOPOLOGY amqp:topology
pub(super) fn read(call: &mut Call<'_>) -> Result<Flow, Error> {
    ensure_topology_key(call)?;
    let Some(topology) = call.tx.topology()? else {
        call.reply.map(0);
        return Ok(Flow::Done);
    };
    call.reply.map(topology.len());
    for field in topology.iter() {
        call.reply.bulk(field.name);
        call.reply.bulk(field.value);
    }
    Ok(Flow::Done)
}

/// Copies the fields of the topology, wherever it is stored, that `is_wanted` selects.
fn copy_fields(call: &mut Call<'_>, is_wanted: fn(&Field<'_>) -> bool) -> Result<Vec<[Vec<u8>; 2]>, Error> {
    let fields = call.tx.topology()?.into_iter().flat_map(Hash::iter).filter(is_wanted);
    let fields: Vec<_> = fields.map(|field| [field.name.to_vec(), field.value.to_vec()]).collect();
    call.ensure_room(fields.iter().map(|[name, value]| 2 * name.len() + value.len()).sum())?;
    Ok(fields)
}

/// Moves the rows of the topology from the ordinary key to the hidden hash.
fn migrate(call: &mut Call<'_>) -> Result<(), Error> {
    let rows = copy_fields(call, is_legacy_topology_row)?;
    call.tx.hash_delete(TOPOLOGY_KEY, rows.iter().map(|[name, _]| &name[..]))?;
    call.tx.hidden_topology_set(&rows.iter().map(|[name, value]| (&name[..], &value[..])).collect::<Vec<_>>());
    Ok(())
}

/// Moves a client's fields, which an earlier release migrated with the rows, back to the ordinary key. Every row begins
/// with the number of its format, which is a control character.
fn restore_client_fields(call: &mut Call<'_>) -> Result<(), Error> {
    let fields = copy_fields(call, |field| !field.value.first().is_some_and(u8::is_ascii_control))?;
    if !fields.is_empty() {
        call.tx.hash_set(TOPOLOGY_KEY, fields.iter().map(|[name, value]| (&name[..], &value[..], None)))?;
        call.tx.hidden_topology_delete(&fields.iter().map(|[name, _]| &name[..]).collect::<Vec<_>>());
    }
    Ok(())
}

/// AMQP DECLARE amqp:topology queue [field value ...]
pub(super) fn declare(call: &mut Call<'_>) -> Result<Flow, Error> {
    if !call.arg_count().is_multiple_of(2) {
        return Err(Error::Syntax);
    }
    let queue = prepare_change(call)?;
    let fields: Vec<_> = (4..call.arg_count()).step_by(2).map(|at| (call.arg(at), call.arg(at + 1))).collect();
    // A new leader may find the hidden hash before it has noted that the feature is enabled.
    if call.host.has_amqp_storage() || call.tx.has_hidden_topology() {
        if call.tx.has_legacy_topology() {
            migrate(call)?;
        } else if queue.is_none() && fields.is_empty() && call.tx.peek(TOPOLOGY_KEY).is_none() {
            restore_client_fields(call)?;
        }
        if !fields.is_empty() {
            call.tx.hidden_topology_set(&fields);
        }
        if let Some(queue) = queue {
            mark_declared(call, queue);
        }
    } else if !fields.is_empty() {
        call.tx.hash_set(TOPOLOGY_KEY, fields.iter().map(|(name, value)| (*name, *value, None)))?;
    }
    call.reply.ok();
    Ok(Flow::Done)
}

/// Removes the fields and the mark that a command names. Returns its queue, if any.
fn remove_declaration<'c>(call: &mut Call<'c>) -> Result<Option<&'c [u8]>, Error> {
    let queue = prepare_change(call)?;
    let mut fields: Vec<&[u8]> = (4..call.arg_count()).map(|at| call.arg(at)).collect();
    let topology = call.tx.topology()?;
    fields.retain(|field| topology.is_some_and(|topology| topology.get(field).is_some()));
    if call.tx.has_legacy_topology() {
        call.tx.hash_delete(TOPOLOGY_KEY, fields.iter().copied())?;
    } else if !fields.is_empty() {
        call.tx.hidden_topology_delete(&fields);
    }
    if let Some(queue) = queue {
        call.tx.set_declared(queue, false);
    }
    Ok(queue)
}

/// AMQP UNDECLARE amqp:topology queue [field ...]
pub(super) fn undeclare(call: &mut Call<'_>) -> Result<Flow, Error> {
    remove_declaration(call)?;
    call.reply.ok();
    Ok(Flow::Done)
}

/// AMQP DELETE amqp:topology queue [field ...]
///
/// If another command deleted the messages and failed, the next queue of this name would have them.
pub(super) fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    if let Some(queue) = remove_declaration(call)? {
        let is_queue = call.tx.peek(queue).is_some_and(|found| call.tx.entry(found).kind() == Kind::Queue);
        if is_queue && call.tx.delete(queue) {
            call.notify(Event::Generic, "del", queue);
        }
    }
    call.reply.ok();
    Ok(Flow::Done)
}
