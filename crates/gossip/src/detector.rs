//! The failure detector of one member.
//!
//! `foca` pings one member every half second. Without an answer, it asks three others to ping that member. If they fail, too,
//! it spreads a suspicion, which the member refutes with a higher incarnation if it is alive.
//!
//! This file adds three rules to `foca`:
//! - **A member is dead only after this node has suspected it for [`SUSPICION_TICKS`].** A report of its death counts as a
//!   suspicion. Otherwise a node that was cut off would, on its return, declare healthy members dead everywhere.
//! - **A higher incarnation revives a dead member.** So a member keeps its identity, and stores nothing.
//! - **An announcement and its reply carry the states of all members.** This informs a node that has started or missed an
//!   update. A node also announces itself to dead members, so the sides of a partition find each other.
//!
//! Time is counted in ticks. A process that gets no CPU time misses ticks, so it does not blame others for its own pause.

use crate::packet::{self, Format, HEADER_BYTES, Identity, Malformed, Update};
use foca::{AccumulatingRuntime, Config, Foca, Member, Message, NoCustomBroadcast, PeriodicParams, State, Timer};
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// The number of a member in its cluster. It is never reused.
pub type MemberId = u64;

/// The interval at which to call [`Gossip::tick`].
pub const TICK: Duration = Duration::from_millis(250);
/// About how long a member has been silent when it is declared dead.
pub const DEAD_AFTER: Duration = Duration::from_secs(10);
const PROBE_TICKS: u32 = 2;
/// A link counts as broken after two rounds of probes and this many more ticks without a packet.
const LINK_GRACE_TICKS: u64 = 16;
/// A suspicion is shown only when it is this old. Most are caused by a lost packet, and are refuted sooner.
const GRACE_TICKS: u64 = 6;
/// How long a member has to refute a suspicion.
const SUSPICION_TICKS: u64 = 36;
/// Pause between announcements while the state of a member is in doubt, and between those to dead members.
const ANNOUNCE_TICKS: u64 = 4;
/// Pause between announcements to live members otherwise.
const QUIET_ANNOUNCE_TICKS: u64 = 10 * ANNOUNCE_TICKS;
/// How many members are asked to ping a silent one, and how many get the pending updates in one tick.
const FAN_OUT: NonZeroUsize = NonZeroUsize::new(3).expect("it is not 0");
/// How often each node sends an update. A given node misses it with a probability of about e to the power of minus this.
const TRANSMISSION_COUNT: NonZeroU8 = NonZeroU8::new(15).expect("it is not 0");

/// What gossip says about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// This node has no information yet.
    Unknown,
    /// It answers this node or others.
    Alive,
    /// It has been silent for about two seconds.
    Suspect,
    /// It was declared dead this long ago.
    Dead(Duration),
}

/// Another member.
struct Peer {
    /// A copy of the entry in `foca`.
    entry: Update,
    /// The tick at which the entry changed.
    since: u64,
    /// There has been a sign of life. Until then, an entry that is alive only makes `foca` probe the member.
    is_seen: bool,
    /// The last tick at which a packet came from the member itself, or at which it was not alive.
    heard: u64,
}

impl Peer {
    fn liveness(&self, now: u64) -> Liveness {
        match self.entry.state() {
            State::Down => Liveness::Dead(TICK.saturating_mul(u32::try_from(now - self.since).unwrap_or(u32::MAX))),
            State::Suspect if self.since + GRACE_TICKS <= now => Liveness::Suspect,
            _ if self.is_seen => Liveness::Alive,
            _ => Liveness::Unknown,
        }
    }

    fn copy_entry(&mut self, entry: &Update, now: u64) {
        if self.entry != *entry {
            (self.entry, self.since) = (entry.clone(), now);
        }
    }
}

fn with_state(update: &Update, state: State) -> Update {
    Member::new(*update.id(), update.incarnation(), state)
}

/// The failure detector of one member.
///
/// Errors of `foca` are ignored: each means that it has dropped one packet or one probe.
pub struct Gossip {
    foca: Foca<Identity, Format, SmallRng, NoCustomBroadcast>,
    output: AccumulatingRuntime<Identity>,
    peers: BTreeMap<MemberId, Peer>,
    /// The timers of `foca`, each with the tick at which it fires.
    timers: Vec<(u64, Timer<Identity>)>,
    now: u64,
    random: SmallRng,
}

impl Gossip {
    /// Creates the detector of member `me`, which knows no other members yet. Equal seeds and inputs give equal outputs.
    pub fn new(me: MemberId, seed: u64) -> Gossip {
        let config = Config {
            probe_period: TICK * PROBE_TICKS,
            probe_rtt: TICK,
            num_indirect_probes: FAN_OUT,
            max_transmissions: TRANSMISSION_COUNT,
            remove_down_after: None,
            notify_down_members: false,
            periodic_gossip: Some(PeriodicParams { frequency: TICK, num_members: FAN_OUT }),
            ..Config::simple()
        };
        let mut random = SmallRng::seed_from_u64(seed);
        let identity = Identity { member: me, generation: 0 };
        let foca = Foca::new(identity, config, SmallRng::seed_from_u64(random.random()), Format);
        Gossip { foca, output: AccumulatingRuntime::new(), peers: BTreeMap::new(), timers: Vec::new(), now: 0, random }
    }

    /// Sets the list of members. All others are forgotten, and whatever packets say about them is ignored.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = MemberId>) {
        let me = self.foca.identity().member;
        let members: BTreeSet<MemberId> = members.into_iter().filter(|member| *member != me).collect();
        let removed: Vec<_> = self.peers.extract_if(.., |member, _| !members.contains(member)).collect();
        for (_, peer) in removed {
            self.apply(with_state(&peer.entry, State::Down), false);
            self.forget(*peer.entry.id());
        }
        for member in members {
            if !self.peers.contains_key(&member) {
                let entry = Member::alive(Identity { member, generation: 0 });
                self.peers
                    .insert(member, Peer { entry: entry.clone(), since: self.now, is_seen: false, heard: self.now });
                self.apply(entry, false);
            }
        }
        self.collect_timers();
    }

    /// The state of every other member.
    pub fn members(&self) -> impl Iterator<Item = (MemberId, Liveness)> {
        self.peers.iter().map(|(member, peer)| (*member, peer.liveness(self.now)))
    }

    /// The members that are alive according to others, although their own packets do not arrive here.
    pub fn unreachable(&self) -> impl Iterator<Item = MemberId> {
        let ticks_max = 2 * u64::from(PROBE_TICKS) * self.peers.len() as u64 + LINK_GRACE_TICKS;
        self.peers.iter().filter(move |(_, peer)| peer.heard + ticks_max < self.now).map(|(member, _)| *member)
    }

    /// The next packet to send, and its receiver. It has less than 64 KiB, and may be lost. Call this until it returns `None`
    /// after each other call.
    pub fn next_packet(&mut self) -> Option<(MemberId, Vec<u8>)> {
        let (target, bytes) = self.output.to_send()?;
        let mut bytes = bytes.to_vec();
        if packet::has_table(&bytes) {
            let known = self.peers.values().filter(|peer| peer.is_seen || peer.entry.state() != State::Alive);
            packet::replace_updates(&mut bytes, &known.map(|peer| &peer.entry).collect::<Vec<_>>());
        }
        Some((target.member, bytes))
    }

    /// Advances the time by one [`TICK`]. After a pause, call this once, not once for each missed tick.
    pub fn tick(&mut self) {
        let is_announcing = self.now.is_multiple_of(ANNOUNCE_TICKS);
        self.now += 1;
        for peer in self.peers.values_mut().filter(|peer| peer.liveness(self.now) != Liveness::Alive) {
            peer.heard = self.now;
        }
        let now = self.now;
        let due: Vec<_> = self.timers.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, timer) in due {
            let _ = self.foca.handle_timer(timer, &mut self.output);
        }
        let mut expired = Vec::new();
        // A timer can only make a member suspect.
        for entry in self.foca.iter_members().filter(|entry| entry.state() == State::Suspect) {
            if let Some(peer) = self.peers.get_mut(&entry.id().member) {
                peer.copy_entry(entry, now);
                expired.extend((peer.since + SUSPICION_TICKS <= now).then(|| with_state(entry, State::Down)));
            }
        }
        for update in expired {
            self.apply(update, false);
        }
        if is_announcing {
            self.announce();
        }
        self.collect_timers();
    }

    /// Handles a packet from another member.
    ///
    /// # Errors
    /// The packet is malformed. It has no effect.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let (header, updates) = packet::decode(bytes)?;
        if header.dst.member != self.foca.identity().member || !self.peers.contains_key(&header.src.member) {
            return Ok(());
        }
        self.peers.entry(header.src.member).and_modify(|peer| peer.heard = self.now);
        self.merge(Member::new(header.src, header.src_incarnation, State::Alive));
        for update in updates {
            self.merge(update);
        }
        let sender = &self.peers[&header.src.member].entry;
        if sender.state() != State::Down && *sender.id() == header.src {
            let _ = self.foca.handle_data(&bytes[..HEADER_BYTES], &mut self.output);
        } else if header.message != Message::Feed {
            // The sender learns from the table what it has to refute.
            let _ = self.foca.announce(header.src, &mut self.output);
        }
        self.collect_timers();
        Ok(())
    }

    /// Applies what another member says, by the rules in this file's header.
    fn merge(&mut self, update: Update) {
        let (me, id) = (*self.foca.identity(), *update.id());
        let softened = if update.state() == State::Down { with_state(&update, State::Suspect) } else { update.clone() };
        if id == me {
            return self.apply(softened, true);
        }
        if id.member == me.member && me.generation < id.generation {
            // An earlier process of this member reached that generation.
            let _ = self.foca.change_identity(id.next(), &mut self.output);
        }
        let Some(peer) = self.peers.get_mut(&id.member) else { return };
        let (was_seen, known) = (peer.is_seen, peer.entry.clone());
        peer.is_seen |= update.state() == State::Alive;
        let age = |update: &Update| (update.id().generation, update.incarnation());
        if update == known || age(&update) < age(&known) {
            return;
        }
        if known.state() != State::Down {
            // What a node learns when it starts is not new to the others.
            self.apply(if was_seen { softened } else { update }, was_seen);
        } else if update.state() == State::Alive && age(&known) < age(&update) {
            self.forget(*known.id());
            self.apply(update, true);
        }
    }

    fn apply(&mut self, update: Update, spreads: bool) {
        let member = update.id().member;
        let _ = self.foca.apply_many(once(update), spreads, &mut self.output);
        if let Some(peer) = self.peers.get_mut(&member)
            && let Some(entry) = self.foca.iter_membership_state().find(|entry| entry.id().member == member)
        {
            peer.copy_entry(entry, self.now);
        }
    }

    /// Removes the entry of a dead member from `foca`.
    fn forget(&mut self, id: Identity) {
        let _ = self.foca.handle_timer(Timer::RemoveDown(id), &mut self.output);
    }

    /// Exchanges tables with a random member in each state.
    fn announce(&mut self) {
        let now = self.now;
        let mut choose = |count, matches: fn(Liveness) -> bool| {
            let peers = self.peers.values().filter(|peer| matches(peer.liveness(now)));
            peers.map(|peer| *peer.entry.id()).sample(&mut self.random, count)
        };
        let mut targets = choose(FAN_OUT.get(), |liveness| liveness == Liveness::Unknown);
        targets.extend(choose(1, |liveness| liveness == Liveness::Suspect));
        if !targets.is_empty() || now % QUIET_ANNOUNCE_TICKS < ANNOUNCE_TICKS {
            targets.extend(choose(1, |liveness| liveness == Liveness::Alive));
        }
        targets.extend(choose(1, |liveness| matches!(liveness, Liveness::Dead(_))));
        for target in targets {
            let _ = self.foca.announce(target, &mut self.output);
        }
    }

    fn collect_timers(&mut self) {
        while self.output.to_notify().is_some() {}
        while let Some((delay, timer)) = self.output.to_schedule() {
            // `tick` ends suspicions, also those that other members have raised.
            if !matches!(timer, Timer::ChangeSuspectToDown { .. }) {
                self.timers.push((self.now + (delay.as_millis() / TICK.as_millis()) as u64, timer));
            }
        }
    }
}

#[cfg(test)]
mod tests;
