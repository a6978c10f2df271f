//! Commits new cursors for offline sessions, so that old messages can be deleted.

use std::time::Duration;

use quorate_model::ids::Offset;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;

use crate::raft::propose::proposer::ProposeError;
use crate::state::core::Core;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Commands are limited by size rather than count, because client IDs can be long.
const MAX_COMMAND_BYTES: usize = 1 << 20;

/// Moves the cursor of each of `sessions` in `shard` to the given offset, in as many commands as
/// needed. Set `drops_messages` if the sessions subscribe to some of the skipped messages, and so
/// lose them. On error, some cursors may already have advanced.
pub(crate) async fn advance_cursors(
    core: &Core,
    shard: u8,
    mut sessions: Vec<(ClientId, Offset)>,
    drops_messages: bool,
) -> Result<(), ProposeError> {
    while !sessions.is_empty() {
        let rest = sessions.split_off(batch_len(&sessions));
        let command = Command::AdvanceCursors {
            shard,
            sessions: std::mem::replace(&mut sessions, rest),
            drops_messages,
        };
        core.propose_with_timeout(command, COMMIT_TIMEOUT).await?;
    }
    Ok(())
}

/// The number of leading sessions that fit into one command; at least one.
fn batch_len(sessions: &[(ClientId, Offset)]) -> usize {
    let mut bytes = 0;
    let fitting = sessions.iter().take_while(|session| {
        bytes += session.0.as_str().len() + size_of_val(*session);
        bytes <= MAX_COMMAND_BYTES
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_client_ids_are_split_across_commands() {
        let session_with_id_len = |bytes| {
            let client = ClientId::new("x".repeat(bytes)).unwrap();
            (client, Offset::new(1))
        };
        assert_eq!(batch_len(&vec![session_with_id_len(9); 100]), 100);
        assert_eq!(batch_len(&vec![session_with_id_len(60_000); 100]), 17);
    }
}
