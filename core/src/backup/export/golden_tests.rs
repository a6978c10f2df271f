//! Freezes the requests with which a core exports the replicas of another.

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::protocol::frame;

use super::{
    Purpose, REQUEST_FORMAT, RESPONSE_FORMAT, RaftGroup, ReplicaPosition, Request, Response,
};
use crate::backup::file::Record;

#[test]
fn export_v4() {
    let groups = every_variant![RaftGroup::Metadata, RaftGroup::Shard(2)];
    let purposes = every_variant![Purpose::Backup, Purpose::Recovery];
    let job = 7;
    let requests = every_variant![
        Request::ListReplicas,
        Request::Start {
            job,
            purpose: purposes[0]
        },
        Request::Start {
            job,
            purpose: purposes[1]
        },
        Request::Renew { job },
        Request::Open {
            job,
            group: groups[0]
        },
        Request::Open {
            job,
            group: groups[1]
        },
        Request::Next {
            job,
            group: groups[1]
        },
        Request::Close { job },
    ];
    let position = ReplicaPosition {
        group: groups[1],
        last_entry: (3, 4),
        time: Timestamp::new(5),
        voters: vec![NodeId::new(6)],
    };
    let responses = every_variant![
        Response::Done,
        Response::Replicas(vec![position]),
        Response::Record(Record::State(vec![1, 2, 3])),
        Response::End,
    ];
    let mut file = GoldenFile::default();
    file.push_all(
        requests,
        |request: &Request| frame::encode(REQUEST_FORMAT, request),
        |bytes: &[u8]| frame::decode::<Request>(REQUEST_FORMAT, bytes),
    );
    file.push_all(
        responses,
        |response: &Response| frame::encode(RESPONSE_FORMAT, response),
        |bytes: &[u8]| frame::decode::<Response>(RESPONSE_FORMAT, bytes),
    );
    file.assert_matches(env!("CARGO_MANIFEST_DIR"), "export.v4.bin");
}
