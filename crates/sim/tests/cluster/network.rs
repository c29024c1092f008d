//! The failure detectors of all nodes, on a network that delays, reorders and loses packets.

use gossip::{Gossip, Liveness, TICK};
use placement::NodeId;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// A packet takes one or two steps.
const STEP_MS: u64 = 25;
const LOSS_PERCENT: u32 = 5;

pub struct Network {
    /// Node N is at index N - 1.
    detectors: Vec<Gossip>,
    /// These nodes do nothing, and lose all packets.
    pub stopped: BTreeSet<NodeId>,
    /// These nodes run, but lose all packets.
    pub unplugged: BTreeSet<NodeId>,
    /// Two nodes that lose all packets between them.
    pub cut: Option<[NodeId; 2]>,
    /// The packets that arrive in the next step, and in the one after it.
    in_flight: [Vec<(NodeId, Vec<u8>)>; 2],
    random: SmallRng,
    pub packet_count: usize,
    pub packet_bytes: usize,
}

impl Network {
    pub fn new(seed: u64) -> Network {
        Network {
            detectors: Vec::new(),
            stopped: BTreeSet::new(),
            unplugged: BTreeSet::new(),
            cut: None,
            in_flight: Default::default(),
            random: SmallRng::seed_from_u64(seed),
            packet_count: 0,
            packet_bytes: 0,
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        1..=self.detectors.len() as NodeId
    }

    /// Starts nodes until there are `count`.
    pub fn grow(&mut self, count: NodeId) {
        for node in self.detectors.len() as NodeId + 1..=count {
            self.detectors.push(Gossip::new(node, self.random.random()));
        }
        self.detectors.iter_mut().for_each(|detector| detector.set_members(1..=count));
    }

    /// Starts a new process of a node.
    pub fn restart(&mut self, node: NodeId) {
        let mut detector = Gossip::new(node, self.random.random());
        detector.set_members(self.nodes());
        self.detectors[node as usize - 1] = detector;
        self.stopped.remove(&node);
    }

    pub fn is_online(&self, node: NodeId) -> bool {
        !self.stopped.contains(&node) && !self.unplugged.contains(&node)
    }

    pub fn connects(&self, from: NodeId, to: NodeId) -> bool {
        self.is_online(from) && self.is_online(to) && self.cut != Some([from, to]) && self.cut != Some([to, from])
    }

    /// What one node says about all others.
    pub fn opinions_of(&self, node: NodeId) -> impl Iterator<Item = (NodeId, Liveness)> {
        self.detectors[node as usize - 1].members()
    }

    /// Whether every online node has the online nodes as alive, and the others as dead.
    pub fn has_converged(&self) -> bool {
        let mut opinions = self.nodes().filter(|node| self.is_online(*node)).flat_map(|node| self.opinions_of(node));
        opinions.all(|(node, liveness)| match liveness {
            Liveness::Alive => self.is_online(node),
            Liveness::Dead(_) => !self.is_online(node),
            Liveness::Unknown | Liveness::Suspect => false,
        })
    }

    pub fn run_second(&mut self) {
        let steps_per_tick = TICK.as_millis() as u64 / STEP_MS;
        for step in 0..1000 / STEP_MS {
            self.in_flight.swap(0, 1);
            for (node, packet) in std::mem::take(&mut self.in_flight[1]) {
                if !self.stopped.contains(&node) {
                    self.detectors[node as usize - 1].receive(&packet).expect("a detector has written it");
                    self.send(node);
                }
            }
            for node in self.nodes().filter(|node| (node + step).is_multiple_of(steps_per_tick)) {
                if !self.stopped.contains(&node) {
                    self.detectors[node as usize - 1].tick();
                    self.send(node);
                }
            }
        }
    }

    fn send(&mut self, from: NodeId) {
        while let Some((to, packet)) = self.detectors[from as usize - 1].next_packet() {
            self.packet_count += 1;
            self.packet_bytes += packet.len();
            if self.connects(from, to) && LOSS_PERCENT <= self.random.random_range(0..100) {
                self.in_flight[self.random.random_range(0..2)].push((to, packet));
            }
        }
    }
}
