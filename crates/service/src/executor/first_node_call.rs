//! A command that the leader sends to a client's first node, and the answer.
//!
//! ```text
//! call      state user password argument…       the user is empty if there are no credentials
//! answer    state reply closes                  no parts if the first node declines
//! ```
//! Each part is `bytes:u32 content`. `closes` is empty unless the connection ends after the reply.

use crate::server::forwarded_client::ForwardedClient;
use net::link::{invalid, put_part};
use std::io;

/// A command about a node.
pub struct Call<'a> {
    /// The session on the leader. Its user is ignored.
    pub(crate) state: ForwardedClient,
    /// The user and password of an HTTP request. A RESP client is logged in on its first node already.
    pub(crate) credentials: Option<[&'a [u8]; 2]>,
    /// The command's name and arguments.
    pub(crate) args: Vec<&'a [u8]>,
}

impl<'a> Call<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let state = self.state.to_payload();
        join([&state[..]].into_iter().chain(self.credentials.unwrap_or_default()).chain(self.args.iter().copied()))
    }

    /// Reads the payload of a frame.
    pub async fn decode(payload: &'a [u8]) -> io::Result<Call<'a>> {
        let parts = split(payload)?;
        let [state, user, password, _, ..] = parts[..] else { return Err(invalid()) };
        let credentials = (!user.is_empty()).then_some([user, password]);
        Ok(Call { state: ForwardedClient::from_payload(state).await?, credentials, args: parts[3..].to_vec() })
    }
}

/// The result of a command that the first node has run.
pub struct Answer {
    /// The session on the first node afterwards.
    pub(crate) state: ForwardedClient,
    /// The reply, in the session's protocol.
    pub(crate) reply: Vec<u8>,
    /// The connection ends after the reply.
    pub(crate) closes: bool,
}

impl Answer {
    /// `None` means that the command needs the leader after all.
    pub fn encode(answer: Option<&Answer>) -> Vec<u8> {
        let Some(Answer { state, reply, closes }) = answer else { return Vec::new() };
        join([&state.to_payload()[..], reply, if *closes { &[1] } else { &[] }])
    }

    pub(crate) async fn decode(payload: &[u8]) -> io::Result<Option<Answer>> {
        match split(payload)?[..] {
            [] => Ok(None),
            [state, reply, closes, ..] => {
                let state = ForwardedClient::from_payload(state).await?;
                Ok(Some(Answer { state, reply: reply.to_vec(), closes: !closes.is_empty() }))
            }
            _ => Err(invalid()),
        }
    }
}

fn join<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for part in parts {
        put_part(&mut out, part);
    }
    out
}

fn split(mut payload: &[u8]) -> io::Result<Vec<&[u8]>> {
    let mut parts = Vec::new();
    while !payload.is_empty() {
        let (bytes, rest) = payload.split_first_chunk().ok_or_else(invalid)?;
        let (part, rest) = rest.split_at_checked(u32::from_be_bytes(*bytes) as usize).ok_or_else(invalid)?;
        parts.push(part);
        payload = rest;
    }
    Ok(parts)
}
