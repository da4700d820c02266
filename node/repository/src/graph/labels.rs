//! The elements of an attribute or a tensor, kept while they are few enough to be a classifier's classes.

/// The maximum number of classes that are kept. Tabular classifiers have tens, and every row of a response names all of
/// them.
pub(crate) const CLASSES_MAX: usize = 10_000;

/// The longest class name that is kept: twice the longest label of ImageNet.
pub(crate) const CLASS_BYTES_MAX: usize = 256;

/// Integers or strings, all or none: a truncated list would give scores the wrong names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels {
    integers: Vec<i64>,
    strings: Vec<String>,
    is_incomplete: bool,
}

impl Labels {
    /// Adds `count` integers, of which `first` were read.
    pub(crate) fn add_integers(&mut self, count: u64, first: &[i64]) {
        self.is_incomplete |= (first.len() as u64) < count || self.integers.len() + first.len() > CLASSES_MAX;
        if !self.is_incomplete {
            self.integers.extend_from_slice(first);
        }
    }

    pub(crate) fn add_string(&mut self, bytes: Vec<u8>) {
        match String::from_utf8(bytes) {
            Ok(name) if name.len() <= CLASS_BYTES_MAX && self.strings.len() < CLASSES_MAX => {
                self.strings.push(name);
            }
            _ => self.is_incomplete = true,
        }
    }

    pub(crate) const fn are_strings(&self) -> bool {
        !self.strings.is_empty()
    }

    /// Returns the memory that the names use.
    pub(crate) fn bytes(&self) -> usize {
        let lengths: usize = self.strings.iter().map(String::len).sum();
        lengths + (self.integers.len() + self.strings.len()) * size_of::<String>()
    }

    pub(crate) fn sorted(mut self) -> Self {
        self.integers.sort_unstable();
        self.strings.sort_unstable();
        self
    }

    pub(crate) fn into_names(self) -> Vec<String> {
        if self.is_incomplete {
            return Vec::new();
        }
        self.integers.iter().map(i64::to_string).chain(self.strings).collect()
    }
}
