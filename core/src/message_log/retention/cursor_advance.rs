//! Has sessions go past messages that are not kept for them any longer.

use std::time::Duration;

use quorate_model::ids::Offset;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;

use crate::api::control::ControlService;
use crate::raft::propose::proposer::ProposeError;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Of one command. Client ids may be long.
const MOST_BYTES: usize = 1 << 20;

/// `is_loss` is whether they want some of those. After an error, a part of them may have gone on.
pub(crate) async fn pass_over(
    control: &ControlService,
    shard: u8,
    mut sessions: Vec<(ClientId, Offset)>,
    is_loss: bool,
) -> Result<(), ProposeError> {
    while !sessions.is_empty() {
        let rest = sessions.split_off(count_together(&sessions));
        let command = Command::PassOver {
            shard,
            sessions: std::mem::replace(&mut sessions, rest),
            is_loss,
        };
        control.core.propose_within(command, COMMIT_TIMEOUT).await?;
    }
    Ok(())
}

/// How many fit into one command.
fn count_together(sessions: &[(ClientId, Offset)]) -> usize {
    let mut bytes = 0;
    let fitting = sessions.iter().take_while(|session| {
        bytes += session.0.as_str().len() + size_of_val(*session);
        bytes <= MOST_BYTES
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_ids_go_in_several_commands() {
        let named = |bytes| {
            let client = ClientId::new("x".repeat(bytes)).unwrap();
            (client, Offset::new(1))
        };
        assert_eq!(count_together(&vec![named(9); 100]), 100);
        assert_eq!(count_together(&vec![named(60_000); 100]), 17);
    }
}
