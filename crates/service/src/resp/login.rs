//! Admits a connection beyond `maxclients`, by the user that its first command names. The command runs afterwards.

use super::Connection;
use crate::error::TOO_MANY_CLIENTS;
use crate::socket::{CLIENT_MIN_RATE, Received};
use engine::acl::{Account, check_login};
use net::stream::READ_BYTES;
use std::sync::Arc;
use std::time::Duration;
use wire::args::Ranges;
use wire::request::{Limits, Login, Parsed, RequestParser};

/// A client that sends nothing gets the error after this time.
const FIRST_COMMAND_TIME_MAX: Duration = Duration::from_secs(1);

impl Connection {
    /// Returns whether the connection may stay. Otherwise the error has been sent.
    pub(super) async fn claim_slot(&mut self) -> bool {
        let user = self.first_user().await;
        let has_slot = self.executor.server.claim_slot(&self.executor.client, user.as_ref());
        if !has_slot {
            // The connection ends in either case.
            _ = self.link.0.send(TOO_MANY_CLIENTS, CLIENT_MIN_RATE).await;
        }
        has_slot
    }

    async fn first_user(&mut self) -> Option<Arc<Account>> {
        let (session, deadline) = (&self.executor.session, tokio::time::Instant::now() + FIRST_COMMAND_TIME_MAX);
        let (mut parser, mut ranges, limits) = (RequestParser::new(), Ranges::new(), Limits::standard(Login::Required));
        let words: Vec<&[u8]> = loop {
            match parser.parse(&self.input, &limits, &mut ranges) {
                Ok(Parsed::Incomplete { .. }) => {}
                Ok(Parsed::Command { .. }) => break ranges.args(&self.input).iter().collect(),
                _ => break Vec::new(),
            }
            let received = self.link.0.read_more(&mut self.input, READ_BYTES, Some(deadline)).await;
            received.ok().filter(|received| *received != Received::TimedOut)?;
        };
        let log_in = |user, password| check_login(self.executor.server.host(), session, user, password);
        let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        match words[..] {
            [auth, password] if is(auth, "auth") => log_in(&b"default"[..], password),
            [auth, user, password] if is(auth, "auth") => log_in(user, password),
            [hello, _, auth, user, password, ..] | [hello, _, _, _, auth, user, password]
                if is(hello, "hello") && is(auth, "auth") =>
            {
                log_in(user, password)
            }
            _ => session.is_authenticated.then(|| Arc::clone(&session.user)),
        }
    }
}
