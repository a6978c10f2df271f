//! The commands of a shard, the requests to it, and their replies.

use std::num::NonZeroU16;

use quorate_faults::every_variant;
use quorate_faults::golden::GoldenFile;
use quorate_model::ids::{SessionId, StreamOffset};
use quorate_model::message_log::objects::{
    Amount, Attachment, BulkAction, DeadLetter, Eviction, Failure, Gap, ListRequest, Listing,
    MessageFilter, NumberedBatch, ObjectCheckpoint, ObjectCommand, ObjectCursor, ObjectOutcomes,
    ObjectRequest, ObjectResponse, ObjectSizes, ObjectStats, PendingAction, Place, Resolution,
    Rewind, Search, SeekError, Selection, SinkBatch, StreamBatch, StreamPart, StreamPosition,
    StreamRead,
};
use quorate_model::message_log::{
    Assignment, BacklogQuery, BacklogSize, BacklogSpan, CatchUpBatch, CatchUpRead, Compaction,
    ConsumerReport, FailedAttempt, GroupDelivery, GroupFetch, GroupFetchRequest, GroupReport,
    Holder, HolderUsage, LogRead, LogReply, LogRequest, LogResponse, Placement, ReadDepth,
    SessionProgress, ShardBacklogs, ShardCommand, ShardReply, ShardSize, ShardSurvey, SurveyQuery,
    TailMessages, Urgency, Usage,
};
use quorate_model::object::StreamStart;
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::routing::affinity::Affinity;

use super::values::*;
use super::{CRATE_DIR, push_nested};

fn amount(messages: u64) -> Amount {
    Amount {
        messages,
        bytes: 100 * messages,
    }
}

fn object_cursor() -> ObjectCursor {
    ObjectCursor {
        offset: offset(3),
        passed: amount(2),
        time: time(1),
    }
}

fn object_checkpoint() -> ObjectCheckpoint {
    ObjectCheckpoint {
        cursor: object_cursor(),
        unacked: vec![(offset(4), pending())],
        acked: vec![offset(5)],
    }
}

fn object_commands() -> Vec<ObjectCommand> {
    let gap = Gap {
        start: Place {
            offset: offset(6),
            passed: amount(4),
        },
        end: Place {
            offset: offset(7),
            passed: amount(5),
        },
    };
    every_variant![
        ObjectCommand::Checkpoint(object_checkpoint()),
        ObjectCommand::Remove {
            pending: vec![offset(1)],
            cursor: object_cursor(),
            is_expiry: true
        },
        ObjectCommand::Resolve(PendingAction::CancelDelayed, offset(3)..offset(4)),
        ObjectCommand::Forget,
        ObjectCommand::Evict(Box::new(Eviction {
            pending: vec![offset(1)],
            cursor: object_cursor(),
            gaps: vec![gap],
            dead_letters: vec![(offset(8), pending())],
            is_drop: true,
            rewinds: 9
        })),
        ObjectCommand::Retry(vec![offset(1)]),
        ObjectCommand::MarkAppended(vec![pending()]),
        ObjectCommand::Rewind(Box::new(Rewind {
            attachment: Attachment {
                stream: object_id(4),
                rewinds: 5
            },
            cursor: object_cursor()
        })),
        ObjectCommand::RewoundCheckpoint(6, Box::new(object_checkpoint())),
        ObjectCommand::Seal,
    ]
}

#[test]
fn shard_commands_v4() {
    let mut file = GoldenFile::default();
    let commands = every_variant![
        ShardCommand::Append {
            view_revision: revision(1),
            messages: vec![2, 3]
        },
        ShardCommand::ReleaseIds {
            ids: vec![publish_id()]
        },
        ShardCommand::Trim {
            before: offset(1),
            removed_nodes: vec![node(2)],
            ended_sessions: vec![SessionId::new(3)]
        },
        ShardCommand::Compact(Box::new(Compaction {
            from: offset(1),
            kept: message_batch(3)
        })),
        ShardCommand::MarkCounted {
            through: revision(1)
        },
        ShardCommand::Object(object_id(1), Box::new(ObjectCommand::Forget)),
        ShardCommand::LookUpId { id: publish_id() },
        ShardCommand::ReceivedAt { time: time(1) },
        ShardCommand::Seal,
    ];
    push_nested(&mut file, commands);
    push_nested(&mut file, object_commands());
    push_nested(
        &mut file,
        every_variant![
            PendingAction::RetryDeadLetters,
            PendingAction::PurgeDeadLetters,
            PendingAction::CancelDelayed
        ],
    );
    push_nested(
        &mut file,
        every_variant![
            Failure::TimedOut,
            Failure::Rejected(0x87),
            Failure::Disconnected,
            Failure::TooLarge,
            Failure::NotAuthorized,
            Failure::Expired,
            Failure::Sink("HTTP 500".into())
        ],
    );
    let replies = every_variant![
        ShardReply::Done,
        ShardReply::Appended { end: offset(1) },
        ShardReply::MalformedMessage { position: 1 },
        ShardReply::Resolved {
            count: 1,
            next: offset(2)
        },
        ShardReply::LookedUp { is_stored: true },
        ShardReply::Sealed { end: offset(1) },
        ShardReply::RoutedAt {
            revision: revision(1)
        },
        ShardReply::NoIdsLeft,
    ];
    push_nested(&mut file, replies);
    file.assert_matches(CRATE_DIR, "shard-commands.v4.bin");
}

fn backlog_size() -> BacklogSize {
    BacklogSize {
        messages: 11,
        bytes: 12,
        stored_bytes: 13,
    }
}

fn group_fetch() -> GroupFetch {
    let group = GroupReport {
        group: filter("$share/workers/jobs/#"),
        limit: 8,
        max_messages: 9,
        members: 10,
        acked: vec![offset(11)],
        returned: vec![offset(12)],
        failed: vec![FailedAttempt {
            offset: offset(13),
            number: 14,
            failure: Failure::Disconnected,
        }],
        held: Some(vec![(offset(15), 16)]),
        is_busy: true,
    };
    let report = ConsumerReport {
        number: 6,
        opens_session: true,
        min_revision: revision(7),
        placement: Placement::Keyed(Affinity::Group),
        groups: vec![group],
    };
    GroupFetch {
        shard: 3,
        reactor: 4,
        session: 5,
        report: Some(report),
    }
}

fn log_requests() -> Vec<LogRequest> {
    every_variant![
        LogRequest::Propose {
            shard: 2,
            request: vec![3, 4],
            urgency: Urgency::Lingering
        },
        LogRequest::Read(LogRead {
            shard: 1,
            from: offset(2),
            min_revision: revision(3)
        }),
        LogRequest::FetchGroup(GroupFetchRequest {
            origin: origin(1, 2),
            fetch: group_fetch()
        }),
        LogRequest::CatchUp(CatchUpRead {
            shard: 2,
            min_revision: revision(3),
            min_end: offset(4),
            depth: ReadDepth::All,
            max_session_kib: NonZeroU16::new(5),
            sessions: vec![(client(), offset(6))]
        }),
        LogRequest::Objects {
            shard: 1,
            request: ObjectRequest::Sizes(object_id(2))
        },
        LogRequest::Size { shard: 1 },
        LogRequest::Survey(SurveyQuery {
            shard: 1,
            min_revision: revision(2),
            until: time(3),
            offline_above: Some(backlog_size())
        }),
        LogRequest::Backlogs(BacklogQuery {
            shard: 1,
            min_revision: revision(2),
            until: time(3),
            readers: vec![reader()],
            max_spans: 4
        }),
    ]
}

fn log_responses() -> Vec<LogResponse> {
    let assignment = Assignment {
        batch: message_batch(3),
        deliveries: vec![GroupDelivery {
            offset: offset(2),
            group: 4,
            is_redelivery: true,
            failed_attempts: 5,
        }],
        groups: vec![filter("$share/workers/jobs/#")],
        cursors: vec![(filter("$share/others/jobs/#"), Some(offset(6)))],
        committed_report: Some(7),
        applied_report: 8,
    };
    let progress = SessionProgress {
        offsets: vec![offset(2)],
        next: offset(4),
        oldest_unread: Some(time(5)),
    };
    let usage = |share: u64| Usage {
        size: backlog_size(),
        share,
    };
    let holder = HolderUsage {
        holder: Holder::Tenant(tenant_id()),
        usage: usage(3),
        consumers: vec![(reader(), usage(4))],
    };
    let span = BacklogSpan {
        time: time(1),
        end: offset(2),
        size: backlog_size(),
    };
    every_variant![
        LogResponse::Proposed {
            outcome: vec![1, 2]
        },
        LogResponse::Messages(TailMessages {
            batch: message_batch(3),
            may_lack_addressed: true
        }),
        LogResponse::Refused(FeedRefusal::LeaderBusy),
        LogResponse::Assigned(assignment),
        LogResponse::CaughtUp(CatchUpBatch {
            messages: message_batch(3),
            sessions: vec![progress]
        }),
        LogResponse::Size(ShardSize {
            start: offset(1),
            end: offset(2),
            stored_bytes: 3
        }),
        LogResponse::Survey(ShardSurvey {
            live_bytes: 2,
            has_newer_messages: true,
            holders: vec![holder]
        }),
        LogResponse::Backlogs(ShardBacklogs {
            readers: vec![vec![span]]
        }),
        LogResponse::Objects(ObjectResponse::CommitSinks),
    ]
}

#[test]
fn log_requests_v4() {
    let mut file = GoldenFile::default();
    file.push_all(log_requests(), LogRequest::encode, LogRequest::decode);
    let replies: Vec<LogReply> = log_responses()
        .into_iter()
        .map(|response| LogReply {
            leader: Some(node(9)),
            response,
        })
        .collect();
    file.push_all(replies, LogReply::encode, LogReply::decode);
    push_nested(
        &mut file,
        every_variant![Urgency::Immediate, Urgency::Lingering],
    );
    push_nested(&mut file, every_variant![ReadDepth::Recent, ReadDepth::All]);
    push_nested(
        &mut file,
        every_variant![
            Placement::RoundRobin,
            Placement::Local,
            Placement::Keyed(Affinity::Topic)
        ],
    );
    push_nested(
        &mut file,
        every_variant![Affinity::Publisher, Affinity::Topic, Affinity::Group],
    );
    push_nested(
        &mut file,
        every_variant![
            Holder::Principal(user("alice")),
            Holder::Anonymous(reader()),
            Holder::Tenant(tenant_id())
        ],
    );
    file.assert_matches(CRATE_DIR, "log-requests.v4.bin");
}

fn stream_position() -> StreamPosition {
    StreamPosition {
        offset: StreamOffset::new(21),
        shard_offset: offset(22),
    }
}

fn object_requests() -> Vec<ObjectRequest> {
    let id = object_id(1);
    let page = ListRequest {
        object: id,
        selection: Selection::Retries,
        from: offset(3),
        limit: 4,
    };
    let search = || Search {
        page,
        end: offset(5),
        filter: MessageFilter {
            principal: Some("alice".into()),
            client_id: Some("meter-1".into()),
            reason: Some("HTTP 500".into()),
            omits_events: true,
            tenant: Some(tenant_id()),
        },
    };
    let outcomes = || ObjectOutcomes {
        id,
        cursor: offset(2),
        unacked: vec![(offset(3), pending())],
        acked: vec![offset(4)],
    };
    every_variant![
        ObjectRequest::Seek(id, StreamStart::Latest),
        ObjectRequest::Read(StreamRead {
            streams: vec![(id, stream_position())],
            topics: Some(filter("plant/#")),
            max_messages: 2,
            max_bytes: 3,
            waits: true
        }),
        ObjectRequest::Stats(vec![id]),
        ObjectRequest::List(page),
        ObjectRequest::ReadSink(id, Some(offset(2))),
        ObjectRequest::AwaitSinks(vec![(id, StreamOffset::new(2))]),
        ObjectRequest::CommitSinks(vec![outcomes()]),
        ObjectRequest::Find(Box::new(search())),
        ObjectRequest::Resolve(BulkAction::Purge, Box::new(search())),
        ObjectRequest::Removed(id, vec![offset(2)]),
        ObjectRequest::StoreDeadLetters(
            id,
            vec![DeadLetter {
                topic: "plant/7".into(),
                record: vec![2, 3],
                reason: "too large".into()
            }]
        ),
        ObjectRequest::ReadRewoundSink(5, id, Some(offset(2))),
        ObjectRequest::CommitRewoundSinks(vec![(5, outcomes())]),
        ObjectRequest::ReadNumberedSink(5, id, Some(offset(2))),
        ObjectRequest::Sizes(id),
    ]
}

fn object_responses() -> Vec<ObjectResponse> {
    let part = StreamPart {
        stream: object_id(1),
        from: StreamOffset::new(2),
        missed: 3,
        messages: vec![(StreamOffset::new(4), 5)],
        next: stream_position(),
        is_at_end: true,
    };
    let stats = ObjectStats {
        held: amount(1),
        dead_letters: 2,
        oldest: Some(time(3)),
        first_offset: StreamOffset::new(4),
        next_offset: StreamOffset::new(5),
        appended: 6,
        dropped: 7,
        expired: 8,
    };
    let listing = || Listing {
        batch: message_batch(3),
        pending: vec![Some(pending())],
        next: Some(offset(4)),
    };
    let sink_batch = |has_more: bool| SinkBatch {
        batch: message_batch(3),
        has_more,
        has_retries: !has_more,
        is_blocked: false,
        end: StreamOffset::new(4),
    };
    every_variant![
        ObjectResponse::Seek(Ok(stream_position())),
        ObjectResponse::Read(StreamBatch {
            batch: message_batch(3),
            parts: vec![part]
        }),
        ObjectResponse::Stats(vec![stats]),
        ObjectResponse::List(listing()),
        ObjectResponse::ReadSink(sink_batch(true)),
        ObjectResponse::AwaitSinks(vec![object_id(1)]),
        ObjectResponse::CommitSinks,
        ObjectResponse::Find(listing()),
        ObjectResponse::Resolve(Resolution {
            count: 1,
            bytes: 2,
            next: Some(offset(3))
        }),
        ObjectResponse::Removed(vec![offset(1)]),
        ObjectResponse::StoreDeadLetters { is_stored: true },
        ObjectResponse::ReadNumberedSink(Box::new(NumberedBatch {
            read: sink_batch(false),
            numbers: vec![StreamOffset::new(5)]
        })),
        ObjectResponse::Sizes(Box::new(ObjectSizes {
            waiting: amount(1),
            dead_letters: amount(2)
        })),
    ]
}

#[test]
fn object_requests_v4() {
    let mut file = GoldenFile::default();
    push_nested(&mut file, object_requests());
    push_nested(&mut file, object_responses());
    push_nested(
        &mut file,
        every_variant![
            Selection::Waiting,
            Selection::DeadLetters,
            Selection::Retries
        ],
    );
    push_nested(
        &mut file,
        every_variant![BulkAction::Count, BulkAction::Retry, BulkAction::Purge],
    );
    let requested = StreamOffset::new(2);
    let errors = every_variant![
        SeekError::Removed {
            requested,
            first: StreamOffset::new(3)
        },
        SeekError::BeyondEnd {
            requested,
            next: StreamOffset::new(1)
        }
    ];
    push_nested(&mut file, errors);
    file.assert_matches(CRATE_DIR, "object-requests.v4.bin");
}
