//! A few members on a network without delay. `crates/sim/tests/cluster` has 100 members and packet loss.

use super::*;

struct Network {
    nodes: BTreeMap<MemberId, Gossip>,
    paused: BTreeSet<MemberId>,
    cuts: BTreeSet<[MemberId; 2]>,
    /// The receivers of all packets.
    addressed: Vec<MemberId>,
}

impl Network {
    fn new(count: MemberId, seed: u64) -> Network {
        let mut network =
            Network { nodes: BTreeMap::new(), paused: BTreeSet::new(), cuts: BTreeSet::new(), addressed: Vec::new() };
        for member in 1..=count {
            network.start(member, count, seed);
        }
        network.run(2, |_| {});
        assert!(network.is_whole());
        network
    }

    fn start(&mut self, member: MemberId, count: MemberId, seed: u64) {
        let mut gossip = Gossip::new(member, seed << 8 | member);
        gossip.set_members(1..=count);
        self.nodes.insert(member, gossip);
    }

    /// Calls `check` after each tick.
    fn run(&mut self, seconds: u64, check: impl Fn(&Network)) {
        for _ in 0..seconds * 4 {
            let running = self.nodes.iter_mut().filter(|(member, _)| !self.paused.contains(member));
            running.for_each(|(_, gossip)| gossip.tick());
            while let Some((from, (to, bytes))) =
                self.nodes.iter_mut().find_map(|(member, gossip)| Some((*member, gossip.next_packet()?)))
            {
                self.addressed.push(to);
                if !self.paused.contains(&to) && !self.cuts.contains(&[from.min(to), from.max(to)]) {
                    self.nodes.get_mut(&to).unwrap().receive(&bytes).unwrap();
                }
            }
            check(self);
        }
    }

    /// What the other members say about one.
    fn opinions(&self, about: MemberId) -> impl Iterator<Item = Liveness> {
        self.nodes
            .values()
            .flat_map(Gossip::members)
            .filter(move |(member, _)| *member == about)
            .map(|(_, state)| state)
    }

    fn is_whole(&self) -> bool {
        self.nodes.values().flat_map(Gossip::members).all(|(_, liveness)| liveness == Liveness::Alive)
    }
}

fn is_dead(liveness: Liveness) -> bool {
    matches!(liveness, Liveness::Dead(_))
}

fn for_many_networks(counts: &[MemberId], test: impl Fn(Network, MemberId)) {
    for count in counts {
        (0..20).for_each(|seed| test(Network::new(*count, seed), *count));
    }
}

#[test]
fn a_paused_member_is_suspect_then_dead_then_alive_again() {
    for_many_networks(&[2, 3, 6], |mut network, _| {
        network.paused.insert(1);
        network.run(2, |network| assert!(network.is_whole()));
        network.run(7, |network| assert!(!network.opinions(1).any(is_dead)));
        assert!(network.opinions(1).all(|liveness| liveness == Liveness::Suspect));
        network.run(4, |_| {});
        assert!(network.opinions(1).all(is_dead));
        network.run(60, |network| assert!(network.opinions(1).all(is_dead)));
        assert!(network.opinions(1).all(|liveness| matches!(liveness, Liveness::Dead(time) if 60 <= time.as_secs())));
        network.paused.clear();
        network.run(2, |_| {});
        assert!(network.is_whole());
    });
}

#[test]
fn a_cut_between_two_members_changes_nothing() {
    for_many_networks(&[3, 6], |mut network, count| {
        network.cuts.insert([1, 2]);
        network.run(30, |network| assert!(network.is_whole()));
        network.start(1, count, 99);
        network.run(2, |_| {});
        network.run(30, |network| assert!(network.is_whole()));
    });
}

#[test]
fn a_member_that_was_cut_off_does_not_spread_its_opinion_of_the_others() {
    for seconds in [5, 10, 11, 30] {
        for_many_networks(&[3, 6], |mut network, count| {
            network.cuts.extend((2..=count).map(|other| [1, other]));
            network.run(seconds, |_| {});
            network.cuts.clear();
            network.run(4, |network| {
                let mut opinions = network.nodes.values().skip(1).flat_map(Gossip::members);
                assert!(opinions.all(|(member, liveness)| member == 1 || !is_dead(liveness)));
            });
            assert!(network.is_whole());
        });
    }
}

#[test]
fn a_member_that_starts_learns_which_members_are_dead() {
    for_many_networks(&[3, 6], |mut network, count| {
        network.paused.extend([1, 2]);
        network.run(15, |_| {});
        network.start(1, count, 99);
        network.paused.remove(&1);
        network.run(2, |network| assert!(network.opinions(2).all(|liveness| liveness != Liveness::Alive)));
        assert!(network.opinions(2).all(is_dead));
        assert!(network.opinions(1).all(|liveness| liveness == Liveness::Alive));
    });
}

#[test]
fn a_member_that_never_answered_becomes_dead() {
    let mut network = Network::new(2, 0);
    network.paused.insert(3);
    network.nodes.values_mut().for_each(|gossip| gossip.set_members(1..=3));
    network.run(13, |network| assert!(network.opinions(3).all(|liveness| liveness != Liveness::Alive)));
    assert_eq!(network.opinions(3).map(is_dead).collect::<Vec<_>>(), [true, true]);
}

#[test]
fn a_removed_member_is_forgotten_even_if_it_keeps_running() {
    for_many_networks(&[3, 6], |mut network, count| {
        network.nodes.values_mut().skip(1).for_each(|gossip| gossip.set_members(2..=count));
        network.addressed.clear();
        network.run(15, |_| {});
        assert_eq!(network.opinions(1).count(), 0);
        network.paused.insert(1);
        network.addressed.clear();
        network.run(15, |_| {});
        assert!(!network.addressed.contains(&1));
    });
}

#[test]
fn a_member_survives_the_overflow_of_its_incarnation_and_a_restart_after_it() {
    for_many_networks(&[2, 6], |mut network, count| {
        let suspicion = Member::new(Identity { member: 1, generation: 0 }, u16::MAX, State::Suspect);
        network.nodes.get_mut(&2).unwrap().merge(suspicion);
        network.run(15, |network| assert!(!network.opinions(1).any(is_dead)));
        assert_eq!(network.nodes[&1].foca.identity().generation, 1);
        network.start(1, count, 99);
        network.run(15, |network| assert!(!network.opinions(1).any(is_dead)));
        assert!(network.is_whole());
    });
}
