//! Creates `admin.sock`, the admin API's Unix socket.
//!
//! Anyone who can open the socket can administer the node, so it is never accessible to other
//! users, not even briefly.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

use super::BindError;
use crate::socket_path;

/// The socket is bound in this private directory and moved into place once its mode is 0600,
/// because until then the umask decides who can open it. The directory's name, and the socket's
/// temporary name `s`, are short because the length of a socket path is limited.
const STAGING_DIR: &str = ".sock";

#[derive(Debug)]
pub struct AdminSocket {
    pub(super) listener: UnixListener,
    pub(super) path: PathBuf,
}

impl AdminSocket {
    /// Listens on `path` with mode 0600. Replaces a stale socket left by an earlier process, but
    /// fails if another process is still listening.
    pub async fn bind(path: &Path) -> Result<Self, BindError> {
        let staging_dir = path.with_file_name(STAGING_DIR);
        socket_path::check_length(path)?;
        socket_path::check_length(&staging_dir.join("s"))?;
        check_not_in_use(path).await?;
        let listener = bind_private(path, &staging_dir).map_err(|source| BindError::Io {
            path: path.to_owned(),
            source,
        })?;
        Ok(Self {
            listener,
            path: path.to_owned(),
        })
    }
}

async fn check_not_in_use(path: &Path) -> Result<(), BindError> {
    let io_error = |source| BindError::Io {
        path: path.to_owned(),
        source,
    };
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error(error)),
        Ok(metadata) if !metadata.file_type().is_socket() => {
            return Err(BindError::NotASocket(path.to_owned()));
        }
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        // No process is listening, so the socket is stale and can be replaced.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Ok(_) => Err(BindError::InUse(path.to_owned())),
        // `WouldBlock` means that the listen backlog is full, so the socket is in use too.
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(BindError::InUse(path.to_owned()))
        }
        Err(error) => Err(io_error(error)),
    }
}

fn bind_private(path: &Path, staging_dir: &Path) -> io::Result<UnixListener> {
    // A crashed process may have left the directory behind.
    remove_staging_dir(staging_dir)?;
    DirBuilder::new().mode(0o700).create(staging_dir)?;
    let staged_socket = staging_dir.join("s");
    let result = UnixListener::bind(&staged_socket).and_then(|listener| {
        fs::set_permissions(&staged_socket, Permissions::from_mode(0o600))?;
        fs::rename(&staged_socket, path)?;
        Ok(listener)
    });
    remove_staging_dir(staging_dir)?;
    result
}

fn remove_staging_dir(staging_dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(staging_dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
