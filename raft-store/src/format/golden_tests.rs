//! Golden-file tests that freeze the encoding of every on-disk record of the Raft store, so that
//! later builds can read a store written today. If a test fails, add a new format version instead
//! of regenerating the file.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::Path;

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::protocol::frame;

use crate::engine::segments::frame::{
    BLOCK_BYTES, DecodedWrite, Frame, FrameHeader, SegmentHeader, decode_writes,
};
use crate::engine::segments::index::{Key, ValueLocation};
use crate::engine::segments::index_file::{self, IndexFile, IndexedWrite, Seal};
use crate::format::keys;
use crate::format::record::{self, AttachmentRecord, SnapshotRecord, StoreRecord, SummaryRecord};
use crate::types::{Entry, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership, Vote};
use crate::{Payload, Tree, Write};

/// Checks encoding and decoding against the golden file `name`. Creates the file if it is missing
/// and `QUORATE_WRITE_GOLDEN` is set.
fn assert_golden<T: PartialEq + Debug>(
    name: &str,
    value: &T,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T,
) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    let encoded = encode(value);
    if std::env::var_os("QUORATE_WRITE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, &encoded).unwrap();
    }
    let golden = std::fs::read(&path).unwrap();
    assert_eq!(
        decode(&golden),
        *value,
        "{name} no longer decodes to the same value"
    );
    assert_eq!(encoded, golden, "the encoding of {name} has changed");
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// A joint configuration with one learner.
fn joint_membership() -> Membership {
    let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, u64::MAX])];
    Membership::new_with_defaults(configs, [77])
}

fn assert_golden_entry(name: &str, payload: EntryPayload) {
    let log_id = log_id(0x0102_0304_0506_0708, 0x1112_1314_1516_1718);
    let decode = |bytes: &[u8]| record::decode_entry(bytes).unwrap();
    let entry = Entry { log_id, payload };
    assert_golden(name, &entry, record::encode_entry, decode);
}

#[test]
fn entry_encoding_is_stable() {
    assert_golden_entry("log-blank-v1.bin", EntryPayload::Blank);
    let payload = Payload::from((0..=99).collect::<Vec<u8>>());
    assert_golden_entry("log-normal-v1.bin", EntryPayload::Normal(payload));
    assert_golden_entry(
        "log-membership-v1.bin",
        EntryPayload::Membership(joint_membership()),
    );
}

#[test]
fn vote_encoding_is_stable() {
    let decode = |bytes: &[u8]| record::decode_vote(bytes).unwrap();
    let vote = Vote::new(7, 0x1234_5678_9abc_def0);
    assert_golden("vote-v1.bin", &vote, record::encode_vote, decode);
    let vote = Vote::new_committed(7, 0x1234_5678_9abc_def0);
    assert_golden("vote-committed-v1.bin", &vote, record::encode_vote, decode);
}

#[test]
fn committed_and_purged_encoding_is_stable() {
    for (name, format) in [
        ("committed-v1.bin", record::COMMITTED),
        ("purged-v1.bin", record::PURGED),
    ] {
        let encode = |log_id: &LogId| record::encode_log_id(format, *log_id);
        let decode = |bytes: &[u8]| record::decode_log_id(format, bytes).unwrap();
        assert_golden(name, &log_id(3, 1_000_000_007), encode, decode);
    }
}

#[test]
fn store_record_encoding_is_stable() {
    let encode = |value: &StoreRecord| frame::encode(record::STORE, value);
    let decode = |bytes: &[u8]| frame::decode(record::STORE, bytes).unwrap();
    assert_golden("store-v1.bin", &StoreRecord { layout: 1 }, encode, decode);
}

#[test]
fn snapshot_encoding_is_stable() {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(5, 500)),
        last_membership: StoredMembership::new(Some(log_id(4, 400)), joint_membership()),
    };
    let digest = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
    let value = SnapshotRecord::new(&meta, 9, 3, 700_000, digest);
    let encode = |value: &SnapshotRecord| frame::encode(record::SNAPSHOT, value);
    let decode = |bytes: &[u8]| frame::decode(record::SNAPSHOT, bytes).unwrap();
    assert_golden("snapshot-v1.bin", &value, encode, decode);
    assert_eq!(value.meta(), meta);

    let chunk = b"a chunk".to_vec();
    let encode = |chunk: &Vec<u8>| frame::encode_raw(record::CHUNK, chunk);
    let decode = |bytes: &[u8]| frame::decode_raw(record::CHUNK, bytes).unwrap().to_vec();
    assert_golden("snapshot-chunk-v1.bin", &chunk, encode, decode);
}

#[test]
fn snapshot_point_encoding_is_stable() {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(5, 500)),
        last_membership: StoredMembership::new(Some(log_id(4, 400)), joint_membership()),
    };
    let value = SummaryRecord::new(&meta, Some(450), b"a summary".to_vec());
    let encode = |value: &SummaryRecord| frame::encode(record::SUMMARY, value);
    let decode = |bytes: &[u8]| frame::decode(record::SUMMARY, bytes).unwrap();
    assert_golden("point-summary-v1.bin", &value, encode, decode);
    assert_eq!(value.meta(), meta);

    let value = AttachmentRecord {
        index: 500,
        number: 2,
        bytes: b"an attachment".to_vec(),
    };
    let encode = |value: &AttachmentRecord| frame::encode(record::ATTACHMENT, value);
    let decode = |bytes: &[u8]| frame::decode(record::ATTACHMENT, bytes).unwrap();
    assert_golden("point-attachment-v1.bin", &value, encode, decode);
}

#[test]
fn segment_index_encoding_is_stable() {
    let key = Key::new(b"key").unwrap();
    let value = IndexFile {
        seal: Seal {
            number: 3,
            salt: 0x1122_3344_5566_7788,
            file_bytes: 1 << 20,
            end_frame: 90,
        },
        writes: vec![
            IndexedWrite::new(Tree::Log, key, Some(ValueLocation::new(3, 4_137, 7))),
            IndexedWrite::new(Tree::Points, key, None),
        ],
    };
    let encode = |value: &IndexFile| frame::encode(index_file::FORMAT, value);
    let decode = |bytes: &[u8]| frame::decode(index_file::FORMAT, bytes).unwrap();
    assert_golden("segment-index-v1.bin", &value, encode, decode);
}

/// Headers and frames are padded to whole blocks; the golden files omit most of the padding.
#[test]
fn segment_encoding_is_stable() {
    let header = SegmentHeader {
        number: 3,
        first_frame: 70,
        salt: 0x1122_3344_5566_7788,
    };
    let encode = |header: &SegmentHeader| header.encode()[..64].to_vec();
    let decode = |bytes: &[u8]| SegmentHeader::decode(bytes).unwrap();
    assert_golden("segment-head-v1.bin", &header, encode, decode);

    let writes = vec![
        Write::put(Tree::Log, "key", b"a value".to_vec()),
        Write::remove(Tree::Log, "key"),
    ];
    let encode = |writes: &Vec<Write>| {
        let mut frame = Frame::new();
        writes.iter().for_each(|write| frame.push(write));
        let length = frame.len();
        let encoded = frame.finish(70, header.salt);
        assert_eq!(encoded.len(), BLOCK_BYTES);
        encoded[..length].to_vec()
    };
    let decode = |bytes: &[u8]| {
        let frame_header = FrameHeader::decode(bytes, header.salt).unwrap();
        assert_eq!(
            (frame_header.number, frame_header.length),
            (70, bytes.len())
        );
        let decoded =
            decode_writes(frame_header.verified_body(bytes, header.salt).unwrap()).unwrap();
        let to_write = |DecodedWrite { tree, key, value }| match value {
            Some(value) => Write::put(tree, key.to_bytes(), bytes[value].to_vec()),
            None => Write::remove(tree, key.to_bytes()),
        };
        decoded.into_iter().map(to_write).collect()
    };
    assert_golden("segment-frame-v1.bin", &writes, encode, decode);
}

#[test]
fn keys_are_stable() {
    let mut file = GoldenFile::default();
    for name in [
        keys::FORMAT,
        keys::VOTE,
        keys::COMMITTED,
        keys::PURGED,
        keys::SNAPSHOT,
    ] {
        file.push("a fixed key", name);
    }
    file.push("an entry", &keys::part(&keys::log(1), 2));
    file.push("a chunk", &keys::chunk(3, 4));
    file.push("a summary", &keys::summary(5));
    file.push("an attachment", &keys::attachment(5, 6));
    let format = frame::Format::new(*b"TEST", 1);
    file.push_all(
        every_variant![Tree::Meta, Tree::Log, Tree::Snapshot, Tree::Points],
        |tree: &Tree| frame::encode(format, tree),
        |bytes: &[u8]| frame::decode::<Tree>(format, bytes),
    );
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "keys-v4.bin");
}
