//! Validation of a join token: its role, its expiry, and single use if it admits a core.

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
    use crate::samples::{candidate, token};

    const EXPIRES: Timestamp = Timestamp::new(1_709_210_096_007);

    #[test]
    fn token_is_checked_for_role_expiry_and_reuse() {
        use Roles::{Both, Core, Replicant};
        let unused = token(TokenRole::Core, None);
        let used = token(TokenRole::Core, Some(5));
        let reusable = token(TokenRole::Replicant, None);
        let before = EXPIRES.minus_millis(1);
        let at = EXPIRES;
        let wrong_role = |token: &Token, roles| {
            let role = token.role;
            Err(TokenRefusal::WrongRole { role, roles })
        };
        let expired = || Err(TokenRefusal::Expired { at });
        let by = NodeId::new(5);
        // Columns: token, candidate ID, candidate roles, time, expected result.
        let table = [
            (&unused, 5, Core, before, Ok(())),
            (&unused, 5, Both, before, Ok(())),
            (&unused, 5, Replicant, at, wrong_role(&unused, Replicant)),
            (&reusable, 5, Replicant, before, Ok(())),
            (&reusable, 5, Core, before, wrong_role(&reusable, Core)),
            (&reusable, 5, Both, before, wrong_role(&reusable, Both)),
            (&reusable, 5, Replicant, at, expired()),
            (&unused, 5, Core, at, expired()),
            (&used, 6, Core, before, Err(TokenRefusal::Used { by })),
            (&used, 6, Core, at, expired()),
            (&used, 5, Core, before, Ok(())),
            (&used, 5, Core, at, expired()),
        ];
        for (row, (token, id, roles, now, expected)) in table.into_iter().enumerate() {
            let result = check_token(Some(token), &candidate(id, roles), now);
            assert_eq!(result, expected, "row {row}");
        }
        let result = check_token(None, &candidate(5, Core), before);
        assert_eq!(result, Err(TokenRefusal::Unknown));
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
