//! Tests of who is refused when the quota on delayed messages runs out.

use std::net::Ipv4Addr;

use quorate_model::access::AccessStamp;
use quorate_model::ids::{
    Incarnation, NodeId, ObjectId, Origin, Revision, Sequence, TenantId, Timestamp,
};
use quorate_model::message_log::objects::ObjectTables;
use quorate_model::message_log::{
    Addressees, Author, Delay, LoggedForBuf, MessageWriter, Record, ShardCommand, ShardState,
    StoredMessage,
};
use quorate_model::object::{Fill, ObjectStatus};
use quorate_model::quota::Quotas;
use quorate_model::retained::QoS;
use quorate_model::state::command::{Batch, Request};

use super::limits::delayed_status;

const QUOTAS: Quotas = Quotas {
    delayed_bytes: 1_000_000,
    ..Quotas::DEFAULT
};
const LIMITED: TenantId = TenantId::new(2);
const FLOODER: Author<'static> = author("fleet", "flooder");
const SIBLING: Author<'static> = author("fleet", "sibling");
const STRANGER: Author<'static> = author("backend", "stranger");

const fn author(principal: &'static str, client_id: &'static str) -> Author<'static> {
    Author {
        client_id: Some(client_id),
        principal: Some(principal),
    }
}

/// The status once each author has delayed a message with a payload of that size. A replica that
/// has loaded a snapshot must find the same.
fn status_after(payloads: &[(Author<'_>, usize)]) -> ObjectStatus {
    let mut keys = LoggedForBuf::default();
    keys.push_object(ObjectId::DELAYED);
    let mut messages = MessageWriter::default();
    for &(author, bytes) in payloads {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: None,
            expires: None,
            author,
            delay: Some(Delay {
                due: Timestamp::new(1_000),
                address: Ipv4Addr::LOCALHOST.into(),
                is_stored_user: false,
                is_granted: false,
                stamp: Some(AccessStamp::default()),
            }),
            properties: &[],
            payload: &vec![0; bytes],
        };
        messages.add(&StoredMessage {
            id: None,
            topic: &TenantId::of(author.client_id.unwrap()).qualify_topic("t"),
            filters: keys.get(),
            addressees: Addressees::default(),
            body: &record.to_bytes(),
        });
    }
    let request = Request {
        origin: Origin {
            node: NodeId::new(1),
            incarnation: Incarnation::new(1),
        },
        sequence: Sequence::new(1),
        commands: vec![ShardCommand::Append {
            view_revision: Revision::default(),
            messages: messages.into_bytes(),
        }],
    };
    let batch = Batch {
        time: Timestamp::default(),
        requests: vec![request],
    };
    let mut state = ShardState::default();
    state.apply(state.last_applied().next(), &batch, b"entry");
    let mut loaded = ObjectTables::default();
    for rows in state.objects().row_batches() {
        loaded.apply_rows(rows);
    }
    let current = ObjectStatus::default();
    let quota = |tenant: TenantId| (tenant == LIMITED).then_some(400_000);
    let status = delayed_status(state.objects(), &QUOTAS, quota, &current);
    assert_eq!(delayed_status(&loaded, &QUOTAS, quota, &current), status);
    status
}

#[test]
fn delayed_flood_is_refused_by_client_then_by_principal_and_spares_the_others() {
    for (flood_bytes, expected) in [
        (500_000, [false, false, false]),
        (650_000, [true, false, false]),
        (2_000_000, [true, true, false]),
    ] {
        let status = status_after(&[
            (SIBLING, 50_000),
            (STRANGER, 50_000),
            (FLOODER, flood_bytes),
        ]);
        let is_refused =
            |author: Author<'_>| status.refuses_any([author.principal_key(), author.client_key()]);
        assert_eq!([FLOODER, SIBLING, STRANGER].map(is_refused), expected);
        assert_eq!(status.fill, Fill::HasRoom);
    }
}

#[test]
fn tenant_is_one_principal_and_stops_at_a_quarter_of_its_quota() {
    for (tenant, clients, expected) in [
        (TenantId::new(1), 20, false),
        (TenantId::new(1), 100, true),
        (LIMITED, 5, false),
        (LIMITED, 20, true),
    ] {
        let names = (0..clients).map(|number| tenant.qualify(&number.to_string()).into_owned());
        let names: Vec<String> = names.collect();
        let mut payloads = vec![(STRANGER, 50_000)];
        for name in &names {
            let author = Author {
                client_id: Some(name),
                principal: Some(name),
            };
            payloads.push((author, 10_000));
        }
        let status = status_after(&payloads);
        let newcomer = Author::default().delayed_key(&tenant.qualify_topic("t"));
        assert_eq!(status.refuses_any([newcomer; 2]), expected);
        assert!(!status.refuses_any([STRANGER.delayed_key("t"), STRANGER.client_key()]));
    }
}
