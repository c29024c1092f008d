//! Where a command runs if its session stays on the client's node (ADR 0072), and whether it may run twice.
//!
//! Deliberately not here: which shard has its data (`plan.rs`).

use engine::placement::Placement;
use engine::route::Dispatch;
use engine::run::Resolved;
use engine::touches::ChannelArgs;
use engine::transaction::is_local;
use engine::{Flags, Group, Spec};

/// Where a command outside a transaction runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Site {
    /// On the client's node. If it needs the leader after all, its handler says so.
    Here,
    /// On a leader, in a call.
    Leader,
}

impl Site {
    /// The site of a command.
    #[inline]
    pub fn of(resolved: &Resolved) -> Site {
        let spec = resolved.spec;
        let is_of_connection = spec.flags.has(Flags::OF_CONNECTION) && spec.route.dispatch != Dispatch::Watch;
        if Placement::of(resolved) != Placement::Leader || is_of_connection { Site::Here } else { Site::Leader }
    }
}

/// Whether a queued command runs on the client's node. Reports describe the node that runs the transaction.
pub fn runs_here(resolved: &Resolved) -> bool {
    is_local(resolved) && Site::of(resolved) != Site::Leader && Placement::of(resolved) != Placement::NodeReport
}

/// Whether the leader does not even get a queued command. It runs those on subscriptions with a [copy](engine::messages::copied).
pub fn is_left_here(resolved: &Resolved) -> bool {
    runs_here(resolved) && !changes_subscriptions(resolved.spec)
}

/// Whether a command may remove the client's own node. Only the leader can describe the cluster afterwards, so the connection is
/// forwarded.
pub fn removes_member(spec: &Spec) -> bool {
    spec.route.dispatch == Dispatch::ClusterLeader && spec.name == "forget"
}

/// Whether a command only publishes a message.
#[inline]
pub fn publishes(spec: &Spec) -> bool {
    spec.group == Group::Pubsub && spec.flags.is_held()
}

/// Whether a command begins or ends subscriptions.
pub fn changes_subscriptions(spec: &Spec) -> bool {
    spec.group == Group::Pubsub && spec.flags.has(Flags::OF_CONNECTION)
}

/// Whether a command only ends subscriptions.
pub fn unsubscribes(spec: &Spec) -> bool {
    changes_subscriptions(spec) && !matches!(spec.touches.channels, ChannelArgs::All | ChannelArgs::Patterns)
}

/// Whether a second run of a command does no harm. A message must have a [number](crate::call::Call::first_message) for that.
#[inline]
pub fn is_repeatable(spec: &Spec) -> bool {
    let changes_cluster = spec.route.dispatch == Dispatch::ClusterLeader && spec.flags.has(Flags::NO_MULTI);
    !(spec.flags.is_held() || changes_cluster) || publishes(spec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Command;

    #[test]
    fn commands_on_the_connection_run_on_its_node() {
        let sites: [(Site, &[&str]); 3] = [
            (Site::Here, &["PING", "SELECT 1", "MULTI", "EXEC", "SUBSCRIBE a", "CLIENT TRACKING ON", "INFO"]),
            (Site::Leader, &["GET a", "WATCH a", "PUBLISH a b", "SCRIPT LOAD return", "CLIENT UNBLOCK 1", "DBSIZE"]),
            (Site::Here, &["SYNC", "SCRIPT DEBUG YES"]),
        ];
        for (site, lines) in sites {
            for line in lines {
                assert_eq!(Site::of(&Command::new(line).resolved()), site, "{line}");
            }
        }
    }

    #[test]
    fn unsubscribing_is_told_from_the_other_commands_on_channels() {
        let ends = |line: &str| unsubscribes(Command::new(line).resolved().spec);
        assert!(["UNSUBSCRIBE", "PUNSUBSCRIBE a*", "SUNSUBSCRIBE a"].into_iter().all(ends));
        assert!(
            !["SUBSCRIBE a", "PSUBSCRIBE a*", "SSUBSCRIBE a", "PUBLISH a b", "PUBSUB NUMPAT"].into_iter().any(ends)
        );
    }

    #[test]
    fn what_may_change_data_or_members_is_not_repeatable() {
        let repeats = |line: &str| is_repeatable(Command::new(line).resolved().spec);
        for line in ["GET a", "PUBLISH a b", "SCRIPT LOAD return", "WAIT 1 0"] {
            assert!(repeats(line), "{line}");
        }
        for line in ["INCR a", "EVAL return 0", "FCALL f 0", "FUNCTION FLUSH", "FLUSHALL", "CLUSTER FORGET 1"] {
            assert!(!repeats(line), "{line}");
        }
    }
}
