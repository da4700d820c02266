//! Parses the header of a GGUF file: its metadata and the locations of its tensors.
//!
//! ```text
//! | GGUF | version | tensors | entries | entry: key, type, value ... | tensor: name, shape, type, offset ... | weights
//! ```
//!
//! Declared lengths and counts are not trusted: memory grows only with the bytes that were actually read. All numbers
//! are little-endian.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, Read},
    path::Path,
};

use super::{GgufError, blocks::BlockFormat};

/// The largest header. A vocabulary of 262,000 tokens takes 16 MB with its merges.
const HEADER_BYTES_MAX: u64 = 128 << 20;

/// The longest key, tensor name or identifier. Messages quote them. llama.cpp allows 64 bytes for tensor names.
const NAME_BYTES_MAX: usize = 128;

/// The maximum number of keys, and of values in all arrays together: five times what a vocabulary of 262,000 tokens
/// needs.
const KEYS_MAX: u64 = 1 << 16;
const ARRAY_VALUES_MAX: u64 = 1 << 22;

/// The maximum number of tensors. The largest models have a few thousand.
const TENSORS_MAX: u64 = 1 << 16;

/// The default alignment of the weights within the file.
const ALIGNMENT: u64 = 32;

/// Everything in a GGUF file before its weights.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) metadata: Metadata,
    pub(super) tensors: BTreeMap<String, Tensor>,
}

/// The shape, format and location of a tensor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tensor {
    /// The number of values in a row.
    pub(super) columns: u64,
    pub(super) rows: u64,
    pub(super) format: BlockFormat,
    /// The offset from the start of the file.
    pub(super) offset: u64,
}

impl Tensor {
    /// The size of a row in the file.
    pub(super) fn row_bytes(&self) -> u64 {
        self.columns / self.format.values() * self.format.bytes()
    }
}

impl Header {
    /// Reads the header of the file at `path`, and checks that the file contains all its tensors.
    pub(super) fn read(path: &Path) -> Result<Self, GgufError> {
        let file = File::open(path)?;
        let bytes = file.metadata()?.len();
        Self::parse(BufReader::new(file), bytes)
    }

    /// Like [`Self::read`], for a stream with a length of `bytes`.
    pub(super) fn parse(from: impl Read, bytes: u64) -> Result<Self, GgufError> {
        let mut reader = Reader { from: from.take(HEADER_BYTES_MAX), position: 0, array_values: 0 };
        if reader.array::<4>()? != *b"GGUF" {
            return Err(GgufError::Damaged("it does not begin as a GGUF file".to_owned()));
        }
        match reader.u32()? {
            2 | 3 => {}
            1 => {
                return Err(GgufError::Unsupported("it uses GGUF version 1, which is obsolete".to_owned()));
            }
            // In a big-endian file, the version appears in the high bytes.
            version if version.swap_bytes() < 16 => {
                return Err(GgufError::Unsupported("it was written for big-endian machines".to_owned()));
            }
            version => return Err(GgufError::Unsupported(format!("it uses GGUF version {version}"))),
        }
        let tensors = reader.u64()?;
        let keys = reader.u64()?;
        if tensors > TENSORS_MAX || keys > KEYS_MAX {
            return Err(GgufError::Damaged(format!("it announces {tensors} tensors and {keys} entries")));
        }
        let mut metadata = BTreeMap::new();
        for _ in 0..keys {
            let key = reader.name()?;
            let kind = reader.u32()?;
            metadata.insert(key, reader.value(kind)?);
        }
        let metadata = Metadata(metadata);
        let mut located = Vec::new();
        for _ in 0..tensors {
            located.push((reader.name()?, reader.tensor()?));
        }
        let alignment = metadata.number("general.alignment")?.unwrap_or(ALIGNMENT).max(1);
        let start = reader.position.checked_next_multiple_of(alignment);
        let mut tensors = BTreeMap::new();
        for (name, tensor) in located {
            let end = start.and_then(|start| {
                let offset = start.checked_add(tensor.offset)?;
                let length = tensor.row_bytes().checked_mul(tensor.rows)?;
                Some((offset, offset.checked_add(length)?))
            });
            let Some((offset, end)) = end else {
                return Err(GgufError::Damaged(format!("its tensor {name:?} has an invalid offset")));
            };
            if end > bytes {
                return Err(GgufError::CutOff { bytes, needed: end });
            }
            if tensors.insert(name.clone(), Tensor { offset, ..tensor }).is_some() {
                return Err(GgufError::Damaged(format!("it has two tensors {name:?}")));
            }
        }
        Ok(Self { metadata, tensors })
    }
}

/// The key-value metadata of a file.
#[derive(Debug, Default)]
pub(super) struct Metadata(BTreeMap<String, Value>);

#[derive(Debug)]
enum Value {
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Bool(bool),
    Text(String),
    Texts(Vec<String>),
    Numbers(Vec<f64>),
}

impl Metadata {
    /// Reads an unsigned integer. Returns `None` if the key is missing.
    pub(super) fn number(&self, key: &str) -> Result<Option<u64>, GgufError> {
        match self.0.get(key) {
            None => Ok(None),
            Some(Value::Unsigned(number)) => Ok(Some(*number)),
            Some(Value::Signed(number)) => u64::try_from(*number).map(Some).map_err(|_| unexpected(key)),
            Some(_) => Err(unexpected(key)),
        }
    }

    pub(super) fn float(&self, key: &str) -> Result<Option<f64>, GgufError> {
        match self.0.get(key) {
            None => Ok(None),
            Some(Value::Float(number)) if number.is_finite() => Ok(Some(*number)),
            Some(_) => Err(unexpected(key)),
        }
    }

    pub(super) fn flag(&self, key: &str) -> Result<Option<bool>, GgufError> {
        match self.0.get(key) {
            None => Ok(None),
            Some(Value::Bool(flag)) => Ok(Some(*flag)),
            Some(_) => Err(unexpected(key)),
        }
    }

    pub(super) fn text(&self, key: &str) -> Result<Option<&str>, GgufError> {
        match self.0.get(key) {
            None => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(_) => Err(unexpected(key)),
        }
    }

    /// Reads a short string that serves as an identifier.
    pub(super) fn word(&self, key: &str) -> Result<Option<&str>, GgufError> {
        match self.text(key)? {
            Some(word) if word.len() > NAME_BYTES_MAX => Err(unexpected(key)),
            word => Ok(word),
        }
    }

    /// Reads an array of strings, which is empty if the key is missing.
    pub(super) fn texts(&self, key: &str) -> Result<&[String], GgufError> {
        match self.0.get(key) {
            None => Ok(&[]),
            Some(Value::Texts(texts)) => Ok(texts),
            Some(_) => Err(unexpected(key)),
        }
    }

    /// Reads an array of numbers, which is empty if the key is missing.
    pub(super) fn numbers(&self, key: &str) -> Result<&[f64], GgufError> {
        match self.0.get(key) {
            None => Ok(&[]),
            Some(Value::Numbers(numbers)) => Ok(numbers),
            Some(_) => Err(unexpected(key)),
        }
    }
}

#[cfg(test)]
impl Metadata {
    /// Sets an entry to a value that is written as JSON.
    pub(super) fn set(&mut self, key: &str, value: &serde_json::Value) {
        use serde_json::Value as Json;
        let value = match value {
            Json::Bool(flag) => Value::Bool(*flag),
            Json::String(text) => Value::Text(text.clone()),
            Json::Array(items) if items.iter().all(Json::is_string) => {
                Value::Texts(items.iter().filter_map(Json::as_str).map(str::to_owned).collect())
            }
            Json::Array(items) => Value::Numbers(items.iter().filter_map(Json::as_f64).collect()),
            number => number.as_u64().map_or(Value::Float(number.as_f64().unwrap()), Value::Unsigned),
        };
        self.0.insert(key.to_owned(), value);
    }
}

fn unexpected(key: &str) -> GgufError {
    GgufError::Damaged(format!("its entry {key:?} is of an unexpected kind"))
}

struct Reader<R> {
    from: io::Take<R>,
    position: u64,
    /// The number of array values declared so far.
    array_values: u64,
}

impl<R: Read> Reader<R> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], GgufError> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).map_err(|error| self.read_error(error))?;
        self.position += N as u64;
        Ok(bytes)
    }

    fn read_error(&self, error: io::Error) -> GgufError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof if self.from.limit() == 0 => {
                GgufError::Damaged(format!("its header is larger than {} MiB", HEADER_BYTES_MAX >> 20))
            }
            io::ErrorKind::UnexpectedEof => {
                GgufError::Damaged("it ends in the middle of its header".to_owned())
            }
            _ => GgufError::Io(error),
        }
    }

    fn u32(&mut self) -> Result<u32, GgufError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, GgufError> {
        self.array().map(u64::from_le_bytes)
    }

    fn text(&mut self) -> Result<String, GgufError> {
        let length = self.u64()?;
        let mut bytes = Vec::new();
        let read = (&mut self.from).take(length).read_to_end(&mut bytes)? as u64;
        self.position += read;
        if read < length {
            return Err(self.read_error(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(String::from_utf8(bytes)
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
    }

    fn name(&mut self) -> Result<String, GgufError> {
        let name = self.text()?;
        if name.len() > NAME_BYTES_MAX {
            return Err(GgufError::Damaged(format!("it has a name of {} bytes", name.len())));
        }
        Ok(name)
    }

    fn value(&mut self, kind: u32) -> Result<Value, GgufError> {
        Ok(match kind {
            8 => Value::Text(self.text()?),
            9 => {
                let kind = self.u32()?;
                let count = self.u64()?;
                self.array_values = self.array_values.saturating_add(count);
                if self.array_values > ARRAY_VALUES_MAX {
                    return Err(GgufError::Damaged(format!("it announces a list of {count} values")));
                }
                if kind == 8 {
                    return (0..count).map(|_| self.text()).collect::<Result<_, _>>().map(Value::Texts);
                }
                let number = |reader: &mut Self| match reader.scalar(kind)? {
                    Value::Unsigned(number) => Ok(number as f64),
                    Value::Signed(number) => Ok(number as f64),
                    Value::Float(number) => Ok(number),
                    Value::Bool(flag) => Ok(f64::from(u8::from(flag))),
                    Value::Text(_) | Value::Texts(_) | Value::Numbers(_) => Err(unknown(kind)),
                };
                Value::Numbers((0..count).map(|_| number(self)).collect::<Result<_, _>>()?)
            }
            kind => self.scalar(kind)?,
        })
    }

    fn scalar(&mut self, kind: u32) -> Result<Value, GgufError> {
        Ok(match kind {
            0 => Value::Unsigned(self.array::<1>()?[0].into()),
            1 => Value::Signed(i8::from_le_bytes(self.array()?).into()),
            2 => Value::Unsigned(u16::from_le_bytes(self.array()?).into()),
            3 => Value::Signed(i16::from_le_bytes(self.array()?).into()),
            4 => Value::Unsigned(self.u32()?.into()),
            5 => Value::Signed(i32::from_le_bytes(self.array()?).into()),
            6 => Value::Float(f32::from_le_bytes(self.array()?).into()),
            7 => Value::Bool(self.array::<1>()?[0] != 0),
            10 => Value::Unsigned(self.u64()?),
            11 => Value::Signed(i64::from_le_bytes(self.array()?)),
            12 => Value::Float(f64::from_le_bytes(self.array()?)),
            kind => return Err(unknown(kind)),
        })
    }

    /// Reads a tensor's description. Its offset is still relative to the start of the weights.
    fn tensor(&mut self) -> Result<Tensor, GgufError> {
        let dimensions = self.u32()?;
        if dimensions > 4 {
            return Err(GgufError::Damaged(format!("it has a tensor of {dimensions} dimensions")));
        }
        let mut shape = [1; 4];
        for length in shape.iter_mut().take(dimensions as usize) {
            *length = self.u64()?;
        }
        let [columns, rows @ ..] = shape;
        let rows = rows.into_iter().try_fold(1_u64, u64::checked_mul);
        let format = BlockFormat::of(self.u32()?)?;
        match rows {
            Some(rows)
                if columns.is_multiple_of(format.values())
                    && columns.checked_mul(rows).and_then(|values| values.checked_mul(4)).is_some() =>
            {
                Ok(Tensor { columns, rows, format, offset: self.u64()? })
            }
            _ => Err(GgufError::Damaged(format!("it has a tensor of the shape {shape:?}"))),
        }
    }
}

fn unknown(kind: u32) -> GgufError {
    GgufError::Damaged(format!("it has an entry of the unknown kind {kind}"))
}
