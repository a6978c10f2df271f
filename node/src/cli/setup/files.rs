//! The files of a packaged node. Changes are collected first, so that an error leaves none behind.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use quorate_admin::api::{Code, Problem};
use tempfile::NamedTempFile;

pub(super) const CONFIG: &str = "/etc/quorate/quorate.toml";
/// The packaged configuration, which lists every key.
pub(super) const OLD_CONFIG: &str = "/etc/quorate/quorate.toml.orig";
pub(super) const CA_CERT: &str = "/etc/quorate/server-ca.pem";
pub(super) const CA_KEY: &str = "/etc/quorate/server-ca.key";
pub(super) const SERVER_CERT: &str = "/etc/quorate/server.pem";
pub(super) const SERVER_KEY: &str = "/etc/quorate/server.key";
/// What the last renewal has replaced.
pub(super) const OLD_SERVER_CERT: &str = "/etc/quorate/server.pem.old";
pub(super) const OLD_SERVER_KEY: &str = "/etc/quorate/server.key.old";
/// The names that every generated certificate has besides its host's, one per line.
pub(super) const TLS_NAMES: &str = "/etc/quorate/tls-names";
pub(super) const REPLICANT_SECRET: &str = "/etc/quorate/replicant-secret";
/// The cluster that the host is in or is joining. It outlives the data, and so reveals its loss.
/// The node looks for it too, in `has_cluster_record`.
pub(super) const CLUSTER_ID: &str = "/etc/quorate/cluster-id";
pub(super) const INVITATIONS: &str = "/etc/quorate/invitations";
pub(super) const DROP_IN: &str = "/etc/systemd/system/quorate.service.d/setup.conf";

/// Who may read a file. The service runs as a dynamic user, so no file can belong to it.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    Root,
    Everyone,
}

struct Change {
    path: String,
    content: String,
    readers: Readers,
}

pub(super) struct Files {
    root: PathBuf,
    changes: Vec<Change>,
}

impl Files {
    /// All paths are taken as relative to `root`.
    pub(super) fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            changes: Vec::new(),
        }
    }

    fn locate(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// The content after the changes so far, or `None` if there is no such file.
    pub(super) fn read(&self, path: &str) -> Result<Option<String>, Problem> {
        if let Some(change) = self.changes.iter().rfind(|change| change.path == path) {
            return Ok(Some(change.content.clone()));
        }
        match fs::read_to_string(self.locate(path)) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", path, &error)),
        }
    }

    pub(super) fn has(&self, path: &str) -> Result<bool, Problem> {
        Ok(self.read(path)?.is_some())
    }

    pub(super) fn has_entries(&self, directory: &str) -> Result<bool, Problem> {
        match fs::read_dir(self.locate(directory)) {
            Ok(mut entries) => Ok(entries.any(|entry| {
                // The directory may be the root of a new file system.
                !entry.is_ok_and(|entry| entry.file_name() == "lost+found")
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(failed("read", directory, &error)),
        }
    }

    /// Fails if the file exists with another content.
    pub(super) fn add(
        &mut self,
        path: &str,
        content: &str,
        readers: Readers,
    ) -> Result<(), Problem> {
        match self.read(path)? {
            None => self.replace(path, content, readers),
            Some(existing) if existing == content => {}
            Some(_) => {
                let error = format!("{path} exists with another content; nothing was changed");
                let hint = "move it away if it is left over from another cluster; to replace a \
                            node's certificate, use `quorate setup renew`";
                return Err(Problem::new(Code::Conflict, error).with_hint(hint));
            }
        }
        Ok(())
    }

    pub(super) fn replace(&mut self, path: &str, content: &str, readers: Readers) {
        self.changes.push(Change {
            path: path.to_owned(),
            content: content.to_owned(),
            readers,
        });
    }

    /// Makes the changes in order, each atomically.
    pub(super) fn write(&mut self) -> Result<(), Problem> {
        for change in std::mem::take(&mut self.changes) {
            let written = write_file(&self.locate(&change.path), &change);
            written.map_err(|error| failed("write", &change.path, &error))?;
        }
        Ok(())
    }
}

fn write_file(path: &Path, change: &Change) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    if !directory.exists() {
        DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(directory)?;
        // The umask must not keep the service from reading its configuration.
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    let mode = match change.readers {
        Readers::Root => 0o600,
        Readers::Everyone => 0o644,
    };
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(change.content.as_bytes())?;
    file.as_file()
        .set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory)?.sync_all()
}

fn failed(action: &str, path: &str, error: &io::Error) -> Problem {
    let error = format!("cannot {action} {path}: {error}");
    Problem::new(Code::Configuration, error)
}
