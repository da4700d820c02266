//! Small files of JSON in which a process keeps its state between runs.

use std::{io, marker::PhantomData, path::PathBuf};

use serde::{Serialize, de::DeserializeOwned};

use crate::SECRET_MODE;

/// A file that holds one `T`. It is written atomically, and only its owner can read it.
#[derive(Debug)]
pub struct StateFile<T> {
    path: PathBuf,
    bytes_max: u64,
    content: PhantomData<fn() -> T>,
}

impl<T> StateFile<T> {
    /// Names a file, which is not read if it is longer than `bytes_max`.
    pub fn new(path: impl Into<PathBuf>, bytes_max: u64) -> Self {
        Self { path: path.into(), bytes_max, content: PhantomData }
    }
}

impl<T: DeserializeOwned> StateFile<T> {
    /// Returns the content; `None` if there is no file.
    ///
    /// # Errors
    /// The file cannot be read, is too long, or is damaged ([`io::ErrorKind::InvalidData`]).
    pub fn read(&self) -> io::Result<Option<T>> {
        let Some(json) = crate::read(&self.path, self.bytes_max)? else { return Ok(None) };
        serde_json::from_slice(&json)
            .map(Some)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Returns the content, or the default if there is no file. A damaged one is [set aside](crate::set_aside).
    ///
    /// # Errors
    /// The file cannot be read or set aside, or is too long.
    pub fn read_or_reset(&self) -> io::Result<T>
    where
        T: Default,
    {
        match self.read() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::error!(file = %self.path.display(), %error, "a state file is damaged: it is set aside");
                crate::set_aside(&self.path).map(|_| T::default())
            }
            read => read.map(Option::unwrap_or_default),
        }
    }
}

impl<T: Serialize> StateFile<T> {
    /// Replaces the content.
    ///
    /// # Errors
    /// As [`write_whole`](crate::write_whole).
    pub fn write(&self, content: &T) -> io::Result<()> {
        crate::write_whole(&self.path, &serde_json::to_vec(content)?, SECRET_MODE)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_truncated_file_is_an_error_until_it_is_set_aside() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        let file = StateFile::<Vec<u8>>::new(&path, 64);
        assert_eq!(file.read().unwrap(), None);
        file.write(&vec![1, 2]).unwrap();
        assert_eq!(file.read_or_reset().unwrap(), [1, 2]);

        fs::write(&path, "[1,").unwrap();
        assert_eq!(file.read().unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(file.read_or_reset().unwrap().is_empty());
        assert_eq!(fs::read(directory.path().join("state.damaged")).unwrap(), b"[1,");
    }
}
