//! Freezes the format of a backup file. The samples are too short to be compressed.

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::ids::{ObjectId, Offset};

use super::*;
use crate::backup::omission::Part;

fn records() -> Vec<Record> {
    every_variant![
        Record::State(vec![1, 2, 3]),
        Record::Messages {
            shard: 4,
            batch: MessageBatch::empty(Offset::new(5))
        },
        Record::Objects(vec![ObjectRow::Seal(ObjectId::new(6), Some(()))]),
    ]
}

fn omissions() -> Vec<Omission> {
    let parts = every_variant![Part::State, Part::SessionShard(1), Part::ObjectShard(2)];
    let last_write = Some(Timestamp::new(3));
    every_variant![
        Omission::Missing(parts[0]),
        Omission::Minority {
            part: parts[1],
            last_write
        },
        Omission::Cut {
            part: parts[2],
            last_write
        },
        Omission::OlderMessages(parts[1]),
        Omission::SourceAhead {
            name: "orders".into()
        },
    ]
}

#[test]
fn backup_file_v4() {
    let header = BackupHeader {
        cluster: ClusterId::new(7),
        cluster_name: ClusterName::new("quorate").unwrap(),
        cluster_version: 4,
        release: "0.4.0".into(),
        started: Timestamp::new(1_790_000_000_000),
    };
    let mut encoder = Encoder::default();
    let mut backup = encoder.start(&header);
    for record in records() {
        backup.extend(encoder.record(record));
    }
    backup.extend(encoder.omissions(omissions()));
    backup.extend(encoder.finish(Ok(())));

    let (decoded_header, mut decoder) = Decoder::open(backup.as_slice()).unwrap();
    assert_eq!(decoded_header, header);
    for record in records() {
        assert_eq!(decoder.next_record().unwrap(), Some(record));
    }
    assert_eq!(decoder.next_record().unwrap(), None);
    assert_eq!(decoder.omissions, Some(omissions()));

    let mut file = GoldenFile::default();
    file.push("a whole backup", &backup);
    let items = every_variant![
        Item::Record(Record::State(vec![1, 2, 3])),
        Item::End {
            digest: u128::MAX / 3
        },
        Item::Aborted {
            reason: "why".into()
        },
        Item::Omissions(omissions()),
    ];
    file.push_all(
        items,
        |item: &Item| frame::encode(ITEM_FORMAT, item),
        |bytes: &[u8]| frame::decode::<Item>(ITEM_FORMAT, bytes),
    );
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "backup.v4.bin");
}
