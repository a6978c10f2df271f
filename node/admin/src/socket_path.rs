//! Checks that a Unix socket path fits the kernel's length limit, to give a clearer error than
//! `bind` or `connect` would.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// Size of `sockaddr_un.sun_path`, excluding the terminating NUL.
const MAX_PATH_BYTES: usize = if cfg!(target_os = "macos") { 103 } else { 107 };

#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "socket path {} is {bytes} bytes long; the system limit is {MAX_PATH_BYTES}", path.display()
)]
pub struct PathTooLong {
    path: PathBuf,
    bytes: usize,
}

pub(crate) fn check_length(path: &Path) -> Result<(), PathTooLong> {
    let bytes = path.as_os_str().as_bytes().len();
    if bytes <= MAX_PATH_BYTES {
        return Ok(());
    }
    Err(PathTooLong {
        path: path.to_owned(),
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_paths_over_the_limit() {
        assert_eq!(check_length(Path::new(&"x".repeat(MAX_PATH_BYTES))), Ok(()));
        let error = check_length(Path::new(&"x".repeat(MAX_PATH_BYTES + 1))).unwrap_err();
        assert!(
            error.to_string().contains(&MAX_PATH_BYTES.to_string()),
            "{error}"
        );
    }
}
