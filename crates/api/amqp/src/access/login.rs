//! Authentication. AMQP clients log in as ACL users.
//!
//! RabbitMQ applications often log in as `guest`. If no such user exists, `guest` means the default user. If the
//! default user needs no password, every unknown name means that user, because the server is open anyway. With
//! `amqp-default-user`, a default user without a password cannot log in at all.

use crate::refusal::{MethodError, Refusal};
use service::executor::{Executor, OrEnded};
use service::socket::End;
use service::users::has_amqp_default_user;
use std::sync::Arc;
use wire::amqp::Table;

/// Logs a client in. Returns the name that it gave.
pub async fn log_in(executor: &mut Executor, mechanism: &[u8], response: &[u8]) -> Result<String, MethodError> {
    let refused = || {
        let mechanism = String::from_utf8_lossy(mechanism);
        Refusal::access_refused(format_args!(
            "Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."
        ))
    };
    let (name, password) = credentials(mechanism, response).ok_or_else(refused)?;
    if !authenticate(executor, name, password).await? {
        return Err(refused().into());
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

/// Sets the session's user. Returns false if the name or the password is wrong.
///
/// # Errors
/// The connection must end.
pub async fn authenticate(executor: &mut Executor, name: &[u8], password: &[u8]) -> Result<bool, End> {
    let (is_known, is_open) = {
        let server = Arc::clone(executor.server());
        let users = server.host().users();
        (users.find(name).is_some(), executor.session().may_skip_login(users))
    };
    if !is_known && is_open {
        executor.log_out();
        return Ok(!is_barred(executor));
    }
    let name = if !is_known && name == b"guest" { b"default" } else { name };
    Ok(executor.call(&[b"AUTH", name, password]).await.or_ended()?.is_ok() && !is_barred(executor))
}

/// Whether the session has the default user without a password although `amqp-default-user` is set.
pub fn is_barred(executor: &mut Executor) -> bool {
    let server = Arc::clone(executor.server());
    let users = server.host().users();
    Arc::ptr_eq(&executor.session().user, users.default())
        && users.default_is_open()
        && has_amqp_default_user(&server.settings)
}

/// The name and the password in a response.
fn credentials<'r>(mechanism: &[u8], response: &'r [u8]) -> Option<(&'r [u8], &'r [u8])> {
    match mechanism {
        b"PLAIN" => {
            let mut parts = response.splitn(3, |byte| *byte == 0).skip(1);
            Some((parts.next()?, parts.next()?))
        }
        b"AMQPLAIN" => {
            let table = Table::of(response).ok()?;
            let text = |name: &[u8]| table.find(name)?.as_text();
            Some((text(b"LOGIN")?, text(b"PASSWORD")?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::amqp::FieldValue;
    use wire::amqp::fields::put_entry;

    #[test]
    fn both_mechanisms_have_a_name_and_a_password() {
        assert_eq!(credentials(b"PLAIN", b"\0ann\0se\0cret"), Some((&b"ann"[..], &b"se\0cret"[..])));
        assert_eq!(credentials(b"PLAIN", b"\0ann"), None);
        let mut table = Vec::new();
        put_entry(&mut table, b"LOGIN", &FieldValue::Text(b"ann"));
        assert_eq!(credentials(b"AMQPLAIN", &table), None);
        put_entry(&mut table, b"PASSWORD", &FieldValue::Text(b"p"));
        assert_eq!(credentials(b"AMQPLAIN", &table), Some((&b"ann"[..], &b"p"[..])));
        assert_eq!(credentials(b"EXTERNAL", b""), None);
    }
}
