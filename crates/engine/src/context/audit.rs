//! Which commands are administrative changes, whose author the server logs, and which of their arguments the log may show.
//!
//! A row with [`Flags::ADMIN`] is logged unless it only reads or only acts on its connection. A row decides otherwise in its
//! `touches`.
//!
//! Deliberately not here: the log lines (`service::audit`).
//!
//! Invariant: the log shows an argument only if the row allows that, or if it is a keyword of the row's syntax. So a new command
//! cannot leak a secret.

use crate::types::attributes::Flags;
use crate::types::route::Placement;
use wire::args::Args;

/// Whether a command is logged with its author, and what the log shows besides keywords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    /// The flags and the route decide. No arguments are shown.
    ByFlags,
    /// It is not logged.
    Never,
    /// It is logged if its last argument is RESET.
    IfReset,
    /// This many arguments after its name are shown.
    Args(u8),
    /// All arguments are shown.
    AllArgs,
    /// A user's name is shown, and the ACL rules that are known not to be passwords.
    Rules,
    /// The names of settings are shown, and the values that are known not to be secrets.
    Settings,
}

impl Audit {
    /// Whether a command is logged. `flags` and `placement` are those of its row.
    #[inline]
    pub(crate) fn applies(self, flags: Flags, placement: Placement, args: &Args<'_>) -> bool {
        match self {
            Audit::ByFlags => {
                flags.has(Flags::ADMIN)
                    && !(flags.has(Flags::READONLY) || flags.has(Flags::OF_CONNECTION))
                    && placement != Placement::NodeReport
            }
            Audit::Never => false,
            Audit::IfReset => args.iter().next_back().is_some_and(|last| last.eq_ignore_ascii_case(b"reset")),
            Audit::Args(_) | Audit::AllArgs | Audit::Rules | Audit::Settings => true,
        }
    }
}
