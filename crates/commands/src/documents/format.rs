//! The option FORMAT, with which JSON.GET and JSON.ARRPOP return values as nested replies of RESP3 instead of text.

use super::access::put_number;
use engine::error::Error;
use json::{Node, Number, Type, unquote};
use wire::reply::{Protocol, Reply};

/// How deeply a value is turned into replies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expansion {
    /// EXPAND1: strings, arrays and objects stay text.
    Scalars,
    /// EXPAND
    All,
}

impl Expansion {
    /// Parses the word after FORMAT. `text_word` is the one that asks for text, for which it returns `None`.
    pub fn parse(word: &[u8], text_word: &[u8]) -> Result<Option<Expansion>, Error> {
        match word {
            b"EXPAND1" => Ok(Some(Expansion::Scalars)),
            b"EXPAND" => Ok(Some(Expansion::All)),
            _ if word == text_word => Ok(None),
            _ => Err(Error::text("ERR wrong reply format")),
        }
    }

    /// Replies with a value.
    pub fn put(self, reply: &mut Reply<'_>, node: Node<'_>) {
        match node.kind() {
            Type::Null => reply.null(),
            Type::Boolean => reply.boolean(node.text() == b"true"),
            Type::Number => put_number(reply, node.number().unwrap_or(Number::Integer(0))),
            _ if self == Expansion::Scalars => reply.bulk(node.text()),
            Type::String => reply.bulk(&unquote(node.text())),
            Type::Array => {
                reply.array(node.children().count());
                node.children().for_each(|element| self.put(reply, element));
            }
            Type::Object => {
                reply.map(node.children().count());
                for member in node.children() {
                    reply.bulk(&unquote(member.name()));
                    self.put(reply, member);
                }
            }
        }
    }
}

/// Whether a word is the name of a format. Before any other word, JSON.GET takes FORMAT for a path.
pub(super) fn is_format(word: &[u8]) -> bool {
    matches!(word, b"STRING" | b"STRINGS" | b"EXPAND1" | b"EXPAND")
}

/// Refuses FORMAT in RESP2.
pub(super) fn ensure_resp3(reply: &Reply<'_>) -> Result<(), Error> {
    let is_resp3 = reply.protocol() == Protocol::Resp3;
    if is_resp3 { Ok(()) } else { Err(Error::text("ERR FORMAT argument is not supported on RESP2")) }
}
