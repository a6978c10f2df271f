//! Validation of a join token, the expiring credential that admits a node to the cluster.
//!
//! A token is valid for one role: core (a Raft member) or replicant (a node that serves clients).
//! Core tokens are single-use.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::candidate::Candidate;
use crate::cluster::member::Roles;
use crate::cluster::token::{Token, TokenRole};
use crate::ids::{NodeId, Timestamp};

/// Why a join token was rejected. The messages are shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize, thiserror::Error)]
pub enum TokenRefusal {
    #[error(
        "the cluster has no such token: it was revoked, has expired or belongs to another cluster; \
create a new one"
    )]
    Unknown,
    #[error("the token is for the role {role} but node.roles is {roles}; create a matching token")]
    WrongRole { role: TokenRole, roles: Roles },
    #[error("the token expired at {}; create a new one", .at.rfc3339())]
    Expired { at: Timestamp },
    #[error(
        "the token was already used by node {by} and core tokens are single-use; create a new one"
    )]
    Used { by: NodeId },
}

/// Checks whether `token` admits `candidate`, a node that is not currently a member, at time `now`.
/// `token` is `None` if the cluster has no record of the token that the candidate presented.
pub fn check_token(
    token: Option<&Token>,
    candidate: &Candidate,
    now: Timestamp,
) -> Result<(), TokenRefusal> {
    let token = token.ok_or(TokenRefusal::Unknown)?;
    let roles = candidate.roles;
    if !token.role.admits(roles) {
        let role = token.role;
        return Err(TokenRefusal::WrongRole { role, roles });
    }
    if token.has_expired(now) {
        let at = token.expires;
        return Err(TokenRefusal::Expired { at });
    }
    match token.used_by {
        // A candidate that used the token itself was once a member and has since been removed. It
        // passes here because the caller's next check rejects removed nodes, with a clearer
        // message.
        Some(by) if by != candidate.id => Err(TokenRefusal::Used { by }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::candidate;

    const EXPIRES: Timestamp = Timestamp::new(1_709_210_096_007);

    fn token(role: TokenRole, used_by: Option<u64>) -> Token {
        Token {
            role,
            key: [7; 32],
            created: Timestamp::new(1_000),
            created_by: NodeId::new(1),
            expires: EXPIRES,
            used_by: used_by.map(NodeId::new),
        }
    }

    #[test]
    fn token_is_checked_for_role_expiry_and_reuse() {
        let (core, replicant) = (TokenRole::Core, TokenRole::Replicant);
        let (unused, used) = (token(core, None), token(core, Some(5)));
        let reusable = token(replicant, None);
        let (before_expiry, at_expiry) = (Timestamp::new(EXPIRES.get() - 1), EXPIRES);
        let wrong_role = |role, roles| Err(TokenRefusal::WrongRole { role, roles });
        let expired = || Err(TokenRefusal::Expired { at: EXPIRES });
        let already_used = || {
            let by = NodeId::new(5);
            Err(TokenRefusal::Used { by })
        };
        // Columns: token, candidate ID, candidate roles, time, expected result.
        let table = [
            (
                None,
                5,
                Roles::Core,
                before_expiry,
                Err(TokenRefusal::Unknown),
            ),
            (Some(&unused), 5, Roles::Core, before_expiry, Ok(())),
            (Some(&unused), 5, Roles::Both, before_expiry, Ok(())),
            (
                Some(&unused),
                5,
                Roles::Replicant,
                at_expiry,
                wrong_role(core, Roles::Replicant),
            ),
            (Some(&reusable), 5, Roles::Replicant, before_expiry, Ok(())),
            (
                Some(&reusable),
                5,
                Roles::Core,
                before_expiry,
                wrong_role(replicant, Roles::Core),
            ),
            (
                Some(&reusable),
                5,
                Roles::Both,
                before_expiry,
                wrong_role(replicant, Roles::Both),
            ),
            (Some(&reusable), 5, Roles::Replicant, at_expiry, expired()),
            (Some(&unused), 5, Roles::Core, at_expiry, expired()),
            (Some(&used), 6, Roles::Core, before_expiry, already_used()),
            (Some(&used), 6, Roles::Core, at_expiry, expired()),
            (Some(&used), 5, Roles::Core, before_expiry, Ok(())),
            (Some(&used), 5, Roles::Core, at_expiry, expired()),
        ];
        for (row, (token, id, roles, now, expected)) in table.into_iter().enumerate() {
            // "n@h" is an arbitrary node name.
            let mut node = candidate(id, "n@h");
            node.roles = roles;
            assert_eq!(check_token(token, &node, now), expected, "row {row}");
        }
    }

    #[test]
    fn refusal_messages_suggest_a_fix() {
        let expired = TokenRefusal::Expired { at: EXPIRES };
        assert_eq!(
            expired.to_string(),
            "the token expired at 2024-02-29T12:34:56.007Z; create a new one"
        );
        let wrong_role = TokenRefusal::WrongRole {
            role: TokenRole::Replicant,
            roles: Roles::Both,
        };
        assert_eq!(
            wrong_role.to_string(),
            "the token is for the role replicant but node.roles is core,replicant; \
             create a matching token"
        );
    }
}
