//! Command handlers for join tokens, the expiring credentials that admit nodes to the cluster.

use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::event::EventKind;
use crate::cluster::rules::{self, TokenRefusal};
use crate::cluster::token::{TOKEN_KEY_BYTES, Token, TokenRole};
use crate::ids::{NodeId, TokenId};
use crate::limits::{MAX_TOKEN_LIFETIME_MS, MAX_TOKENS, MIN_TOKEN_LIFETIME_MS};
use crate::state::apply::transaction::{CommandResult, Transaction, too_large};
use crate::state::reply::{CommandLimit, Rejection, Reply};

/// Creates a token and removes all expired ones. Repeating an identical command succeeds.
pub(super) fn create_token(
    tx: &mut Transaction<'_>,
    id: TokenId,
    role: TokenRole,
    key: &[u8; TOKEN_KEY_BYTES],
    lifetime_ms: u64,
) -> CommandResult {
    if !(MIN_TOKEN_LIFETIME_MS..=MAX_TOKEN_LIFETIME_MS).contains(&lifetime_ms) {
        return Err(Rejection::InvalidTokenLifetime);
    }
    let tokens = &tx.core.rows.tokens;
    if let Some(existing) = tokens.get(&id).filter(|token| !token.has_expired(tx.time)) {
        let is_same = existing.role == role
            && existing.key == *key
            && existing.expires == existing.created.plus_millis(lifetime_ms);
        return if is_same {
            Ok(Reply::Done)
        } else {
            Err(Rejection::TokenIdInUse { id })
        };
    }
    let expired: Vec<TokenId> = tokens
        .iter()
        .filter(|(_, token)| token.has_expired(tx.time))
        .map(|(id, _)| *id)
        .collect();
    if tokens.len() - expired.len() >= MAX_TOKENS {
        return Err(too_large(CommandLimit::Tokens, MAX_TOKENS));
    }
    for id in &expired {
        tx.core.rows.tokens.remove(id);
    }
    let token = Token {
        role,
        key: *key,
        created: tx.time,
        created_by: tx.origin.node,
        expires: tx.time.plus_millis(lifetime_ms),
        used_by: None,
    };
    tx.core.rows.tokens.insert(id, token);
    tx.record_event(EventKind::TokenCreated { id, role });
    Ok(Reply::Done)
}

pub(super) fn revoke_token(tx: &mut Transaction<'_>, id: TokenId) -> CommandResult {
    let removed = tx.core.rows.tokens.remove(&id);
    removed.ok_or(Rejection::Token(TokenRefusal::Unknown))?;
    tx.record_event(EventKind::TokenRevoked { id });
    Ok(Reply::Done)
}

/// Validates the join token of `candidate`, the node that asks to join. Other kinds of
/// credential are verified before the command is proposed.
pub(super) fn check_credential(
    tx: &Transaction<'_>,
    candidate: &Candidate,
    credential: JoinCredential,
) -> Result<(), Rejection> {
    let JoinCredential::Token(id) = credential else {
        return Ok(());
    };
    let token = tx.core.rows.tokens.get(&id);
    rules::check_token(token, candidate, tx.time).map_err(Rejection::Token)
}

/// If `credential` is a token that admits a core, marks it as used by `node`, so that it admits
/// no other node. All other credentials are reusable.
pub(super) fn consume_credential(
    tx: &mut Transaction<'_>,
    node: NodeId,
    credential: JoinCredential,
) {
    let JoinCredential::Token(id) = credential else {
        return;
    };
    let tokens = &mut tx.core.rows.tokens;
    if let Some(mut token) = tokens.get(&id).cloned()
        && token.role == TokenRole::Core
    {
        token.used_by = Some(node);
        tokens.insert(id, token);
    }
}
