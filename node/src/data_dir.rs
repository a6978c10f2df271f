//! A node's data directory: its layout, lock and permissions.
//!
//! ```text
//! lock           locked while a node is running
//! identity       the node's name, membership and keys
//! identity.damaged  an unreadable identity file; a core deletes it once it has joined again
//! raft-ID/       the Raft log and snapshots that the node wrote under node ID `ID`
//!   messages/    the stored messages of persistent MQTT sessions (the message log)
//! discard-ID     marks `raft-ID/` for deletion, unless `identity` names it
//! ballast        keeps disk space for the node to start and recover on a full disk
//! clock-skew     how far a core's wall clock is ahead of the others, if it ever has been
//! discovery-off  exists if an operator has disabled the automatic search for other nodes
//! admin.sock     the admin API socket
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{
    DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown,
};
use std::path::{Path, PathBuf};

use quorate_core::{DiskError, DiskUsage, NodeIdentity};
use quorate_model::ids::NodeId;
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_replicant::ReplicantIdentity;
use ring::rand::{SecureRandom, SystemRandom};
use rustix::fs::{CWD, FallocateFlags, Mode, OFlags, RenameFlags, fallocate, renameat_with};

const PRIVATE_DIR_MODE: u32 = 0o700;
/// Sticky, and writable by all users.
const SHARED_DIR_MODE: u32 = 0o1002;
const STORE_PREFIX: &str = "raft-";
const DISCARD_MARK_PREFIX: &str = "discard-";
pub(crate) const MESSAGE_LOG_DIR: &str = "messages";
pub(crate) const LOCK_FILE: &str = "lock";
const IDENTITY_FILE: &str = "identity";
const BALLAST_FILE: &str = "ballast";
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const DAMAGED_IDENTITY_FILE: &str = "identity.damaged";
const CLOCK_SKEW_FILE: &str = "clock-skew";
const CLOCK_SKEW_FORMAT: Format = Format::new(*b"QSKW", 1);
const DISCOVERY_OFF_FILE: &str = "discovery-off";
/// Identifies the content of `auth.file` that this core applied last.
pub(crate) const APPLIED_ACCESS_FILE: &str = "applied-access-file";
/// The same for `cluster.declarations`.
pub(crate) const APPLIED_DECLARATIONS_FILE: &str = "applied-declarations";
pub(crate) const ADMIN_SOCKET_FILE: &str = "admin.sock";

/// An open data directory, exclusively locked until this value is dropped.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    _lock: File,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirError {
    #[error("data directory {0} is in use by another node")]
    Locked(PathBuf),
    #[error("data directory {path} is writable by other users (mode {mode:04o})")]
    WritableByOthers { path: PathBuf, mode: u32 },
    #[error("{0} is a link that belongs to another user, so root does not follow it")]
    ForeignLink(PathBuf),
    #[error("cannot use data directory {path}: {cause}")]
    Unusable { path: PathBuf, cause: io::Error },
}

/// Sets the umask so that new files are accessible only by their owner. This is needed because the
/// storage library has no option for file modes. Call it before spawning threads.
pub(crate) fn set_private_umask() {
    rustix::process::umask(Mode::from_raw_mode(0o077));
}

impl DataDir {
    /// Opens and locks the directory, creating it with mode 0700 if necessary. The mode of an
    /// existing directory is checked but never changed.
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        let unusable = |cause| DataDirError::Unusable {
            path: path.to_owned(),
            cause,
        };
        check_links(path)?;
        create_durably(path).map_err(unusable)?;
        let path = path.canonicalize().map_err(unusable)?;
        check_mode(&path)?;
        let lock = private_file_options()
            .open(path.join(LOCK_FILE))
            .map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path, _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::Locked(path)),
            Err(TryLockError::Error(cause)) => Err(DataDirError::Unusable { path, cause }),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the Raft store (log and snapshots) for node ID `node`. A node gets
    /// a new ID when it joins a cluster, so stores of its earlier IDs may exist too.
    pub(crate) fn store_path(&self, node: NodeId) -> PathBuf {
        self.path.join(format!("{STORE_PREFIX}{node}"))
    }

    pub(crate) fn message_log_path(&self, node: NodeId) -> PathBuf {
        self.store_path(node).join(MESSAGE_LOG_DIR)
    }

    pub(crate) fn store_owners(&self) -> Result<Vec<NodeId>, DiskError> {
        store_owners(&self.path).map_err(|cause| new_disk_error("read", &self.path, cause))
    }

    fn discard_mark_path(&self, node: NodeId) -> PathBuf {
        self.path.join(format!("{DISCARD_MARK_PREFIX}{node}"))
    }

    pub(crate) fn mark_store_for_discard(&self, node: NodeId) -> Result<(), DiskError> {
        let file = self.discard_mark_path(node);
        let write = || -> io::Result<()> {
            private_file_options().open(&file)?.sync_all()?;
            File::open(&self.path)?.sync_all()
        };
        write().map_err(|cause| new_disk_error("write", &file, cause))
    }

    /// Deletes the marked stores other than that of `node`, the scratch stores of recoveries, all
    /// marks, and any damaged identity file.
    pub(crate) fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        let disk_error = |cause| new_disk_error("remove old stores in", &self.path, cause);
        let marked = node_ids_after(DISCARD_MARK_PREFIX, &self.path).map_err(disk_error)?;
        for owner in store_owners(&self.path).map_err(disk_error)? {
            let is_disposable = marked.contains(&owner) || !owner.is_real_node();
            if is_disposable && Some(owner) != node {
                let path = self.store_path(owner);
                fs::remove_dir_all(&path)
                    .map_err(|cause| new_disk_error("remove", &path, cause))?;
            }
        }
        let remove_mark = |owner: NodeId| -> io::Result<()> {
            let directory = File::open(&self.path)?;
            // The remains of a store would be kept for good if a crash left them without the mark.
            directory.sync_all()?;
            fs::remove_file(self.discard_mark_path(owner))?;
            directory.sync_all()
        };
        for owner in marked {
            remove_mark(owner).map_err(disk_error)?;
        }
        match fs::remove_file(self.path.join(DAMAGED_IDENTITY_FILE)) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => Err(disk_error(cause)),
            _ => Ok(()),
        }
    }

    /// Changes the owner of the directory, and of what a restore has created in and above it. It may
    /// be a directory such as `/var/lib`, whose other contents belong to other programs.
    pub(crate) fn set_owner(
        &self,
        (user, group): (u32, u32),
        new_parents: &[PathBuf],
    ) -> io::Result<()> {
        let nodes = store_owners(&self.path)?.into_iter();
        let stores = nodes.map(|node| self.store_path(node));
        for path in stores.chain([self.identity_file(), self.path.join(LOCK_FILE)]) {
            change_owner(&path, (user, group))?;
        }
        for path in std::iter::once(&self.path).chain(new_parents) {
            lchown(path, Some(user), Some(group))?;
        }
        Ok(())
    }

    /// Exchanges two stores, each with its message log, in one atomic step.
    pub(crate) fn swap_stores(&self, node: NodeId, other: NodeId) -> Result<(), DiskError> {
        let path = self.store_path(node);
        let other = self.store_path(other);
        let swap = || {
            renameat_with(CWD, &path, CWD, &other, RenameFlags::EXCHANGE)?;
            File::open(&self.path)?.sync_all()
        };
        swap().map_err(|cause| new_disk_error("replace", &path, cause))
    }

    /// Whether there is a Raft store or a damaged identity file. A directory that cannot be listed
    /// may hold either.
    pub(crate) fn has_earlier_data(&self) -> bool {
        self.path.join(DAMAGED_IDENTITY_FILE).exists() || self.check_no_store().is_err()
    }

    /// Reads the identity file and parses it with `decode`. Returns `None` if the file is missing,
    /// or if it is damaged, in which case it is set aside.
    pub(crate) fn load_identity<T>(
        &self,
        decode: impl FnOnce(&[u8]) -> Result<T, FrameError>,
    ) -> Result<Option<T>, DiskError> {
        let file = self.identity_file();
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(cause) => return Err(new_disk_error("read", &file, cause)),
        };
        match decode(&bytes) {
            Ok(identity) => Ok(Some(identity)),
            Err(FrameError::WrongKind { .. }) if is_intact_identity(&bytes) => {
                let cause = "it belongs to a node with different roles; roles cannot change";
                Err(new_disk_error("read", &file, cause))
            }
            Err(
                error @ (FrameError::WrongKind { .. }
                | FrameError::Truncated { .. }
                | FrameError::Checksum { .. }),
            ) => {
                tracing::error!(path = %file.display(), %error, "identity file is damaged");
                let moved = fs::rename(&file, self.path.join(DAMAGED_IDENTITY_FILE));
                moved.map_err(|cause| new_disk_error("rename", &file, cause))?;
                Ok(None)
            }
            // The checksum is valid, so another version of Quorate wrote the file. The error names
            // the directory: without this file, a core would be rebuilt and its store deleted.
            Err(cause) => Err(new_disk_error("use the data directory", &self.path, cause)),
        }
    }

    /// Fails if a Raft store or a renamed one exists, which shows that a directory without an
    /// identity file belongs to a core.
    pub(crate) fn check_no_store(&self) -> Result<(), DiskError> {
        let disk_error = |cause| new_disk_error("read", &self.path, cause);
        let mut suffixes = suffixes_after(STORE_PREFIX, &self.path).map_err(disk_error)?;
        let Some(suffix) = suffixes.pop() else {
            return Ok(());
        };
        let store = self.path.join(format!("{STORE_PREFIX}{suffix}"));
        let cause = format!("the file is missing, but {} exists", store.display());
        Err(new_disk_error("read", &self.identity_file(), cause))
    }

    pub(crate) fn save_identity(&self, identity: &[u8]) -> Result<(), DiskError> {
        self.replace_file(&self.identity_file(), identity)
    }

    pub(crate) fn load_clock_skew(&self) -> Result<u64, DiskError> {
        let file = self.path.join(CLOCK_SKEW_FILE);
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(0),
            Err(cause) => return Err(new_disk_error("read", &file, cause)),
        };
        let skew_ms = frame::decode(CLOCK_SKEW_FORMAT, &bytes);
        skew_ms.map_err(|cause| new_disk_error("read", &file, cause))
    }

    pub(crate) fn save_clock_skew(&self, skew_ms: u64) -> Result<(), DiskError> {
        let bytes = frame::encode(CLOCK_SKEW_FORMAT, &skew_ms);
        self.replace_file(&self.path.join(CLOCK_SKEW_FILE), &bytes)
    }

    /// Replaces a file of this directory atomically: a crash leaves the old or the new contents.
    fn replace_file(&self, file: &Path, contents: &[u8]) -> Result<(), DiskError> {
        let temp_path = file.with_extension("next");
        let write = || -> io::Result<()> {
            let mut temp_file = private_file_options().truncate(true).open(&temp_path)?;
            temp_file.write_all(contents)?;
            temp_file.sync_all()?;
            fs::rename(&temp_path, file)?;
            File::open(&self.path)?.sync_all()
        };
        write().map_err(|cause| new_disk_error("write", file, cause))
    }

    pub(crate) fn usage(&self) -> Result<DiskUsage, DiskError> {
        let measure = || -> io::Result<DiskUsage> {
            let ballast = self.path.join(BALLAST_FILE).metadata();
            let mut usage = DiskUsage {
                ballast: ballast.map_or(0, |file| file.len()),
                ..DiskUsage::default()
            };
            for owner in store_owners(&self.path)? {
                for entry in fs::read_dir(self.store_path(owner))? {
                    let path = entry?.path();
                    if path.ends_with(MESSAGE_LOG_DIR) {
                        usage.messages += allocated_bytes(&path)?;
                    } else {
                        usage.metadata += allocated_bytes(&path)?;
                    }
                }
            }
            Ok(usage)
        };
        measure().map_err(|cause| new_disk_error("measure", &self.path, cause))
    }

    pub(crate) fn resize_ballast(&self, bytes: u64) -> Result<(), DiskError> {
        let path = self.path.join(BALLAST_FILE);
        let resize = || {
            let file = private_file_options().open(&path)?;
            let length = file.metadata()?.len();
            if bytes > length {
                // A partial allocation would leave the disk full.
                return allocate(&file, length, bytes).inspect_err(|_| _ = file.set_len(length));
            }
            if bytes < length {
                file.set_len(bytes)?;
                // A journal makes freed blocks available only once it has committed.
                file.sync_all()?;
            }
            Ok(())
        };
        resize().map_err(|cause| new_disk_error("resize", &path, cause))
    }

    pub(crate) fn is_discovery_enabled(&self) -> bool {
        !self.path.join(DISCOVERY_OFF_FILE).exists()
    }

    pub(crate) fn set_discovery_enabled(&self, enabled: bool) -> Result<(), DiskError> {
        let file = self.path.join(DISCOVERY_OFF_FILE);
        let write = || -> io::Result<()> {
            if enabled {
                match fs::remove_file(&file) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            } else {
                private_file_options().open(&file)?.sync_all()?;
            }
            File::open(&self.path)?.sync_all()
        };
        write().map_err(|cause| new_disk_error("change", &file, cause))
    }

    fn identity_file(&self) -> PathBuf {
        self.path.join(IDENTITY_FILE)
    }
}

/// The data directory of a stopped core, which is only read. No node starts there meanwhile.
pub(crate) struct StoppedDir {
    pub(crate) node: NodeId,
    /// `None` if the file is missing or damaged.
    pub(crate) identity: Option<NodeIdentity>,
    pub(crate) store: PathBuf,
    _lock: Option<File>,
}

impl StoppedDir {
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        let unusable = |cause| DataDirError::Unusable {
            path: path.to_owned(),
            cause,
        };
        let lock = match File::open(path.join(LOCK_FILE)) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => None,
            lock => Some(lock.map_err(unusable)?),
        };
        match lock.as_ref().map_or(Ok(()), File::try_lock_shared) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DataDirError::Locked(path.to_owned())),
            Err(TryLockError::Error(cause)) => return Err(unusable(cause)),
        }
        let bytes = fs::read(path.join(IDENTITY_FILE)).unwrap_or_default();
        let identity = match NodeIdentity::decode(&bytes) {
            Err(cause @ (FrameError::OlderVersion { .. } | FrameError::NewerVersion { .. })) => {
                return Err(unusable(io::Error::other(cause)));
            }
            identity => identity.ok(),
        };
        let node = match identity.as_ref().and_then(NodeIdentity::store_owner) {
            Some(node) => node,
            None => owner_of_only_store(path).map_err(unusable)?,
        };
        Ok(Self {
            node,
            identity,
            store: path.join(format!("{STORE_PREFIX}{node}")),
            _lock: lock,
        })
    }
}

/// What follows `prefix` in each name in `directory` that starts with it.
fn suffixes_after(prefix: &str, directory: &Path) -> io::Result<Vec<String>> {
    let mut suffixes = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let suffix = name.to_str().and_then(|name| name.strip_prefix(prefix));
        suffixes.extend(suffix.map(str::to_owned));
    }
    Ok(suffixes)
}

/// The node IDs that have a store in `directory`. A name that [`DataDir::store_path`] does not
/// produce, such as `raft-ID.bak`, belongs to the operator.
fn store_owners(directory: &Path) -> io::Result<Vec<NodeId>> {
    node_ids_after(STORE_PREFIX, directory)
}

fn node_ids_after(prefix: &str, directory: &Path) -> io::Result<Vec<NodeId>> {
    let mut owners = Vec::new();
    for suffix in suffixes_after(prefix, directory)? {
        let Ok(id) = u64::from_str_radix(&suffix, 16) else {
            continue;
        };
        let owner = NodeId::new(id);
        let own_suffix = owner.to_string();
        if suffix == own_suffix {
            owners.push(owner);
        }
    }
    Ok(owners)
}

fn owner_of_only_store(path: &Path) -> io::Result<NodeId> {
    let owners = store_owners(path)?;
    match owners[..] {
        [owner] => Ok(owner),
        [] => Err(io::Error::other("it holds no core's data")),
        _ => Err(io::Error::other(
            "it has several stores, and no identity that names one",
        )),
    }
}

/// The disk space of `path` and of all that is below it. Files can vanish meanwhile.
fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let measure = || -> io::Result<u64> {
        let metadata = path.symlink_metadata()?;
        let mut bytes = metadata.blocks() * BLOCK_BYTES;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                bytes += allocated_bytes(&entry?.path())?;
            }
        }
        Ok(bytes)
    };
    match measure() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        result => result,
    }
}

/// Extends `file` from `start` to `end` bytes, all of which take disk space.
fn allocate(file: &File, start: u64, end: u64) -> io::Result<()> {
    let is_supported = fallocate(file, FallocateFlags::empty(), 0, end).is_ok();
    if is_supported && file.metadata()?.blocks() * BLOCK_BYTES >= end {
        return Ok(());
    }
    // ZFS only pretends to allocate, and would compress zeroes.
    let mut chunk = vec![0; 1 << 20];
    for offset in (start..end).step_by(chunk.len()) {
        let filled = SystemRandom::new().fill(&mut chunk);
        filled.map_err(|_| io::Error::other("the random number generator failed"))?;
        file.write_all_at(&chunk, offset)?;
    }
    file.set_len(end)
}

/// Whether `bytes` are the undamaged identity of a core or a replicant, in any format version.
fn is_intact_identity(bytes: &[u8]) -> bool {
    let errors = [
        NodeIdentity::decode(bytes).err(),
        ReplicantIdentity::decode(bytes).err(),
    ];
    errors.iter().any(|error| {
        matches!(
            error,
            None | Some(FrameError::OlderVersion { .. } | FrameError::NewerVersion { .. })
        )
    })
}

/// Whether a file belongs neither to this process's user nor to root. In a shared directory such as
/// `/tmp`, its owner may have put it there to receive secrets or to redirect writes.
pub(crate) fn belongs_to_another_user(metadata: &fs::Metadata) -> bool {
    let owner = metadata.uid();
    owner != 0 && owner != rustix::process::geteuid().as_raw()
}

/// Fails if this process is root, and another user's link could redirect its writes to `directory`.
/// The directory itself may belong to that user, as a container's volume does.
pub(crate) fn check_links(directory: &Path) -> Result<(), DataDirError> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let find = || -> io::Result<Option<PathBuf>> {
        let directory = std::path::absolute(directory)?;
        if let Some(link) = find_foreign_link_to(&directory)? {
            return Ok(Some(link));
        }
        if !directory.is_dir() {
            return Ok(None);
        }
        find_foreign_link_in(&directory, false)
    };
    match find() {
        Ok(None) => Ok(()),
        Ok(Some(link)) => Err(DataDirError::ForeignLink(link)),
        Err(cause) => Err(DataDirError::Unusable {
            path: directory.to_owned(),
            cause,
        }),
    }
}

/// A link on the way to `path` by which another user leads to something that is not that user's.
fn find_foreign_link_to(path: &Path) -> io::Result<Option<PathBuf>> {
    // With a trailing slash, even `symlink_metadata` would follow a link.
    let path: PathBuf = path.components().collect();
    for link in path.ancestors().filter(|ancestor| ancestor.is_symlink()) {
        let metadata = link.symlink_metadata()?;
        // This fails on a loop of links, which bounds the recursion.
        let target = link.metadata()?;
        if belongs_to_another_user(&metadata) && target.uid() != metadata.uid() {
            return Ok(Some(link.to_owned()));
        }
        let parent = link.parent().unwrap_or(link);
        if let Some(found) = find_foreign_link_to(&parent.join(link.read_link()?))? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Another user's link in `directory`, or anywhere in its stores. Other subdirectories may belong to
/// other programs.
fn find_foreign_link_in(directory: &Path, is_in_store: bool) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        let file_type = entry.file_type()?;
        if file_type.is_symlink() && belongs_to_another_user(&path.symlink_metadata()?) {
            return Ok(Some(path));
        }
        let is_store = is_in_store
            || entry
                .file_name()
                .to_string_lossy()
                .starts_with(STORE_PREFIX);
        if file_type.is_dir()
            && is_store
            && let Some(link) = find_foreign_link_in(&path, true)?
        {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

/// The owner of a directory on the way to `path` that any user could have created, because it is in
/// one such as `/tmp`. `None` if there is no such directory of another user.
pub(crate) fn foreign_owner_in_shared_dir(path: &Path) -> Option<u32> {
    let path = std::path::absolute(path).ok()?;
    let existing = path.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    existing.ancestors().find_map(|dir| {
        let metadata = dir.metadata().ok()?;
        let parent_mode = dir.parent()?.metadata().ok()?.mode();
        let is_shared = parent_mode & SHARED_DIR_MODE == SHARED_DIR_MODE;
        (is_shared && belongs_to_another_user(&metadata)).then_some(metadata.uid())
    })
}

/// The user and group that own `path` or, if it does not exist, its closest existing ancestor.
pub(crate) fn inherited_owner(path: &Path) -> Option<(u32, u32)> {
    let path = std::path::absolute(path).ok()?;
    let metadata = path.ancestors().find_map(|dir| fs::metadata(dir).ok())?;
    Some((metadata.uid(), metadata.gid()))
}

/// The directories above `path` that do not exist, the deepest first.
pub(crate) fn missing_parents(path: &Path) -> Vec<PathBuf> {
    let is_missing =
        |dir: &&Path| !dir.as_os_str().is_empty() && dir.try_exists().is_ok_and(|exists| !exists);
    let parents = path.ancestors().skip(1);
    parents.take_while(is_missing).map(Path::to_owned).collect()
}

/// Changes the owner of `path` and of all that is below it, without following links. A directory is
/// changed after its contents, so that the new owner cannot interfere.
fn change_owner(path: &Path, (user, group): (u32, u32)) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            change_owner(&entry?.path(), (user, group))?;
        }
    }
    lchown(path, Some(user), Some(group))
}

/// Creates `path` and any missing ancestors, syncing each parent so that the new directory entries
/// survive a crash.
fn create_durably(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    match DirBuilder::new().mode(PRIVATE_DIR_MODE).create(path) {
        Ok(()) => File::open(parent)?.sync_all(),
        Err(_) if path.is_dir() => Ok(()),
        // Recurse only if the parent is really missing. In /proc, `mkdir` returns `NotFound` even
        // though the parent exists.
        Err(error) if error.kind() == io::ErrorKind::NotFound && !parent.is_dir() => {
            create_durably(parent)?;
            create_durably(path)
        }
        Err(error) => Err(error),
    }
}

/// Rejects a directory that other users can write to, since they could replace its files. Read
/// access only causes a warning, because the files themselves are private.
fn check_mode(path: &Path) -> Result<(), DataDirError> {
    let metadata = fs::metadata(path).map_err(|cause| DataDirError::Unusable {
        path: path.to_owned(),
        cause,
    })?;
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & 0o022 != 0 {
        let path = path.to_owned();
        return Err(DataDirError::WritableByOthers { path, mode });
    }
    if mode & 0o055 != 0 {
        tracing::warn!(
            path = %path.display(),
            mode = format!("{mode:04o}"),
            "data directory is accessible to other users; restrict it with chmod 700"
        );
    }
    Ok(())
}

/// Does not follow a link, which the directory's owner can create after [`check_links`] has run.
pub(crate) fn private_file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

fn new_disk_error(operation: &'static str, path: &Path, cause: impl ToString) -> DiskError {
    DiskError {
        operation,
        target: path.display().to_string(),
        cause: cause.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::fs::symlink;

    use quorate_core::MembershipState;
    use quorate_model::cluster::node_name::NodeName;
    use quorate_model::ids::Incarnation;

    use super::*;

    fn identity(incarnation: u64) -> NodeIdentity {
        NodeIdentity {
            name: NodeName::new("core1@127.0.0.1").unwrap(),
            incarnation: Incarnation::new(incarnation),
            state: MembershipState::Fresh,
            pending_join: None,
            damage: None,
        }
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn directory_is_locked_and_private() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("a/b");
        let dir = DataDir::open(&path).unwrap();
        assert_matches!(DataDir::open(&path), Err(DataDirError::Locked(_)));
        dir.save_identity(&identity(1).encode()).unwrap();
        assert_eq!(mode(&path), 0o700);
        assert_eq!(mode(&temp_dir.path().join("a")), 0o700);
        assert_eq!(mode(&path.join("identity")), 0o600);
        drop(dir);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn clock_skew_keeps_its_format_and_damage_is_detected() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(temp_dir.path()).unwrap();
        assert_eq!(dir.load_clock_skew(), Ok(0));
        dir.save_clock_skew(7_000).unwrap();
        assert_eq!(dir.load_clock_skew(), Ok(7_000));

        let file = dir.path().join("clock-skew");
        let mut bytes = frame::encode_raw(Format::new(*b"QSKW", 1), &7_000_u64.to_le_bytes());
        assert_eq!(fs::read(&file).unwrap(), bytes);
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file, bytes).unwrap();
        assert!(dir.load_clock_skew().is_err());
    }

    /// In /proc, `mkdir` fails with `NotFound`, which must not cause endless recursion.
    #[test]
    fn uncreatable_directory_is_an_error() {
        for path in ["/proc/quorate", "/proc/quorate/data"] {
            let error = DataDir::open(Path::new(path)).unwrap_err();
            assert!(matches!(error, DataDirError::Unusable { .. }), "{error}");
        }
    }

    #[test]
    fn existing_directory_keeps_its_mode() {
        let temp_dir = tempfile::tempdir().unwrap();
        let set_mode = |mode| {
            let mode = fs::Permissions::from_mode(mode);
            fs::set_permissions(temp_dir.path(), mode).unwrap();
        };
        for safe_mode in [0o700, 0o500, 0o750, 0o755] {
            set_mode(safe_mode);
            // Ignore the result: with mode 0500, only root can create the lock file.
            let _ = DataDir::open(temp_dir.path());
            assert_eq!(mode(temp_dir.path()), safe_mode);
        }
        for writable_mode in [0o770, 0o702, 0o777, 0o2775] {
            set_mode(writable_mode);
            let error = DataDir::open(temp_dir.path()).unwrap_err();
            let expected = format!("mode {writable_mode:04o}");
            assert!(error.to_string().contains(&expected), "{error}");
            assert_eq!(mode(temp_dir.path()), writable_mode & 0o777);
        }
    }

    #[test]
    fn identity_round_trips_and_corruption_is_detected() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(&temp_dir.path().join("data")).unwrap();
        assert_eq!(dir.load_identity(NodeIdentity::decode), Ok(None));
        for incarnation in [1, 2] {
            dir.save_identity(&identity(incarnation).encode()).unwrap();
            assert_eq!(
                dir.load_identity(NodeIdentity::decode),
                Ok(Some(identity(incarnation)))
            );
        }
        fs::write(dir.identity_file(), b"garbage").unwrap();
        assert!(!dir.has_earlier_data());
        assert_eq!(dir.load_identity(NodeIdentity::decode), Ok(None));
        assert!(dir.has_earlier_data());
    }

    #[test]
    fn identity_of_an_earlier_build_is_refused_and_left_in_place() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(&temp_dir.path().join("data")).unwrap();
        for format in [Format::new(*b"QIDN", 2), Format::new(*b"QRID", 1)] {
            let old = frame::encode_raw(format, b"earlier layout");
            dir.save_identity(&old).unwrap();
            let as_core = dir.load_identity(NodeIdentity::decode).unwrap_err();
            let as_replicant = dir.load_identity(ReplicantIdentity::decode).unwrap_err();
            let errors = format!("{as_core}\n{as_replicant}");
            assert!(errors.contains("or form a new cluster"), "{errors}");
            assert!(errors.contains("use the data directory"), "{errors}");
            assert_eq!(fs::read(dir.identity_file()).unwrap(), old);
        }
    }

    #[test]
    fn files_of_other_programs_keep_their_owner() {
        // Only root can give files away.
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("new/data");
        let new_parents = missing_parents(&path);
        let dir = DataDir::open(&path).unwrap();
        dir.save_identity(&identity(1).encode()).unwrap();
        let messages = dir.message_log_path(NodeId::new(1));
        let foreign = dir.path().join("postgresql");
        for path in [&messages, &foreign] {
            fs::create_dir_all(path).unwrap();
        }

        dir.set_owner((1_000, 1_000), &new_parents).unwrap();
        let owner = |path: &Path| path.metadata().unwrap().uid();
        assert_eq!(owner(dir.path()), 1_000);
        assert_eq!(owner(&dir.identity_file()), 1_000);
        assert_eq!(owner(&dir.path().join(LOCK_FILE)), 1_000);
        assert_eq!(owner(&messages), 1_000);
        assert_eq!(owner(&temp_dir.path().join("new")), 1_000);
        assert_eq!(owner(temp_dir.path()), 0);
        assert_eq!(owner(&foreign), 0);
    }

    #[test]
    fn link_that_appears_later_is_not_written_through() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(&temp_dir.path().join("data")).unwrap();
        let victim = temp_dir.path().join("victim");
        fs::write(&victim, b"intact").unwrap();
        for name in ["identity.next", BALLAST_FILE] {
            symlink(&victim, dir.path().join(name)).unwrap();
        }
        assert!(dir.save_identity(&identity(1).encode()).is_err());
        assert!(dir.resize_ballast(0).is_err());
        assert_eq!(fs::read(&victim).unwrap(), b"intact");
    }

    #[test]
    fn root_uses_another_users_directory_but_not_that_users_links() {
        // Only root can give files away.
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let temp_dir = tempfile::tempdir().unwrap();
        let base = temp_dir.path();
        let volume = base.join("volume");
        let store = volume.join("raft-0000000000000001");
        fs::create_dir_all(&store).unwrap();
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o700)).unwrap();
        change_owner(&volume, (1_000, 1_000)).unwrap();
        let plant = |link: &Path, target: &Path| {
            symlink(target, link).unwrap();
            lchown(link, Some(1_000), None).unwrap();
        };
        let assert_refused = |path: &Path, planted: &Path| {
            let result = DataDir::open(path);
            assert_matches!(result, Err(DataDirError::ForeignLink(link)) if link == planted);
        };

        plant(&base.join("to-volume"), &volume);
        DataDir::open(&base.join("to-volume")).unwrap();

        let to_root = base.join("to-root");
        plant(&to_root, base);
        symlink("to-root", base.join("own")).unwrap();
        for path in ["to-root/", "to-root/data", "own/data"] {
            assert_refused(&base.join(path), &to_root);
        }
        assert!(!base.join("data").exists());

        for link in [volume.join("dev.lock"), store.join("db")] {
            plant(&link, Path::new("/missing"));
            assert_refused(&volume, &link);
            fs::remove_file(&link).unwrap();
        }

        let data = volume.join("data");
        assert_eq!(foreign_owner_in_shared_dir(&data), None);
        fs::set_permissions(base, fs::Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(foreign_owner_in_shared_dir(&data), Some(1_000));
    }

    #[test]
    fn names_that_only_resemble_a_store_are_neither_deleted_nor_measured() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(&temp_dir.path().join("data")).unwrap();
        let copy = dir.store_path(NodeId::new(1)).with_extension("bak");
        let directories = [copy, dir.path().join("raft-2026")];
        for path in &directories {
            fs::create_dir(path).unwrap();
        }
        let archive = dir.path().join("raft-copy.tar");
        fs::write(&archive, b"archive").unwrap();
        dir.discard_stores_except(None).unwrap();
        assert!(directories.iter().all(|path| path.exists()));
        assert!(archive.exists());
        assert_eq!(dir.usage().unwrap().metadata, 0);
        assert!(dir.has_earlier_data());
    }

    #[test]
    fn only_marked_and_scratch_stores_are_deleted() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(&temp_dir.path().join("data")).unwrap();
        let [old, new, unknown] = [1, 2, 3].map(NodeId::new);
        let scratch = new.reader();
        for node in [old, new, unknown, scratch] {
            fs::create_dir(dir.store_path(node)).unwrap();
        }
        let remaining = || {
            let mut owners = dir.store_owners().unwrap();
            owners.sort_unstable();
            owners
        };
        dir.mark_store_for_discard(old).unwrap();
        dir.mark_store_for_discard(new).unwrap();
        dir.discard_stores_except(Some(new)).unwrap();
        assert_eq!(remaining(), [new, unknown]);

        // The store that was in use has lost its mark.
        dir.discard_stores_except(None).unwrap();
        assert_eq!(remaining(), [new, unknown]);

        dir.mark_store_for_discard(new).unwrap();
        dir.discard_stores_except(None).unwrap();
        assert_eq!(remaining(), [unknown]);
        assert!(dir.path().join("lock").exists());
    }
}
