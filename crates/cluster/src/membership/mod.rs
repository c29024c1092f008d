//! How a node becomes a member, stays one, and is replaced.
//!
//! | file | contents |
//! |---|---|
//! | `startup` | forms a cluster, joins one, or opens a member's directory |
//! | `discovery` | asks any node what it is |
//! | `enrollment` | a node that is not a member looks for its cluster |
//! | `formation` | the nodes in `cluster-peers` agree on a new cluster |
//! | `loading` | an empty server restores a backup, or becomes a standby |
//! | `join` | adds a new member |
//! | `own_address` | finds this member's address, and has it recorded |
//! | `isolation` | a member without a leader looks for the others |
//! | `replacement` | a rolled-back or damaged member has itself removed |
//! | `removal` | checks which members know of a removal |
//! | `rescue` | answers `larder cluster rescue` |
//! | `split_brain` | detects members of a cluster that a rescue has ended |
//! | `fencing` | stops a clone, or an accidental second cluster |
//! | `clock` | compares the clocks of the members |

pub(crate) mod clock;
pub(crate) mod discovery;
mod enrollment;
pub(crate) mod fencing;
mod formation;
pub(crate) mod isolation;
pub(crate) mod join;
mod loading;
pub(crate) mod own_address;
pub(crate) mod removal;
pub(crate) mod replacement;
mod rescue;
pub(crate) mod split_brain;
pub mod startup;
