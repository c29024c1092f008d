//! Migrates what was stored without the feature `amqp-storage`: the topology moves to hidden storage, and its queues are
//! marked as declared. Then the virtual host of `amqp-default-vhost` is created.
//!
//! Every step can be repeated and then writes nothing, so each leader runs all of them.

use crate::broker::Broker;
use crate::broker::vhost::number_of;
use crate::changes;
use crate::names::Name;
use crate::refusal::{MethodError, logged};
use crate::topology::ExchangeKind;
use crate::topology::delayed;
use crate::topology::rows;
use base::DbId;
use config::SettingId;
use service::executor::Executor;
use service::protocol::LeaderEpoch;
use std::sync::Arc;
use std::time::Duration;
use wire::value::Value;

/// How often a leader checks whether the feature has been enabled.
const POLL: Duration = Duration::from_millis(100);
/// The pause after a failure, such as a full disk.
const RETRY: Duration = Duration::from_secs(5);

/// Migrates the virtual hosts now if possible, and otherwise in the background while `epoch` lasts.
pub async fn start(broker: &Arc<Broker>, epoch: LeaderEpoch) {
    // With several shards, `create_default_vhost` asks the brokers, which answer only once they are loaded.
    let has_all = broker.registry.read().dbs() == u16::MAX;
    if broker.server.has_amqp_storage() && has_all && migrate(broker).await {
        return;
    }
    let broker = Arc::clone(broker);
    service::tasks::spawn(async move {
        while broker.server.leader_epoch() == epoch && !broker.server.must_forward() {
            if !broker.server.has_amqp_storage() {
                tokio::time::sleep(POLL).await;
            } else if migrate(&broker).await {
                return;
            } else {
                tokio::time::sleep(RETRY).await;
            }
        }
    });
}

/// Returns whether everything was migrated.
async fn migrate(broker: &Arc<Broker>) -> bool {
    // Named virtual hosts have always been in hidden storage.
    let numbered = broker.registry.read().numbered();
    for vhost in &numbered {
        let _changes = changes::begin(broker, vhost).await;
        let mut keys: Vec<Name> = vec![rows::KEY.into()];
        {
            let topology = vhost.topology.lock();
            let exchanges = topology.exchanges.iter().filter(|(_, one)| one.kind == ExchangeKind::Delayed);
            keys.extend(topology.queues.keys().cloned().chain(exchanges.map(|(name, _)| delayed::queue_of(name))));
        }
        let mut executor = Executor::maintenance(&broker.server, vhost.db).pinned().ignoring_memory_limit();
        // Without declarations, a pause of writes or a full disk must not delay the start.
        let stored = executor.query(&[b"AMQP", b"TOPOLOGY", rows::KEY]).await;
        if matches!(stored, Ok(Value::Map(fields)) if fields.is_empty()) {
            continue;
        }
        for key in &keys {
            let reply = executor.call(&[b"AMQP", b"DECLARE", rows::KEY, key]).await;
            if !matches!(logged(reply, "migrate the topology"), Ok(Some(_))) {
                return false;
            }
        }
    }
    create_default_vhost(broker).await
}

/// Creates the virtual host that `amqp-default-vhost` names. Returns false if that may succeed later.
async fn create_default_vhost(broker: &Arc<Broker>) -> bool {
    let name = broker.server.settings.text(const { SettingId::of("amqp-default-vhost") });
    if number_of(name.as_bytes()).is_some()
        || broker.vhost(name.as_bytes()).is_some()
        || !broker.server.has_whole(DbId(0))
    {
        return true;
    }
    if broker.registry.read().dbs() != u16::MAX {
        match broker.locate(name.as_bytes()).await {
            Ok(None) => {}
            found => return found.is_ok(),
        }
    }
    if !broker.server.has_amqp_vhosts() {
        return false;
    }
    match broker.put_vhost(&name, None, None).await {
        Ok(_) => true,
        Err(error) => {
            tracing::error!(?error, "AMQP: cannot create the virtual host of `amqp-default-vhost`");
            matches!(error, MethodError::Refused(_))
        }
    }
}
