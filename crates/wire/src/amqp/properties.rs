//! The properties of a message: `flags:u16`, then a value for each flag that is set, from the highest on.

use super::fields::{Fields, Malformed, Table, put_long_text, put_short_text};

/// The properties of an AMQP message, named as in the specification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Properties<'p> {
    /// A media type.
    pub content_type: Option<&'p [u8]>,
    /// How the body is encoded.
    pub content_encoding: Option<&'p [u8]>,
    /// What applications and headers exchanges use.
    pub headers: Option<Table<'p>>,
    /// 2 for a message that survives a restart.
    pub delivery_mode: Option<u8>,
    /// Higher ones go first.
    pub priority: Option<u8>,
    /// The request that this answers.
    pub correlation_id: Option<&'p [u8]>,
    /// Where answers go.
    pub reply_to: Option<&'p [u8]>,
    /// Milliseconds, as a text.
    pub expiration: Option<&'p [u8]>,
    /// A name for the message.
    pub message_id: Option<&'p [u8]>,
    /// Seconds since 1970.
    pub timestamp: Option<u64>,
    /// What kind of message it is.
    pub kind: Option<&'p [u8]>,
    /// Who sent it.
    pub user_id: Option<&'p [u8]>,
    /// What sent it.
    pub app_id: Option<&'p [u8]>,
    /// Unused.
    pub cluster_id: Option<&'p [u8]>,
}

/// The lowest bit says that more flags follow, which no property needs.
const KNOWN: u16 = !0b11;

impl<'p> Properties<'p> {
    /// Reads what [`Properties::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are no properties.
    pub fn decode(bytes: &'p [u8]) -> Result<Properties<'p>, Malformed> {
        let mut fields = Fields::new(bytes);
        let flags = fields.short()?;
        if flags & !KNOWN != 0 {
            return Err(Malformed);
        }
        let has = |bit: u32| flags >> bit & 1 != 0;
        let text = |fields: &mut Fields<'p>, bit| if has(bit) { fields.short_text().map(Some) } else { Ok(None) };
        let octet = |fields: &mut Fields<'p>, bit| if has(bit) { fields.octet().map(Some) } else { Ok(None) };
        let all = Properties {
            content_type: text(&mut fields, 15)?,
            content_encoding: text(&mut fields, 14)?,
            headers: if has(13) { Some(fields.table()?) } else { None },
            delivery_mode: octet(&mut fields, 12)?,
            priority: octet(&mut fields, 11)?,
            correlation_id: text(&mut fields, 10)?,
            reply_to: text(&mut fields, 9)?,
            expiration: text(&mut fields, 8)?,
            message_id: text(&mut fields, 7)?,
            timestamp: if has(6) { Some(fields.long_long()?) } else { None },
            kind: text(&mut fields, 5)?,
            user_id: text(&mut fields, 4)?,
            app_id: text(&mut fields, 3)?,
            cluster_id: text(&mut fields, 2)?,
        };
        if fields.rest().is_empty() { Ok(all) } else { Err(Malformed) }
    }

    /// Appends the properties.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; 2]);
        let mut flags = 0_u16;
        let mut text = |out: &mut Vec<u8>, bit: u32, value: Option<&[u8]>| {
            if let Some(value) = value {
                flags |= 1 << bit;
                put_short_text(out, value);
            }
        };
        text(out, 15, self.content_type);
        text(out, 14, self.content_encoding);
        if let Some(headers) = self.headers {
            put_long_text(out, headers.as_bytes());
        }
        out.extend(self.delivery_mode);
        out.extend(self.priority);
        text(out, 10, self.correlation_id);
        text(out, 9, self.reply_to);
        text(out, 8, self.expiration);
        text(out, 7, self.message_id);
        if let Some(timestamp) = self.timestamp {
            out.extend_from_slice(&timestamp.to_be_bytes());
        }
        text(out, 5, self.kind);
        text(out, 4, self.user_id);
        text(out, 3, self.app_id);
        text(out, 2, self.cluster_id);
        flags |= u16::from(self.headers.is_some()) << 13;
        flags |= u16::from(self.delivery_mode.is_some()) << 12;
        flags |= u16::from(self.priority.is_some()) << 11;
        flags |= u16::from(self.timestamp.is_some()) << 6;
        out[start..start + 2].copy_from_slice(&flags.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp::FieldValue;
    use crate::amqp::fields::put_entry;

    #[test]
    fn properties_read_back_and_every_cut_is_refused() {
        let mut headers = Vec::new();
        put_entry(&mut headers, b"task", &FieldValue::Text(b"add"));
        let all = Properties {
            content_type: Some(b"application/json"),
            content_encoding: Some(b"utf-8"),
            headers: Some(Table::of(&headers).expect("a table")),
            delivery_mode: Some(2),
            priority: Some(9),
            correlation_id: Some(b"c"),
            reply_to: Some(b"r"),
            expiration: Some(b"1000"),
            message_id: Some(b"m"),
            timestamp: Some(1 << 33),
            kind: Some(b"k"),
            user_id: Some(b"guest"),
            app_id: Some(b"a"),
            cluster_id: Some(b""),
        };
        for properties in [all, Properties::default(), Properties { priority: Some(0), ..Properties::default() }] {
            let mut bytes = Vec::new();
            properties.encode(&mut bytes);
            assert_eq!(Properties::decode(&bytes), Ok(properties));
            for end in 0..bytes.len() {
                assert_eq!(Properties::decode(&bytes[..end]), Err(Malformed));
            }
        }
        assert_eq!(Properties::decode(&[0, 1]), Err(Malformed));
    }
}
