//! Holds the parsed *user file*, which lists the names and password hashes of the MQTT users. It
//! can be reloaded atomically while the broker runs.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::error::UserFileError;
use super::user_file::UserFile;

pub(super) struct Users {
    path: PathBuf,
    current: Mutex<Arc<UserFile>>,
}

impl Users {
    pub(super) fn load(path: PathBuf) -> Result<Self, UserFileError> {
        let current = Mutex::new(Arc::new(UserFile::load(&path)?));
        Ok(Self { path, current })
    }

    #[cfg(test)]
    pub(super) fn from_file(file: UserFile) -> Self {
        let current = Mutex::new(Arc::new(file));
        let path = PathBuf::new();
        Self { path, current }
    }

    pub(super) fn current(&self) -> Arc<UserFile> {
        Arc::clone(&self.current.lock())
    }

    /// Reads the file again and returns the number of users. On error, the previous users stay in
    /// effect.
    pub(super) fn reload(&self) -> Result<usize, UserFileError> {
        let file = Arc::new(UserFile::load(&self.path)?);
        let user_count = file.len();
        *self.current.lock() = file;
        Ok(user_count)
    }
}
