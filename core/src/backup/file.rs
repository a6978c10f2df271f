//! The format of a backup file.
//!
//! ```text
//! magic | header | State* | Messages* of shard 0 | Messages* of shard 1 | ... | End or Aborted
//! ```
//!
//! Everything after the magic is a checksummed frame, preceded by its length (`u32`,
//! little-endian). Frames after the header may be compressed. `End` holds a hash of all earlier
//! frames as stored, which detects missing ones.

use std::io::{self, Read};

use quorate_model::cluster::ClusterName;
use quorate_model::ids::{ClusterId, Timestamp};
use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::message_log::MessageBatch;
use quorate_model::message_log::objects::ObjectRow;
use quorate_model::protocol::compression;
use quorate_model::protocol::frame::{self, Format, FrameError};
use quorate_model::state::RestoreError;
use quorate_model::version;
use quorate_raft_store::StoreError;
use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::backup::omission::Omission;
use crate::local::platform::DiskError;

const MAGIC: &[u8; 16] = b"quorate backup\n\0";
/// The header is read first, so its version guards the whole file.
const HEADER_FORMAT: Format = Format::new(*b"QBKH", 11);
const ITEM_FORMAT: Format = Format::new(*b"QBKI", 1);
const MAX_FRAME_BYTES: usize = 2 * MAX_ENTRY_BYTES;

/// Describes the origin of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct BackupHeader {
    pub cluster: ClusterId,
    pub cluster_name: ClusterName,
    pub cluster_version: u16,
    /// The release that wrote the backup.
    pub release: String,
    /// Everything that was acknowledged before this time is included, but for any omissions.
    pub started: Timestamp,
}

/// A piece of a cluster's data.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Record {
    /// A chunk of a snapshot of the cluster state.
    State(Vec<u8>),
    Messages {
        shard: u8,
        batch: MessageBatch,
    },
    /// Follows the messages of the object shard.
    Objects(Vec<ObjectRow>),
}

#[derive(Archive, Serialize, Deserialize)]
enum Item {
    Record(Record),
    End {
        digest: u128,
    },
    /// Ends a backup that failed after its response had begun, to tell the reader why.
    Aborted {
        reason: String,
    },
    /// Follows the header of a backup of stopped cores, unless that is complete.
    Omissions(Vec<Omission>),
}

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is not a Quorate backup")]
    NotABackup,
    #[error("it is truncated")]
    Truncated,
    #[error("it is damaged: {0}")]
    Damaged(String),
    #[error("it was written by a newer release of Quorate")]
    TooNew,
    #[error("it was written by an earlier build of Quorate, in a format that is no longer read")]
    TooOld,
    /// The data could not be read from the cluster.
    #[error("{0}")]
    Aborted(String),
    #[error("it cannot be read: {0}")]
    Read(io::Error),
    #[error("the data directory is not empty")]
    NotEmpty,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl From<FrameError> for BackupError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::NewerVersion { .. } => Self::TooNew,
            FrameError::OlderVersion { .. } => Self::TooOld,
            error => Self::Damaged(error.to_string()),
        }
    }
}

impl From<RestoreError> for BackupError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Chunk { source, .. } => source.into(),
            error => Self::Damaged(error.to_string()),
        }
    }
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Read(error),
        }
    }
}

/// Produces the consecutive parts of a file.
#[derive(Default)]
pub(crate) struct Encoder {
    hasher: Xxh3,
}

impl Encoder {
    pub(crate) fn start(&mut self, header: &BackupHeader) -> Vec<u8> {
        [
            MAGIC.as_slice(),
            &self.delimit(&frame::encode(HEADER_FORMAT, header)),
        ]
        .concat()
    }

    pub(crate) fn record(&mut self, record: Record) -> Vec<u8> {
        self.item(&Item::Record(record))
    }

    pub(crate) fn omissions(&mut self, omissions: Vec<Omission>) -> Vec<u8> {
        self.item(&Item::Omissions(omissions))
    }

    pub(crate) fn finish(mut self, result: Result<(), String>) -> Vec<u8> {
        let digest = self.hasher.digest128();
        self.item(&match result {
            Ok(()) => Item::End { digest },
            Err(reason) => Item::Aborted { reason },
        })
    }

    fn item(&mut self, item: &Item) -> Vec<u8> {
        self.delimit(&compression::compress(frame::encode(ITEM_FORMAT, item)))
    }

    fn delimit(&mut self, frame: &[u8]) -> Vec<u8> {
        self.hasher.update(frame);
        [&(frame.len() as u32).to_le_bytes(), frame].concat()
    }
}

/// Reads and checks a file, one record at a time.
pub(crate) struct Decoder<R> {
    input: R,
    hasher: Xxh3,
    has_ended: bool,
    pub(crate) omissions: Option<Vec<Omission>>,
}

impl<R: Read> Decoder<R> {
    pub(crate) fn open(mut input: R) -> Result<(BackupHeader, Self), BackupError> {
        let mut magic = Vec::new();
        input
            .by_ref()
            .take(MAGIC.len() as u64)
            .read_to_end(&mut magic)?;
        if magic != MAGIC {
            return Err(BackupError::NotABackup);
        }
        let mut decoder = Self {
            input,
            hasher: Xxh3::new(),
            has_ended: false,
            omissions: None,
        };
        let header: BackupHeader = frame::decode(HEADER_FORMAT, &decoder.read_frame()?)?;
        version::check(header.cluster_version).map_err(|_| BackupError::TooNew)?;
        Ok((header, decoder))
    }

    /// Returns `None` once the whole file has been found intact.
    pub(crate) fn next_record(&mut self) -> Result<Option<Record>, BackupError> {
        if self.has_ended {
            return Ok(None);
        }
        let expected = self.hasher.digest128();
        let bytes = self.read_frame()?;
        let damaged = |detail: &str| Err(BackupError::Damaged(detail.to_owned()));
        match frame::decode(
            ITEM_FORMAT,
            &compression::decompress(&bytes, MAX_FRAME_BYTES)?,
        )? {
            Item::Record(record) => Ok(Some(record)),
            Item::Omissions(_) if self.omissions.is_some() => damaged("a part is repeated"),
            Item::Omissions(omissions) => {
                self.omissions = Some(omissions);
                self.next_record()
            }
            Item::Aborted { reason } => Err(BackupError::Aborted(reason)),
            Item::End { digest } if digest != expected => {
                damaged("parts are missing or out of order")
            }
            Item::End { .. } if self.input.read(&mut [0])? > 0 => damaged("data follows its end"),
            Item::End { .. } => {
                self.has_ended = true;
                Ok(None)
            }
        }
    }

    fn read_frame(&mut self) -> Result<Vec<u8>, BackupError> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(BackupError::Damaged(format!(
                "a frame claims to have {length} bytes"
            )));
        }
        let mut bytes = vec![0; length];
        self.input.read_exact(&mut bytes)?;
        self.hasher.update(&bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod golden_tests;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn parts(cluster_version: u16) -> Vec<Vec<u8>> {
        let mut encoder = Encoder::default();
        let mut parts = vec![encoder.start(&BackupHeader {
            cluster: ClusterId::new(7),
            cluster_name: ClusterName::new("test").unwrap(),
            cluster_version,
            release: String::from("0.2.0"),
            started: Timestamp::new(1),
        })];
        parts.extend([1, 2].map(|byte| encoder.record(Record::State(vec![byte; 1_000]))));
        parts.push(encoder.finish(Ok(())));
        parts
    }

    fn count_records(file: &[u8]) -> Result<usize, BackupError> {
        let (_, mut decoder) = Decoder::open(file)?;
        let records = std::iter::from_fn(|| decoder.next_record().transpose());
        Ok(records.collect::<Result<Vec<_>, _>>()?.len())
    }

    #[test]
    fn every_truncation_and_changed_byte_is_detected() {
        let file = parts(version::NEWEST).concat();
        assert_eq!(count_records(&file).unwrap(), 2);
        for position in 0..file.len() {
            assert!(count_records(&file[..position]).is_err());
            let mut damaged = file.clone();
            damaged[position] ^= 1;
            assert!(count_records(&damaged).is_err(), "byte {position}");
        }
    }

    #[test]
    fn missing_reordered_and_extra_frames_are_detected() {
        let parts = parts(version::NEWEST);
        for order in [&[0, 1, 3][..], &[0, 2, 1, 3], &[0, 1, 2, 3, 3]] {
            let file: Vec<u8> = order
                .iter()
                .flat_map(|index| parts[*index].clone())
                .collect();
            assert_matches!(count_records(&file), Err(BackupError::Damaged(_)));
        }
    }

    #[test]
    fn backup_of_an_earlier_build_is_refused() {
        let header = frame::encode_raw(Format::new(*b"QBKH", 1), b"earlier layout");
        let file = [MAGIC.as_slice(), &Encoder::default().delimit(&header)].concat();
        assert_matches!(count_records(&file), Err(BackupError::TooOld));
    }

    #[test]
    fn backup_from_before_the_last_upgrade_is_read() {
        let file = parts(version::OLDEST - 1).concat();
        assert_eq!(count_records(&file).unwrap(), 2);
    }

    #[test]
    fn backup_of_a_newer_cluster_is_refused() {
        let file = parts(version::NEWEST + 1).concat();
        assert_matches!(count_records(&file), Err(BackupError::TooNew));
    }
}
