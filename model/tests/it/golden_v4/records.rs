//! The encodings that are written by hand: records, stored messages, keys and compression.

use quorate_faults::golden::{GoldenFile, read_or_create};
use quorate_model::ids::{RuleId, TenantId};
use quorate_model::message_log::{
    AddresseesBuf, Author, Delay, LoggedForBuf, MessageWriter, Record, StoredMessage,
};
use quorate_model::object::{ObjectStatus, PartitionOffset};
use quorate_model::protocol::compression;
use quorate_model::retained::QoS;
use quorate_model::stable_hash::{AddressHash, ClientHash};

use super::CRATE_DIR;
use super::values::*;

#[test]
fn records_v4() {
    let mut file = GoldenFile::default();
    let full = record();
    let unstamped = Record {
        qos: QoS::AtLeastOnce,
        retain: false,
        expires: None,
        author: Author {
            client_id: Some("meter-1"),
            principal: None,
        },
        delay: Some(Delay {
            due: time(8),
            address: "2001:db8::7".parse().unwrap(),
            is_stored_user: false,
            is_granted: true,
            stamp: None,
        }),
        ..full
    };
    let bare = Record {
        qos: QoS::AtMostOnce,
        publisher: None,
        author: Author::default(),
        delay: None,
        ..full
    };
    for sample in [full, unstamped, bare] {
        for address in [None, Some(AddressHash(0x0102_0304))] {
            let bytes = sample.to_bytes_with(address);
            assert_eq!(Record::decode(&bytes), Some(sample));
            assert_eq!(Record::address_of(&bytes), address.unwrap_or_default());
            file.push(&format!("{sample:?} from {address:?}"), &bytes);
        }
    }
    file.assert_matches(CRATE_DIR, "records.v4.bin");
}

#[test]
fn stored_messages_v4() {
    let mut file = GoldenFile::default();
    let mut filters = LoggedForBuf::default();
    filters.push_object(object_id(2).partition(1));
    let mut addressees = AddresseesBuf::default();
    addressees.push(node(1), None);
    addressees.push(node(2), Some(&filter("$share/workers/jobs/#")));
    let stored = StoredMessage {
        id: Some(publish_id()),
        topic: "plant/7/temperature",
        filters: filters.get(),
        addressees: addressees.get(),
        body: b"body",
    };
    let mut writer = MessageWriter::default();
    writer.add(&stored);
    file.push("a message with every field", &writer.into_bytes());

    let long_topic = "t".repeat(65_536);
    let mut writer = MessageWriter::default();
    writer.add(&StoredMessage {
        topic: &long_topic,
        ..stored
    });
    file.push("the header of a long topic", &writer.into_bytes()[..11]);
    file.assert_matches(CRATE_DIR, "stored-messages.v4.bin");
}

/// Nodes store these or compute them independently, so they must agree.
#[test]
fn keys_v4() {
    let mut file = GoldenFile::default();
    let tenant = TenantId::new(1_234);
    let tenant_topic = tenant.qualify_topic("plant/7");
    file.push("a name", tenant.qualify("alice").as_bytes());
    file.push("a topic", tenant_topic.as_bytes());
    file.push("a $ topic", tenant.qualify_topic("$SYS/a").as_bytes());
    let author = record().author;
    let anonymous = Author {
        principal: None,
        ..author
    };
    let ipv4 = AddressHash::of("192.0.2.7".parse().unwrap());
    let ipv6 = AddressHash::of("2001:db8::7".parse().unwrap());
    let position = PartitionOffset {
        number: 3,
        offset: offset(4),
    };
    let keys: [(&str, u64); 12] = [
        ("a principal", author.principal_key()),
        ("an anonymous principal", anonymous.principal_key()),
        ("the anonymous holder", anonymous.holder_key()),
        ("a client", author.client_key()),
        ("a tenant", author.delayed_key(&tenant_topic)),
        ("an IPv4 address", ipv4.key_in(5)),
        ("an IPv6 address", ipv6.key_in(5)),
        ("a reserve", ObjectStatus::reserve_key(5)),
        ("a client's events", ClientHash::of_events("meter-1").0),
        (
            "a tenant's rule",
            RuleId::in_tenant(tenant, 6).unwrap().get(),
        ),
        ("a partition", object_id(2).partition(1).get()),
        ("a partition's offset", position.pack().get()),
    ];
    for (label, key) in keys {
        file.push(label, &key.to_le_bytes());
    }
    file.assert_matches(CRATE_DIR, "keys.v4.bin");
}

/// Only decompression is frozen: a better compressor may produce other bytes.
#[test]
fn compression_v4() {
    let plain = b"plant/7/temperature".repeat(100);
    let compressed = compression::compress(plain.clone());
    assert!(compressed.starts_with(b"QLZ4\x01\0"));
    let golden = read_or_create(CRATE_DIR, "compressed.v4.bin", &compressed);
    let decompressed = compression::decompress(&golden, plain.len()).unwrap();
    assert_eq!(decompressed.into_owned(), plain);
}
