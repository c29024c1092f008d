//! Counts the memory of a virtual host's topology and route cache toward the limits of the process.

use crate::names::Name;
use crate::topology::named_policies::NamedPolicies;
use crate::topology::policy::Policy;
use crate::topology::rows;
use crate::topology::{Exchange, Queue, Routed};
use budget::{Charge, Part};
use clients::statistics::flows::Flow;
use std::collections::BTreeMap;

/// Cached routes of one virtual host: at most, and while the caches of all together are full.
pub(crate) const ROUTES_BYTES_MAX: usize = 8 << 20;
const ROUTES_BYTES_MIN: usize = 8 << 10;
/// What a route takes besides its key and its queues.
const ROUTE_FRAME_BYTES: usize = 96;
/// Larger declarations are refused earlier, so that they leave room for ordinary ones in the same virtual host.
const ORDINARY_BYTES_MAX: usize = 4 << 10;
/// A compiled pattern of a policy.
const PATTERN_BYTES: usize = 8 << 10;

pub(crate) struct TopologyMemory {
    declared: Charge,
    routes: Charge,
    queues_bytes: usize,
    /// The policies are encoded to measure them, so that is done only when they change.
    policies_bytes: usize,
}

impl Default for TopologyMemory {
    fn default() -> Self {
        let (declared, routes) = (Charge::new(Part::Topology, 0), Charge::new(Part::Routes, 0));
        TopologyMemory { declared, routes, queues_bytes: 0, policies_bytes: 0 }
    }
}

fn queue_bytes(name: &[u8], queue: &Queue) -> usize {
    2 * size_of::<Queue>() + size_of::<Policy>() + 2 * size_of::<Flow>() + 3 * name.len() + queue.arguments.len()
}

impl TopologyMemory {
    pub(crate) fn admits(&self, bytes: usize) -> bool {
        Part::Topology.admits(self.declared.bytes() * if bytes <= ORDINARY_BYTES_MAX { 1 } else { 3 }, bytes)
    }

    pub(crate) fn add_queue(&mut self, name: &[u8], queue: &Queue) {
        self.queues_bytes += queue_bytes(name, queue);
    }

    pub(crate) fn remove_queue(&mut self, name: &[u8], queue: &Queue) {
        self.queues_bytes = self.queues_bytes.saturating_sub(queue_bytes(name, queue));
    }

    pub(crate) fn set_policies(&mut self, policies: &NamedPolicies) {
        self.policies_bytes =
            policies.0.iter().map(|(name, one)| PATTERN_BYTES + rows::of_policy(name, one).1.len()).sum();
    }

    /// Counts the topology after a change, with an empty route cache.
    pub(crate) fn recount(&mut self, exchanges: &BTreeMap<Name, Exchange>) {
        let bytes_of = |(name, one): (&Name, &Exchange)| {
            2 * size_of::<Exchange>() + name.len() + one.arguments.len() + one.bindings.bytes()
        };
        self.declared.set(self.queues_bytes + self.policies_bytes + exchanges.iter().map(bytes_of).sum::<usize>());
        self.routes.set(0);
    }

    /// Whether the route cache must be cleared before it grows.
    pub(crate) fn are_routes_full(&self) -> bool {
        let bytes = self.routes.bytes();
        ROUTES_BYTES_MAX <= bytes
            || (ROUTES_BYTES_MIN < bytes && !budget::is_fair_share(bytes, Part::Routes.free_bytes()))
    }

    pub(crate) fn add_route(&mut self, key: &[u8], route: &[Routed]) {
        let queues_bytes: usize = route.iter().map(|routed| size_of::<Routed>() + routed.key.len()).sum();
        self.routes.set(self.routes.bytes() + ROUTE_FRAME_BYTES + key.len() + queues_bytes);
    }
}
