//! The control and lease requests between nodes, and their responses.

use std::time::Duration;

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::cluster::lease::Lease;
use quorate_model::ids::Incarnation;
use quorate_model::protocol::control::{
    ClockReport, ControlRefusal, ControlRequest, ControlResponse, DiskState, HeldCredentials,
    IssuedCredentials, NodeReport, Role, SessionOrder, SessionQuery, SessionReports,
    ShardLeaderReport,
};
use quorate_model::protocol::lease::{LeaseRequest, LeaseResponse, RenewalOutcome};
use quorate_model::session::report::{
    ClientReports, ClientSelector, SessionBacklog, SessionReport,
};

use super::values::*;
use super::{CRATE_DIR, push_nested};

fn control_requests() -> Vec<ControlRequest> {
    every_variant![
        ControlRequest::Report,
        ControlRequest::Leave { node: node(1) },
        ControlRequest::ForceLeave { name: node_name() },
        ControlRequest::CheckReplacement { node: node(1) },
        ControlRequest::Progress {
            applied: vec![(node(1), revision(2))]
        },
        ControlRequest::Watermark { known: revision(1) },
        ControlRequest::RenewCertificate {
            held: Box::new(HeldCredentials {
                signer: 1,
                trusted: vec![2, 3],
                issued: time(4)
            })
        },
        ControlRequest::Clients {
            selector: Box::new(ClientSelector {
                search: "meter".into(),
                node: Some(node(1)),
                is_connected: Some(true)
            }),
            from: "meter-1".into(),
            limit: 2
        },
        ControlRequest::LedShards,
        ControlRequest::Time,
        ControlRequest::Sessions {
            search: "meter".into(),
            from: "meter-1".into(),
            limit: 2
        },
        ControlRequest::SessionsByBacklog { limit: 2 },
        ControlRequest::TenantSessions(Box::new(SessionQuery {
            tenant: tenant_id(),
            order: SessionOrder::ByBacklog,
            limit: 2
        })),
    ]
}

fn control_responses() -> Vec<ControlResponse> {
    let report = NodeReport {
        node: node(1),
        name: node_name(),
        role: Role::Leader,
        term: 2,
        leader: Some(node(3)),
        applied: 4,
        last_log: 5,
        version: "0.4.0".into(),
        authority: 6,
        trusted: 7,
        clients: Some(8),
        lease_left_ms: 9,
        may_be_cut_off: true,
        disk: Some(DiskState::Slow),
        broker_problems: vec!["stuck".into()],
    };
    let session = SessionReport {
        reader: reader(),
        node: Some(node(1)),
        expires: Some(time(2)),
        lag: 3,
        backlog: Some(SessionBacklog {
            messages: 4,
            bytes: 5,
            complete: true,
        }),
        subscriptions: 6,
        filters: vec![subscription("plant/#")],
        user: Some(user("alice")),
        node_down_at: Some(time(7)),
    };
    every_variant![
        ControlResponse::Report(report),
        ControlResponse::Leaving,
        ControlResponse::Removed,
        ControlResponse::MustTransferLeader,
        ControlResponse::Replaceable,
        ControlResponse::Refused(ControlRefusal::NotLeader { leader: None }),
        ControlResponse::Watermark(revision(1)),
        ControlResponse::Credentials(Some(IssuedCredentials {
            certificate: vec![1],
            authorities: vec![(2, vec![3])],
            issued: time(4)
        })),
        ControlResponse::Clients(ClientReports {
            clients: vec![(client(), node(1))],
            total: 2
        }),
        ControlResponse::LedShards(vec![ShardLeaderReport {
            shard: 1,
            nodes: vec![node(2)],
            voters: Some(3)
        }]),
        ControlResponse::Time(ClockReport {
            wall_time: time(1),
            cluster_time: Some(time(2))
        }),
        ControlResponse::Sessions(SessionReports {
            sessions: vec![session],
            total: 8
        }),
    ]
}

#[test]
fn control_v4() {
    let mut file = GoldenFile::default();
    file.push_all(
        control_requests(),
        ControlRequest::encode,
        ControlRequest::decode,
    );
    file.push_all(
        control_responses(),
        ControlResponse::encode,
        ControlResponse::decode,
    );
    push_nested(
        &mut file,
        every_variant![
            SessionOrder::ByName {
                search: "meter".into(),
                from: "meter-1".into()
            },
            SessionOrder::ByBacklog
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            Role::Learner,
            Role::Follower,
            Role::Candidate,
            Role::Leader,
            Role::Stopped,
            Role::Ready,
            Role::CatchingUp,
            Role::Fenced
        ],
    );
    push_nested(
        &mut file,
        every_variant![DiskState::Ok, DiskState::Low, DiskState::Slow],
    );
    let refusals = every_variant![
        ControlRefusal::NotLeader {
            leader: Some(node(1))
        },
        ControlRefusal::UnknownNode { name: node_name() },
        ControlRefusal::NotAllowed {
            detail: "why".into()
        },
        ControlRefusal::Unavailable {
            detail: "why".into()
        },
        ControlRefusal::Malformed {
            detail: "why".into()
        },
    ];
    push_nested(&mut file, refusals);
    file.assert_matches(CRATE_DIR, "control.v4.bin");
}

#[test]
fn lease_v4() {
    let mut file = GoldenFile::default();
    let requests = every_variant![
        LeaseRequest::Renew {
            lease: Some(Lease {
                id: revision(2),
                duration_ms: 3,
                is_suspended: true
            }),
            max_uptime: Some(Duration::new(4, 5))
        },
        LeaseRequest::Withdraw(vec![(node(1), revision(2))]),
    ];
    file.push_all(requests, LeaseRequest::encode, LeaseRequest::decode);
    let responses = every_variant![
        LeaseResponse::Renewal {
            outcome: RenewalOutcome::Withdrawn,
            voters: vec![node(2)],
            uptime: Duration::new(3, 4)
        },
        LeaseResponse::Withdrawn {
            nodes: vec![node(1)],
            incarnation: Incarnation::new(2)
        },
        LeaseResponse::Refused,
    ];
    file.push_all(responses, LeaseResponse::encode, LeaseResponse::decode);
    push_nested(
        &mut file,
        every_variant![
            RenewalOutcome::Promised,
            RenewalOutcome::Withdrawn,
            RenewalOutcome::Unavailable
        ],
    );
    file.assert_matches(CRATE_DIR, "lease.v4.bin");
}
