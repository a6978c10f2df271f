//! Validates a peer's messages before openraft sees them. openraft assumes these invariants; if one
//! were violated it would panic or, worse, store an entry that no node can apply.

use quorate_model::ids::NodeId;
use quorate_model::limits::MAX_ENTRY_BYTES;
use quorate_model::protocol::wire::{self, RaftCommand};

use super::message::{Append, PeerResponse, Refusal, SnapshotBegin};
use super::raft::{WireBody, WireEntry, WireLogId, WireMembership, WireVote};

/// Far more nodes than any real Raft group has.
const MAX_MEMBERSHIP_NODES: usize = 1_024;
/// A snapshot may have one chunk per `MIN_CHUNK_BYTES` of its size, plus `MAX_SHORT_CHUNKS`.
const MIN_CHUNK_BYTES: u64 = 1_024;
const MAX_SHORT_CHUNKS: u64 = 64;
/// Terms and indices count up from zero and never legitimately get this high. A value near
/// `u64::MAX` would overflow when openraft increments it.
const MAX_TERM_OR_INDEX: u64 = u64::MAX >> 1;

pub(crate) fn check_append<C: RaftCommand>(from: NodeId, append: &Append) -> Result<(), Refusal> {
    check_leader(from, append.vote)?;
    let mut previous = append.prev_log_id;
    if let Some(previous) = previous {
        check_term_and_index(previous.term, previous.index)?;
        if previous.term > append.vote.term {
            return malformed("the previous entry's term is higher than the leader's");
        }
    }
    for entry in &append.entries {
        check_consecutive(previous, entry.id)?;
        if entry.id.term > append.vote.term {
            return malformed("an entry's term is higher than the leader's");
        }
        check_body::<C>(entry)?;
        previous = Some(entry.id);
    }
    match append.leader_commit {
        Some(committed) => check_leader_commit(committed, previous, append.vote),
        None => Ok(()),
    }
}

/// openraft commits the lower of `committed` (the leader's commit ID) and `last_log_id` (the last
/// log ID in the append), comparing terms first. If the two terms differ, the ID with the higher
/// term must therefore also have the higher index.
fn check_leader_commit(
    committed: WireLogId,
    last_log_id: Option<WireLogId>,
    vote: WireVote,
) -> Result<(), Refusal> {
    check_term_and_index(committed.term, committed.index)?;
    if committed.term > vote.term {
        return malformed("the committed entry's term is higher than the leader's");
    }
    let is_consistent = last_log_id.is_none_or(|last| {
        let by_index = committed.index.cmp(&last.index);
        let by_term = committed.term.cmp(&last.term);
        by_term == by_index || (by_term.is_eq() && by_index.is_ne())
    });
    if is_consistent {
        Ok(())
    } else {
        malformed("the committed log ID is inconsistent with the last log ID")
    }
}

/// A vote request must carry the sender's vote for itself, not yet *committed* (granted by a
/// quorum).
pub(crate) fn check_candidate(from: NodeId, vote: WireVote) -> Result<(), Refusal> {
    check_term_and_index(vote.term, 0)?;
    if vote.committed || vote.voted_for != from.get() {
        return malformed("a vote request must carry the sender's own uncommitted vote");
    }
    Ok(())
}

pub(crate) fn check_snapshot(from: NodeId, begin: &SnapshotBegin) -> Result<(), Refusal> {
    check_leader(from, begin.vote)?;
    check_membership(&begin.meta.membership)?;
    if begin.meta.last_log_id.is_none() {
        return malformed("the snapshot has no last log ID");
    }
    // Each chunk costs space beyond its payload. Only the last chunk of each state table may be
    // short; all others are far larger than `MIN_CHUNK_BYTES`.
    if begin.chunk_count > MAX_SHORT_CHUNKS + begin.total_bytes / MIN_CHUNK_BYTES {
        return malformed("too many chunks for the snapshot's size");
    }
    let last_log_id = begin.meta.last_log_id;
    let membership = begin.meta.membership_log_id;
    for id in last_log_id.into_iter().chain(membership) {
        check_term_and_index(id.term, id.index)?;
        if id.term > begin.vote.term {
            return malformed("the snapshot's term is higher than the leader's");
        }
    }
    if membership.map(|id| id.index) > last_log_id.map(|id| id.index) {
        return malformed("the snapshot's membership is newer than its last entry");
    }
    Ok(())
}

/// Votes and log IDs in responses reach openraft too, so they get the same range check.
pub(crate) fn check_response(response: &PeerResponse) -> Result<(), Refusal> {
    match response {
        PeerResponse::HigherVote(vote) | PeerResponse::SnapshotFinished { vote } => {
            check_term_and_index(vote.term, 0)
        }
        PeerResponse::Voted {
            vote,
            last_log_id: last,
            ..
        } => {
            check_term_and_index(vote.term, 0)?;
            last.map_or(Ok(()), |last| check_term_and_index(last.term, last.index))
        }
        PeerResponse::ReadIndex { read_index } => check_term_and_index(0, *read_index),
        PeerResponse::Appended
        | PeerResponse::Conflict
        | PeerResponse::SnapshotNext { .. }
        | PeerResponse::Proposed { .. }
        | PeerResponse::TransferNoted
        | PeerResponse::Pong
        | PeerResponse::SnapshotInstalling
        | PeerResponse::Refused(_) => Ok(()),
    }
}

/// Appends, snapshots and leader transfers must carry the sender's own committed vote.
pub(crate) fn check_leader(from: NodeId, vote: WireVote) -> Result<(), Refusal> {
    check_term_and_index(vote.term, 0)?;
    if !vote.committed || vote.voted_for != from.get() {
        return malformed("the vote does not name the sender as leader");
    }
    Ok(())
}

/// Checks that `id` directly follows `previous`, or starts the log, and that the term does not
/// decrease.
fn check_consecutive(previous: Option<WireLogId>, id: WireLogId) -> Result<(), Refusal> {
    check_term_and_index(id.term, id.index)?;
    let expected = match previous {
        None => Some(0),
        Some(previous) => previous.index.checked_add(1),
    };
    if expected != Some(id.index) || previous.is_some_and(|previous| previous.term > id.term) {
        return malformed("the entries are not consecutive");
    }
    Ok(())
}

fn check_body<C: RaftCommand>(entry: &WireEntry) -> Result<(), Refusal> {
    match &entry.body {
        WireBody::Blank => Ok(()),
        WireBody::Membership(membership) => check_membership(membership),
        WireBody::Batch(bytes) => {
            Refusal::check_size(bytes.len(), MAX_ENTRY_BYTES)?;
            Ok(wire::check_batch::<C>(bytes)?)
        }
    }
}

/// `configs` holds one voter set, or two during joint consensus. `nodes` lists voters and learners.
fn check_membership(membership: &WireMembership) -> Result<(), Refusal> {
    let sizes = || membership.configs.iter().map(Vec::len);
    if !(1..=2).contains(&membership.configs.len())
        || sizes().any(|size| size == 0)
        || sizes().sum::<usize>() + membership.nodes.len() > MAX_MEMBERSHIP_NODES
    {
        return malformed(
            "a membership needs one or two non-empty voter sets within the size limit",
        );
    }
    Ok(())
}

/// Checks that both values are in range. Callers that have only one of them pass 0 for the other.
fn check_term_and_index(term: u64, index: u64) -> Result<(), Refusal> {
    if term > MAX_TERM_OR_INDEX || index > MAX_TERM_OR_INDEX {
        return malformed("a term or index is out of range");
    }
    Ok(())
}

fn malformed<T>(detail: &str) -> Result<T, Refusal> {
    Err(Refusal::Malformed {
        detail: detail.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Timestamp;
    use quorate_model::state::command::{Batch, Command};

    use super::*;

    const LEADER: NodeId = NodeId::new(3);

    fn log_id(term: u64, index: u64) -> Option<WireLogId> {
        Some(WireLogId { term, index })
    }

    fn batch() -> WireBody {
        let time = Timestamp::new(1);
        let requests = Vec::new();
        WireBody::Batch(wire::encode_batch(&Batch::<Command> { time, requests }))
    }

    /// `previous` is a `(term, index)` pair, and each entry is `(term, index, body)`.
    fn append(previous: Option<(u64, u64)>, entries: &[(u64, u64, WireBody)]) -> Append {
        let id = |(term, index)| WireLogId { term, index };
        Append {
            vote: WireVote {
                term: 5,
                voted_for: LEADER.get(),
                committed: true,
            },
            prev_log_id: previous.map(id),
            entries: entries
                .iter()
                .map(|(term, index, body)| WireEntry {
                    id: id((*term, *index)),
                    body: body.clone(),
                })
                .collect(),
            leader_commit: None,
            is_quiescent: false,
        }
    }

    #[test]
    fn consecutive_entries_are_accepted() {
        let valid = append(None, &[(4, 0, WireBody::Blank), (5, 1, batch())]);
        check_append::<Command>(LEADER, &valid).unwrap();
        let valid = append(Some((5, 8)), &[(5, 9, batch())]);
        check_append::<Command>(LEADER, &valid).unwrap();
        check_append::<Command>(LEADER, &append(Some((5, 8)), &[])).unwrap();
    }

    #[test]
    fn invalid_appends_and_votes_are_rejected() {
        let membership = |configs: &[&[u64]]| {
            WireBody::Membership(WireMembership {
                configs: configs.iter().map(|voters| voters.to_vec()).collect(),
                nodes: vec![1],
            })
        };
        let blank = |term, index| (term, index, WireBody::Blank);
        for invalid in [
            append(None, &[blank(5, 1)]),
            append(Some((5, 8)), &[blank(5, 8)]),
            append(Some((5, 8)), &[blank(5, 9), blank(5, 11)]),
            append(Some((5, 8)), &[blank(4, 9)]),
            append(Some((5, 8)), &[blank(6, 9)]),
            append(Some((5, u64::MAX)), &[blank(5, 0)]),
        ] {
            assert!(
                check_append::<Command>(LEADER, &invalid).is_err(),
                "{invalid:?}"
            );
        }
        let invalid_bodies = [
            WireBody::Batch(b"not a batch".to_vec()),
            WireBody::Batch(vec![0; MAX_ENTRY_BYTES + 1]),
            membership(&[]),
            membership(&[&[1], &[]]),
            membership(&[&[1], &[1], &[1]]),
        ];
        for (case, body) in invalid_bodies.into_iter().enumerate() {
            let invalid = append(Some((5, 8)), &[(5, 9, body)]);
            assert!(
                check_append::<Command>(LEADER, &invalid).is_err(),
                "body {case}"
            );
        }
        let valid = append(Some((5, 8)), &[]);
        check_append::<Command>(NodeId::new(4), &valid).unwrap_err();
        let vote = WireVote {
            committed: false,
            ..valid.vote
        };
        check_candidate(LEADER, vote).unwrap();
        check_candidate(LEADER, valid.vote).unwrap_err();
        check_candidate(NodeId::new(4), vote).unwrap_err();
        check_append::<Command>(LEADER, &Append { vote, ..valid }).unwrap_err();
    }

    #[test]
    fn leader_commit_must_be_consistent_with_entries() {
        let entries = [(4, 9, WireBody::Blank)];
        for (term, index, is_accepted) in [
            (3, 8, true),
            (4, 9, true),
            (4, 3, true),
            (4, 12, true),
            (5, 12, true),
            (3, 9, false),
            (3, 10, false),
            (5, 8, false),
            (6, 12, false),
            (4, MAX_TERM_OR_INDEX + 1, false),
        ] {
            let mut message = append(Some((3, 8)), &entries);
            message.leader_commit = log_id(term, index);
            let result = check_append::<Command>(LEADER, &message);
            assert_eq!(result.is_ok(), is_accepted, "{term}-{index}: {result:?}");
        }
    }

    /// openraft increments the terms and indices that it receives, which must not overflow.
    #[test]
    fn requests_with_huge_term_or_index_are_rejected() {
        let too_large = MAX_TERM_OR_INDEX + 1;
        let mut message = append(Some((5, 8)), &[]);
        message.vote.term = MAX_TERM_OR_INDEX;
        check_append::<Command>(LEADER, &message).unwrap();
        message.vote.term = too_large;
        check_append::<Command>(LEADER, &message).unwrap_err();
        check_append::<Command>(LEADER, &append(Some((5, too_large)), &[])).unwrap_err();
        let overflowing = append(Some((5, MAX_TERM_OR_INDEX)), &[(5, too_large, batch())]);
        check_append::<Command>(LEADER, &overflowing).unwrap_err();
        let vote = WireVote {
            committed: false,
            ..message.vote
        };
        check_candidate(LEADER, vote).unwrap_err();
    }

    fn valid_snapshot_begin() -> SnapshotBegin {
        SnapshotBegin {
            transfer_id: 1,
            vote: append(None, &[]).vote,
            meta: super::super::raft::WireSnapshotMeta {
                last_log_id: log_id(5, 9),
                membership_log_id: log_id(1, 0),
                membership: WireMembership {
                    configs: vec![vec![1, 3]],
                    nodes: vec![1, 3],
                },
            },
            chunk_count: 64,
            total_bytes: 1,
            digest: 0,
        }
    }

    #[test]
    fn responses_with_huge_term_or_index_are_rejected() {
        let vote = |term| WireVote {
            term,
            ..append(None, &[]).vote
        };
        let responses = |number| {
            let last = log_id(1, number);
            [
                PeerResponse::HigherVote(vote(number)),
                PeerResponse::SnapshotFinished { vote: vote(number) },
                PeerResponse::ReadIndex { read_index: number },
                PeerResponse::Voted {
                    vote: vote(number),
                    granted: false,
                    last_log_id: None,
                },
                PeerResponse::Voted {
                    vote: vote(1),
                    granted: false,
                    last_log_id: last,
                },
            ]
        };
        for response in responses(MAX_TERM_OR_INDEX) {
            check_response(&response).unwrap();
        }
        for response in responses(MAX_TERM_OR_INDEX + 1) {
            check_response(&response).unwrap_err();
        }
    }

    #[test]
    fn invalid_snapshot_begin_is_rejected() {
        check_snapshot(LEADER, &valid_snapshot_begin()).unwrap();
        let corruptions: [fn(&mut SnapshotBegin); 10] = [
            |begin| begin.vote.term = MAX_TERM_OR_INDEX + 1,
            |begin| begin.meta.last_log_id = log_id(5, MAX_TERM_OR_INDEX + 1),
            |begin| begin.meta.membership_log_id = log_id(MAX_TERM_OR_INDEX + 1, 1),
            |begin| begin.chunk_count = 65,
            |begin| begin.chunk_count = u64::MAX,
            |begin| begin.meta.last_log_id = None,
            |begin| begin.meta.last_log_id = log_id(6, 9),
            |begin| begin.meta.membership_log_id = log_id(5, 10),
            |begin| begin.meta.membership.configs = vec![],
            |begin| begin.meta.membership.nodes = (0..2_000).collect(),
        ];
        for (case, corrupt) in corruptions.into_iter().enumerate() {
            let mut begin = valid_snapshot_begin();
            corrupt(&mut begin);
            assert!(check_snapshot(LEADER, &begin).is_err(), "{case}");
        }
        check_snapshot(NodeId::new(4), &valid_snapshot_begin()).unwrap_err();
    }
}
