//! The server's own user.

use engine::acl::Account;
use engine::table;
use std::sync::{Arc, OnceLock};

/// A user with all permissions, for commands that the server runs on its own authority.
pub fn root() -> &'static Arc<Account> {
    static ROOT: OnceLock<Arc<Account>> = OnceLock::new();
    ROOT.get_or_init(|| Account::of_server(table()))
}
