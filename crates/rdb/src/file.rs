//! Reads RDB files, which SAVE, BGSAVE and replication write, key by key.
//!
//! ```text
//! "REDIS" version:4 digits | "VALKEY" version:3 digits
//! (opcode …)…            254 database, 252 or 253 expiry of the next key, 248 and 249 its use, 250 a note …
//! (type key value)…      mixed with these
//! 255 crc64:u64          little-endian, over everything before; 0 is "not computed"
//! ```
//! Only a buffer and the current value are in memory. The value's end is found first, and its bytes are copied
//! (`extent.rs`). The caller can then decode it like a payload of DUMP: [`Encoded::object`]. A large collection can
//! be read in parts instead (`parts.rs`).
//!
//! Deliberately not here: opening files, removing expired keys, storing keys.
//!
//! Invariants:
//! - Reading never panics, whatever the bytes. Nothing is allocated because of an announced size alone.
//! - The checksum is compared before [`Item::End`] is returned.
//!
//! Not done, and why: values of modules for Redis before 4.0 (type 6), and function libraries of the release candidates
//! of Redis 7 (opcode 246). Reading stops there, because their length is unknown.
//!
//! Source: `rdb.h` and `rdb.c` of Redis 7.0 and 7.4 and of Valkey 9.2, `parser.c` of librdb.

mod extent;
mod foreign;
pub(crate) mod key_meta;
pub(crate) mod parts;
mod source;

use crate::body::Body;
use crate::decode::{self, VALUE_BYTES_MAX};
use crate::format::{Encoding, VERSIONS_REDIS, VERSIONS_VALKEY};
use crate::module;
use crate::object::Span;
use crate::template::Templates;
use crate::{DumpError, Extras, Object};
use base::TimeMs;
use foreign::Foreign;
use parts::{PART_BYTES, Part, Splitter};
use source::Source;
use std::cell::Cell;
use std::fmt;
use std::io::Read;

/// Longest key, note or library. Redis's default limit for strings.
const NAME_BYTES_MAX: usize = 512 << 20;
/// The first version with a checksum at its end.
const VERSION_SUMMED: u16 = 5;

/// Redis Enterprise: how recently the next key was used, in a form of its own.
const OPCODE_ENTERPRISE_USE: u8 = 107;
/// Redis 8.12: the next key must not be evicted.
const OPCODE_KEPT: u8 = 241;
/// Redis 8.10. In Valkey this number has another meaning, but never appears in files.
const OPCODE_TEMPLATE: u8 = 242;
/// Valkey 9.0. In Redis the number is [`key_meta::OPCODE`].
const OPCODE_SLOT_IMPORT: u8 = 243;
const OPCODE_SLOT_INFO: u8 = 244;
const OPCODE_LIBRARY: u8 = 245;
const OPCODE_MODULE_NOTE: u8 = 247;
const OPCODE_IDLE: u8 = 248;
const OPCODE_FREQUENCY: u8 = 249;
const OPCODE_NOTE: u8 = 250;
pub(crate) const OPCODE_SIZES: u8 = 251;
pub(crate) const OPCODE_EXPIRES_MS: u8 = 252;
const OPCODE_EXPIRES_SECONDS: u8 = 253;
pub(crate) const OPCODE_DATABASE: u8 = 254;
pub(crate) const OPCODE_END: u8 = 255;

const VERSION_TEMPLATES: u16 = 15;
const VERSION_KEPT: u16 = 17;

/// Why the rest of a file cannot be read.
#[derive(Debug)]
pub enum FileError {
    /// The system's error.
    Io(std::io::Error),
    /// The file does not begin like an RDB file.
    NotRdb,
    /// This release does not read the file's version.
    Version {
        /// The version as the file has it.
        text: String,
    },
    /// The file is cut off.
    Ended {
        /// Its length.
        offset_bytes: u64,
    },
    /// The file is damaged.
    Broken {
        /// The position.
        offset_bytes: u64,
        /// The broken rule.
        what: &'static str,
    },
    /// A type of value or an opcode that this release does not know. The rest cannot be read, because its length is
    /// unknown.
    Unknown {
        /// The position.
        offset_bytes: u64,
        /// Its number.
        byte: u8,
    },
    /// The file was changed after it was written.
    Checksum {
        /// The checksum in the file.
        stated: u64,
        /// The checksum of the file's bytes.
        found: u64,
    },
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileError::Io(error) => write!(f, "cannot be read: {error}"),
            FileError::NotRdb => f.write_str("is not an RDB file"),
            FileError::Version { text } => write!(f, "has RDB version {text:?}, which this release does not read"),
            FileError::Ended { offset_bytes } => write!(f, "ends in the middle, after {offset_bytes} bytes"),
            FileError::Broken { offset_bytes, what } => write!(f, "is damaged before byte {offset_bytes}: {what}"),
            FileError::Unknown { offset_bytes, byte } => {
                write!(
                    f,
                    "has something of unknown type {byte} before byte {offset_bytes}, which cannot be passed over"
                )
            }
            FileError::Checksum { stated, found } => {
                write!(f, "is damaged: its checksum says {stated:016x}, its bytes give {found:016x}")
            }
        }
    }
}

impl std::error::Error for FileError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            FileError::Io(error) => Some(error),
            _ => None,
        }
    }
}

/// The next item of a file.
#[derive(Debug)]
pub enum Item<'f> {
    /// A note of the program that wrote the file: its version, the time and others.
    Note {
        /// Its name.
        name: &'f [u8],
        /// Its text.
        text: &'f [u8],
    },
    /// The following keys belong to this database.
    Database(u64),
    /// A key.
    Key(Key<'f>),
    /// A library of functions: its code.
    Library(&'f [u8]),
    /// Data of a module that does not belong to a key. Names the module.
    ModuleNote(String),
    /// The end of the file. Its checksum is correct.
    End {
        /// Whether the file has a checksum.
        is_summed: bool,
    },
}

/// A key, and everything that the file has about it.
#[derive(Debug)]
pub struct Key<'f> {
    /// Its name.
    pub name: &'f [u8],
    /// When it expires, if it does.
    pub expires: Option<TimeMs>,
    /// Seconds since it was last used, if the file says so.
    pub idle_seconds: Option<u64>,
    /// Its logarithmic counter of uses, if the file says so.
    pub frequency: Option<u8>,
    /// Attributes that keys in Larder cannot have, in words.
    pub attached: Vec<String>,
    /// Its value, or a part of it.
    pub value: Value<'f>,
    /// Which part that is; see [`FileReader::divide_collections`].
    pub part: Part,
}

/// A value in its encoded form.
#[derive(Debug)]
pub enum Value<'f> {
    /// A value that can be decoded.
    Encoded(Encoded<'f>),
    /// A value of a module, which only that module can read. Names the module.
    Module(String),
    /// A value of a type that Larder does not have. Names the type.
    Foreign(&'static str),
    /// A value that is larger than [`VALUE_BYTES_MAX`].
    TooLarge,
}

/// The encoded bytes of a value.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'f> {
    encoding: Encoding,
    body: &'f [u8],
    templates: &'f Templates,
    part: Part,
    /// The stream entries of the earlier parts.
    decoded: &'f Cell<Span>,
}

impl Encoded<'_> {
    /// Whether it is a JSON document or a Bloom filter.
    pub fn is_of_module(&self) -> bool {
        self.encoding == Encoding::Module
    }

    /// Decodes the value, which may take [`VALUE_BYTES_MAX`] of memory.
    ///
    /// # Errors
    /// `BadFormat`: it is not valid.
    ///
    /// # Cost
    /// As [`crate::decode_dump`].
    pub fn object(&self) -> Result<Object, DumpError> {
        self.object_and_extras().map(|(object, _)| object)
    }

    /// As [`Encoded::object`]. Also returns what the object cannot hold.
    ///
    /// # Errors
    /// `BadFormat`: it is not valid.
    pub fn object_and_extras(&self) -> Result<(Object, Extras), DumpError> {
        let mut body = Body::new(self.body, VALUE_BYTES_MAX);
        if self.part != Part::WHOLE {
            (body.part, body.entries) = (self.part, self.decoded.get());
        }
        decode::body(self.encoding, &mut body, self.templates).inspect(|_| self.decoded.set(body.entries))
    }
}

/// What the file has said about the next key.
#[derive(Default)]
struct Said {
    expires: Option<TimeMs>,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
    /// It must not be evicted.
    is_kept: bool,
    classes: Vec<key_meta::Class>,
}

impl Said {
    /// Attributes that keys in Larder cannot have, in words.
    fn attached(&self) -> Vec<String> {
        let kept = self.is_kept.then(|| "its protection from eviction".to_owned());
        self.classes.iter().map(|class| format!("data {} of a module", class.name)).chain(kept).collect()
    }
}

/// What a type byte means.
#[derive(Clone, Copy)]
enum Kind {
    Encoded(Encoding),
    Foreign(Foreign),
}

impl Kind {
    fn decode(byte: u8, version: u16) -> Option<Self> {
        let encoding = Encoding::decode(byte, version).map(Kind::Encoded);
        encoding.or_else(|| Foreign::decode(byte, version).map(Kind::Foreign))
    }
}

/// Reads a file from front to back.
pub struct FileReader<R> {
    source: Source<R>,
    version: u16,
    said: Said,
    templates: Templates,
    splitter: Splitter,
    part_bytes: usize,
    name: Vec<u8>,
    text: Vec<u8>,
}

impl<R: Read> FileReader<R> {
    /// Reads the first nine bytes.
    ///
    /// # Errors
    /// `NotRdb`, `Version`; `Ended`, `Io`.
    pub fn open(inner: R) -> Result<Self, FileError> {
        let mut source = Source::new(inner);
        let head: [u8; 9] = source.array()?;
        let (is_valkey, digits) = match (head.strip_prefix(b"VALKEY"), head.strip_prefix(b"REDIS")) {
            (Some(digits), _) => (true, digits),
            (None, Some(digits)) => (false, digits),
            (None, None) => return Err(FileError::NotRdb),
        };
        let text = String::from_utf8_lossy(digits).into_owned();
        let known = if is_valkey { VERSIONS_VALKEY } else { VERSIONS_REDIS };
        match text.parse().ok().filter(|version| known.contains(version)) {
            Some(version) => Ok(FileReader {
                source,
                version,
                said: Said::default(),
                templates: Templates::default(),
                splitter: Splitter::default(),
                part_bytes: usize::MAX,
                name: Vec::new(),
                text: Vec::new(),
            }),
            None => Err(FileError::Version { text }),
        }
    }

    /// From now on, a large collection is returned as consecutive keys of one name, each with a [`Part`] of its elements. The
    /// parts of a stream must be decoded in order, and each only once.
    pub fn divide_collections(&mut self) {
        self.part_bytes = PART_BYTES;
    }

    /// The version of the format.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Number of bytes that were read and parsed.
    pub fn position_bytes(&self) -> u64 {
        self.source.position_bytes()
    }

    /// After [`Item::End`]: the bytes that were read ahead, and the source of further ones.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        self.source.into_rest()
    }

    /// Reads the next item.
    ///
    /// # Errors
    /// See [`FileError`]. Nothing more can be read after an error.
    ///
    /// # Cost
    /// One pass over the bytes, and one copy of the value.
    pub fn read_next(&mut self) -> Result<Item<'_>, FileError> {
        if let Some((encoding, _)) = self.splitter.open {
            return self.value(Kind::Encoded(encoding));
        }
        loop {
            let [opcode] = self.source.array()?;
            match opcode {
                OPCODE_EXPIRES_MS => self.said.expires = Some(TimeMs(i64::from_le_bytes(self.source.array()?))),
                OPCODE_EXPIRES_SECONDS => {
                    self.said.expires = Some(TimeMs(i64::from(i32::from_le_bytes(self.source.array()?)) * 1000));
                }
                OPCODE_IDLE => self.said.idle_seconds = Some(self.source.length()?),
                OPCODE_FREQUENCY => {
                    let [count] = self.source.array()?;
                    self.said.frequency = Some(count);
                }
                OPCODE_SIZES => self.lengths(2)?,
                OPCODE_SLOT_INFO => self.lengths(3)?,
                OPCODE_ENTERPRISE_USE => self.lengths(1)?,
                OPCODE_KEPT if VERSION_KEPT <= self.version && !self.is_valkey() => self.said.is_kept = true,
                OPCODE_TEMPLATE if VERSION_TEMPLATES <= self.version && !self.is_valkey() => self.template()?,
                key_meta::OPCODE if key_meta::is_in(self.version) => {
                    self.said.classes = key_meta::classes(&mut self.source)?;
                }
                OPCODE_SLOT_IMPORT if self.is_valkey() => self.slot_import()?,
                OPCODE_DATABASE => return Ok(Item::Database(self.source.length()?)),
                OPCODE_NOTE => return self.note(),
                OPCODE_LIBRARY => {
                    self.source.string(NAME_BYTES_MAX, &mut self.text)?;
                    return Ok(Item::Library(&self.text));
                }
                OPCODE_MODULE_NOTE => return self.module_note(),
                OPCODE_END => return self.end(),
                kind => return self.key(kind),
            }
        }
    }

    fn is_valkey(&self) -> bool {
        VERSIONS_VALKEY.contains(&self.version)
    }

    fn lengths(&mut self, count: usize) -> Result<(), FileError> {
        (0..count).try_for_each(|_| self.source.length().map(drop))
    }

    /// Slots that a node of a Valkey cluster was receiving: `job count (first last)…`.
    fn slot_import(&mut self) -> Result<(), FileError> {
        self.source.skip_string()?;
        for _ in 0..self.source.length()? {
            self.lengths(2)?;
        }
        Ok(())
    }

    /// Names that hashes share: `id count name…`.
    fn template(&mut self) -> Result<(), FileError> {
        let id = self.source.length()?;
        let mut names = Vec::new();
        for _ in 0..self.source.length()? {
            self.source.string(NAME_BYTES_MAX, &mut self.text)?;
            if !self.templates.take_room(&self.text) {
                return Err(self.source.broken("templates of hashes take too much memory"));
            }
            names.push(self.text.clone());
        }
        self.templates.add(id, names);
        Ok(())
    }

    fn note(&mut self) -> Result<Item<'_>, FileError> {
        self.source.string(NAME_BYTES_MAX, &mut self.name)?;
        self.source.string(NAME_BYTES_MAX, &mut self.text)?;
        Ok(Item::Note { name: &self.name, text: &self.text })
    }

    /// `module when_opcode when value`.
    fn module_note(&mut self) -> Result<Item<'_>, FileError> {
        let id = self.source.length()?;
        self.lengths(2)?;
        extent::module(&mut self.source)?;
        Ok(Item::ModuleNote(module::module_name(id)))
    }

    fn end(&mut self) -> Result<Item<'_>, FileError> {
        if self.version < VERSION_SUMMED {
            return Ok(Item::End { is_summed: false });
        }
        let found = self.source.crc();
        let stated = u64::from_le_bytes(self.source.array()?);
        if stated != 0 && stated != found {
            return Err(FileError::Checksum { stated, found });
        }
        Ok(Item::End { is_summed: stated != 0 })
    }

    fn key(&mut self, byte: u8) -> Result<Item<'_>, FileError> {
        let kind = Kind::decode(byte, self.version);
        let kind = kind.ok_or_else(|| FileError::Unknown { offset_bytes: self.position_bytes(), byte })?;
        self.source.string(NAME_BYTES_MAX, &mut self.name)?;
        self.value(kind)
    }

    /// Reads the value of the current key, or its next part.
    fn value(&mut self, kind: Kind) -> Result<Item<'_>, FileError> {
        let mut part = Part::WHOLE;
        let value = match kind {
            Kind::Foreign(foreign) => {
                foreign.skip(&mut self.source)?;
                Value::Foreign(foreign.text())
            }
            Kind::Encoded(encoding) => {
                let encoded;
                (encoded, part) = self.splitter.read(&mut self.source, encoding, &self.templates, self.part_bytes)?;
                let of_module = encoded.filter(|_| encoding == Encoding::Module);
                match of_module.and_then(|encoded| module::unreadable(encoded.body)) {
                    Some(name) => Value::Module(name),
                    None => encoded.map_or(Value::TooLarge, Value::Encoded),
                }
            }
        };
        let attached = self.said.attached();
        let Said { expires, idle_seconds, frequency, .. } = self.said;
        if part.is_last {
            self.said = Said::default();
        }
        Ok(Item::Key(Key { name: &self.name, expires, idle_seconds, frequency, attached, value, part }))
    }
}
