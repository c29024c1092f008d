//! Decides when a running member with damage may be replaced: one at a time, and only if two voters remain.
//!
//! Deliberately not here: the steps of a replacement (`membership::replacement`, `shards::damage`).

use replication::{MemberId, Members, Role};
use std::fmt;
use std::time::{Duration, Instant};

/// How long a turn lasts after its member's last request, and after its removal.
const TURN_TIME: Duration = Duration::from_secs(30);
const REJOIN_TIME_MAX: Duration = Duration::from_mins(30);

/// Why a damaged member has to wait for its replacement.
#[derive(Debug)]
pub(crate) enum Obstacle {
    TooFewVoters,
    CatchingUp,
    OtherReplacement,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::TooFewVoters => f.write_str("fewer than two voters would remain"),
            Obstacle::CatchingUp => f.write_str("another member is still catching up"),
            Obstacle::OtherReplacement => f.write_str("another member is being replaced"),
        }
    }
}

impl std::error::Error for Obstacle {}

fn voter_count(members: &Members) -> usize {
    members.list().iter().filter(|member| member.role == Role::Voter).count()
}

/// Checks that a group can do without a running member. One voter alone would acknowledge writes that have no second copy.
pub(crate) fn can_spare(members: &Members, member: MemberId) -> Result<(), Obstacle> {
    if members.role(member) == Some(Role::Voter) && voter_count(members) < 3 {
        return Err(Obstacle::TooFewVoters);
    }
    if members.list().iter().any(|other| other.role == Role::Learner && other.id != member) {
        return Err(Obstacle::CatchingUp);
    }
    Ok(())
}

/// The right of one damaged member to be replaced. It lasts until the group has as many voters as before.
pub(crate) struct Turn {
    member: MemberId,
    voter_count: usize,
    until: Instant,
}

impl Turn {
    /// Gives `member` the turn, or extends it. With `is_removed`, its removal follows at once.
    pub(crate) fn take(
        turn: &mut Option<Turn>,
        members: &Members,
        member: MemberId,
        is_removed: bool,
    ) -> Result<(), Obstacle> {
        let is_over = |turn: &Turn| {
            let is_replaced = members.get(turn.member).is_none() && turn.voter_count <= voter_count(members);
            is_replaced || turn.until <= Instant::now()
        };
        if turn.as_ref().is_some_and(|turn| turn.member != member && !is_over(turn)) {
            return Err(Obstacle::OtherReplacement);
        }
        can_spare(members, member)?;
        let until = Instant::now() + if is_removed { REJOIN_TIME_MAX } else { TURN_TIME };
        *turn = Some(Turn { member, voter_count: voter_count(members), until });
        Ok(())
    }
}
