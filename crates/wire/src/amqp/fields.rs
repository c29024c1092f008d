//! Numbers, texts and tables of AMQP.
//!
//! ```text
//! bit        8 of them in a row share a byte, the first one is the lowest
//! short text length:u8 bytes          long text  length:u32 bytes
//! table      bytes:u32 (name:short text, type:u8, value)*
//! ```
//!
//! Tables stay bytes: most are only stored and compared. [`Table::iter`] reads them.
//!
//! Invariant: a [`Table`] that [`Fields::table`] returned can be read to its end, and is nested at most [`DEPTH_MAX`] deep.

use std::fmt;

/// Deepest nesting of tables and arrays.
pub const DEPTH_MAX: usize = 32;

/// The bytes are not what the protocol has in this place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a frame's arguments cannot be read")
    }
}

impl std::error::Error for Malformed {}

/// Reads fields one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'f> {
    rest: &'f [u8],
    bits: u8,
    bits_left: u8,
}

impl<'f> Fields<'f> {
    /// Reads from the beginning of `bytes`.
    pub fn new(bytes: &'f [u8]) -> Fields<'f> {
        Fields { rest: bytes, bits: 0, bits_left: 0 }
    }

    /// What was not read.
    pub fn rest(&self) -> &'f [u8] {
        self.rest
    }

    fn take(&mut self, bytes: usize) -> Result<&'f [u8], Malformed> {
        self.bits_left = 0;
        let (taken, rest) = self.rest.split_at_checked(bytes).ok_or(Malformed)?;
        self.rest = rest;
        Ok(taken)
    }

    fn number<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        Ok(self.take(N)?.try_into().expect("as many as asked for"))
    }

    /// A bit.
    ///
    /// # Errors
    /// There is none, as for every field.
    pub fn bit(&mut self) -> Result<bool, Malformed> {
        if self.bits_left == 0 {
            [self.bits] = self.number()?;
            self.bits_left = 8;
        }
        let bit = self.bits & 1 != 0;
        self.bits >>= 1;
        self.bits_left -= 1;
        Ok(bit)
    }

    /// 8 bits.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn octet(&mut self) -> Result<u8, Malformed> {
        self.number().map(u8::from_be_bytes)
    }

    /// 16 bits.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn short(&mut self) -> Result<u16, Malformed> {
        self.number().map(u16::from_be_bytes)
    }

    /// 32 bits.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn long(&mut self) -> Result<u32, Malformed> {
        self.number().map(u32::from_be_bytes)
    }

    /// 64 bits.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn long_long(&mut self) -> Result<u64, Malformed> {
        self.number().map(u64::from_be_bytes)
    }

    /// A text of at most 255 bytes.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn short_text(&mut self) -> Result<&'f [u8], Malformed> {
        let bytes = self.octet()?;
        self.take(usize::from(bytes))
    }

    /// A longer text.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn long_text(&mut self) -> Result<&'f [u8], Malformed> {
        let bytes = self.long()?;
        self.take(bytes as usize)
    }

    /// A table.
    ///
    /// # Errors
    /// See [`Fields::bit`].
    pub fn table(&mut self) -> Result<Table<'f>, Malformed> {
        self.table_at(0)
    }

    fn table_at(&mut self, depth: usize) -> Result<Table<'f>, Malformed> {
        let table = Table(self.long_text()?);
        let mut inside = Fields::new(table.0);
        while !inside.rest.is_empty() {
            inside.short_text()?;
            inside.value(depth + 1)?;
        }
        Ok(table)
    }

    /// A value with its type.
    fn value(&mut self, depth: usize) -> Result<FieldValue<'f>, Malformed> {
        if DEPTH_MAX < depth {
            return Err(Malformed);
        }
        Ok(match self.octet()? {
            b't' => FieldValue::Bool(self.octet()? != 0),
            b'b' => FieldValue::Int(b'b', i64::from(self.octet()?.cast_signed())),
            b'B' => FieldValue::Int(b'B', i64::from(self.octet()?)),
            b's' => FieldValue::Int(b's', i64::from(self.short()?.cast_signed())),
            b'u' => FieldValue::Int(b'u', i64::from(self.short()?)),
            b'I' => FieldValue::Int(b'I', i64::from(self.long()?.cast_signed())),
            b'i' => FieldValue::Int(b'i', i64::from(self.long()?)),
            b'l' | b'L' => FieldValue::Int(b'l', self.long_long()?.cast_signed()),
            b'f' => FieldValue::Float(f32::from_bits(self.long()?)),
            b'd' => FieldValue::Double(f64::from_bits(self.long_long()?)),
            b'D' => FieldValue::Decimal(self.octet()?, self.long()?),
            b'S' => FieldValue::Text(self.long_text()?),
            b'x' => FieldValue::Bytes(self.long_text()?),
            b'T' => FieldValue::Time(self.long_long()?),
            b'V' => FieldValue::Void,
            b'F' => FieldValue::Table(self.table_at(depth)?),
            b'A' => {
                let array = self.long_text()?;
                let mut inside = Fields::new(array);
                while !inside.rest.is_empty() {
                    inside.value(depth + 1)?;
                }
                FieldValue::Array(array)
            }
            _ => return Err(Malformed),
        })
    }
}

/// An encoded AMQP field table: a sequence of names with typed values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Table<'t>(&'t [u8]);

impl<'t> Table<'t> {
    /// A table from the bytes that [`Table::as_bytes`] returned, or that were built with [`put_entry`].
    ///
    /// # Errors
    /// They are no table.
    pub fn of(bytes: &'t [u8]) -> Result<Table<'t>, Malformed> {
        let mut inside = Fields::new(bytes);
        while !inside.rest.is_empty() {
            inside.short_text()?;
            inside.value(1)?;
        }
        Ok(Table(bytes))
    }

    /// Its bytes, without their count.
    pub fn as_bytes(&self) -> &'t [u8] {
        self.0
    }

    /// Its names and values, in their order.
    pub fn iter(&self) -> impl Iterator<Item = (&'t [u8], FieldValue<'t>)> + use<'t> {
        let mut inside = Fields::new(self.0);
        std::iter::from_fn(move || Some((inside.short_text().ok()?, inside.value(1).ok()?)))
    }

    /// The value with this name.
    pub fn find(&self, name: &[u8]) -> Option<FieldValue<'t>> {
        self.iter().find(|(one, _)| *one == name).map(|(_, value)| value)
    }
}

/// A value in a table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FieldValue<'t> {
    /// True or false.
    Bool(bool),
    /// A whole number, and the letter of its type.
    Int(u8, i64),
    /// A number.
    Float(f32),
    /// A number.
    Double(f64),
    /// How many of its digits are behind the point, and the digits.
    Decimal(u8, u32),
    /// A text.
    Text(&'t [u8]),
    /// Bytes.
    Bytes(&'t [u8]),
    /// Seconds since 1970.
    Time(u64),
    /// Values in a row; [`FieldValue::elements`] reads them.
    Array(&'t [u8]),
    /// A table.
    Table(Table<'t>),
    /// Nothing.
    Void,
}

impl<'t> FieldValue<'t> {
    /// The elements of an array; none for another value.
    pub fn elements(&self) -> impl Iterator<Item = FieldValue<'t>> + use<'t> {
        let mut inside = Fields::new(if let FieldValue::Array(bytes) = self { bytes } else { &[] });
        std::iter::from_fn(move || inside.value(1).ok())
    }

    /// The whole number.
    pub fn as_int(&self) -> Option<i64> {
        if let FieldValue::Int(_, value) = self { Some(*value) } else { None }
    }

    /// The text.
    pub fn as_text(&self) -> Option<&'t [u8]> {
        if let FieldValue::Text(text) = self { Some(text) } else { None }
    }

    /// Whether both mean the same, whatever the sizes of their numbers.
    pub fn is_same(&self, other: &FieldValue<'_>) -> bool {
        match (self, other) {
            (FieldValue::Int(_, one), FieldValue::Int(_, other)) => one == other,
            (FieldValue::Text(one) | FieldValue::Bytes(one), FieldValue::Text(other) | FieldValue::Bytes(other)) => {
                one == other
            }
            _ => self == other,
        }
    }

    /// Appends the value with its type.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            FieldValue::Bool(value) => out.extend_from_slice(&[b't', u8::from(value)]),
            FieldValue::Int(letter, value) => {
                out.push(letter);
                let bytes = value.to_be_bytes();
                let count = match letter {
                    b'b' | b'B' => 1,
                    b's' | b'u' => 2,
                    b'I' | b'i' => 4,
                    _ => 8,
                };
                out.extend_from_slice(&bytes[8 - count..]);
            }
            FieldValue::Float(value) => put(out, b'f', &value.to_bits().to_be_bytes()),
            FieldValue::Double(value) => put(out, b'd', &value.to_bits().to_be_bytes()),
            FieldValue::Decimal(scale, value) => {
                out.extend_from_slice(&[b'D', scale]);
                out.extend_from_slice(&value.to_be_bytes());
            }
            FieldValue::Text(text) => put_counted(out, b'S', text),
            FieldValue::Bytes(bytes) => put_counted(out, b'x', bytes),
            FieldValue::Time(seconds) => put(out, b'T', &seconds.to_be_bytes()),
            FieldValue::Array(bytes) => put_counted(out, b'A', bytes),
            FieldValue::Table(table) => put_counted(out, b'F', table.0),
            FieldValue::Void => out.push(b'V'),
        }
    }
}

fn put(out: &mut Vec<u8>, letter: u8, bytes: &[u8]) {
    out.push(letter);
    out.extend_from_slice(bytes);
}

fn put_counted(out: &mut Vec<u8>, letter: u8, bytes: &[u8]) {
    out.push(letter);
    put_long_text(out, bytes);
}

/// Appends a text of at most 255 bytes; of a longer one, its beginning.
pub fn put_short_text(out: &mut Vec<u8>, text: &[u8]) {
    let text = &text[..text.len().min(255)];
    out.push(text.len() as u8);
    out.extend_from_slice(text);
}

/// Appends a longer text.
pub fn put_long_text(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(&u32::try_from(text.len()).expect("a text is short").to_be_bytes());
    out.extend_from_slice(text);
}

/// Appends an entry of a table.
pub fn put_entry(out: &mut Vec<u8>, name: &[u8], value: &FieldValue<'_>) {
    put_short_text(out, name);
    value.encode(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_read_back_and_every_cut_is_refused() {
        let mut inner = Vec::new();
        put_entry(&mut inner, b"x-match", &FieldValue::Text(b"any"));
        let mut array = Vec::new();
        FieldValue::Int(b'I', -5).encode(&mut array);
        FieldValue::Void.encode(&mut array);
        let values = [
            FieldValue::Bool(true),
            FieldValue::Int(b'b', -1),
            FieldValue::Int(b'B', 255),
            FieldValue::Int(b's', -300),
            FieldValue::Int(b'u', 65_535),
            FieldValue::Int(b'I', -70_000),
            FieldValue::Int(b'i', 4_294_967_295),
            FieldValue::Int(b'l', i64::MIN),
            FieldValue::Float(1.5),
            FieldValue::Double(-2.25),
            FieldValue::Decimal(2, 314),
            FieldValue::Text(b"text"),
            FieldValue::Bytes(b"\0\xff"),
            FieldValue::Time(1 << 40),
            FieldValue::Array(&array),
            FieldValue::Table(Table(&inner)),
            FieldValue::Void,
        ];
        let mut bytes = Vec::new();
        for value in &values {
            put_entry(&mut bytes, b"name", value);
        }
        let table = Table::of(&bytes).expect("a table");
        assert_eq!(table.iter().map(|(_, value)| value).collect::<Vec<_>>(), values);
        assert_eq!(values[14].elements().count(), 2);
        let whole: Vec<usize> = (0..=bytes.len()).filter(|end| Table::of(&bytes[..*end]).is_ok()).collect();
        assert_eq!(whole.len(), values.len() + 1, "only between two entries");
    }

    #[test]
    fn tables_in_tables_have_a_limit() {
        let mut bytes = Vec::new();
        for depth in 0..40 {
            let mut outer = Vec::new();
            put_entry(&mut outer, b"t", &FieldValue::Table(Table(&bytes)));
            assert_eq!(Table::of(&outer).is_ok(), depth < DEPTH_MAX, "{depth}");
            bytes = outer;
        }
    }
}
