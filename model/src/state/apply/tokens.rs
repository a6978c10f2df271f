//! Command handlers for join tokens, the expiring credentials that admit nodes to the cluster.
//!
//! The handlers run in the Raft state machine; `Execution` is the context of the request being
//! applied. Tokens are stored in `self.core`, the tables that only cores (Raft members) hold.

use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::event::EventKind;
use crate::cluster::rules::{self, TokenRefusal};
use crate::cluster::token::{TOKEN_KEY_BYTES, Token, TokenRole};
use crate::ids::{NodeId, TokenId};
use crate::limits::{MAX_TOKEN_LIFETIME_MS, MAX_TOKENS, MIN_TOKEN_LIFETIME_MS};
use crate::state::apply::execute::{CommandResult, Execution, too_large};
use crate::state::reply::{CommandLimit, Rejection, Reply};

impl Execution<'_> {
    /// Creates a token and removes all expired ones. Repeating an identical command succeeds.
    ///
    /// `key` is the token's public key; the cluster does not store the private one.
    pub(in crate::state) fn create_token(
        &mut self,
        id: TokenId,
        role: TokenRole,
        key: &[u8; TOKEN_KEY_BYTES],
        lifetime_ms: u64,
    ) -> CommandResult {
        if !(MIN_TOKEN_LIFETIME_MS..=MAX_TOKEN_LIFETIME_MS).contains(&lifetime_ms) {
            return Err(Rejection::InvalidTokenLifetime);
        }
        let tokens = &self.core.rows.tokens;
        if let Some(existing) = tokens
            .get(&id)
            .filter(|token| !token.has_expired(self.time))
        {
            let is_same = existing.role == role
                && existing.key == *key
                && existing.expires == existing.created.plus_millis(lifetime_ms);
            return match is_same {
                true => Ok(Reply::Done),
                false => Err(Rejection::TokenIdInUse { id }),
            };
        }
        let expired: Vec<TokenId> = tokens
            .iter()
            .filter(|(_, token)| token.has_expired(self.time))
            .map(|(id, _)| *id)
            .collect();
        if tokens.len() - expired.len() >= MAX_TOKENS {
            return Err(too_large(CommandLimit::Tokens, MAX_TOKENS));
        }
        for id in &expired {
            self.core.rows.tokens.remove(id);
        }
        let token = Token {
            role,
            key: *key,
            created: self.time,
            created_by: self.origin.node,
            expires: self.time.plus_millis(lifetime_ms),
            used_by: None,
        };
        self.core.rows.tokens.insert(id, token);
        self.record_event(EventKind::TokenCreated { id, role });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn revoke_token(&mut self, id: TokenId) -> CommandResult {
        let removed = self.core.rows.tokens.remove(&id);
        removed.ok_or(Rejection::Token(TokenRefusal::Unknown))?;
        self.record_event(EventKind::TokenRevoked { id });
        Ok(Reply::Done)
    }

    /// Validates the join token of `candidate`, the node that asks to join. Other kinds of
    /// credential are verified before the command is proposed.
    pub(in crate::state) fn check_credential(
        &self,
        candidate: &Candidate,
        credential: JoinCredential,
    ) -> Result<(), Rejection> {
        let JoinCredential::Token(id) = credential else {
            return Ok(());
        };
        let token = self.core.rows.tokens.get(&id);
        rules::check_token(token, candidate, self.time).map_err(Rejection::Token)
    }

    /// If `credential` is a token that admits a core, marks it as used by `node`, so that it admits
    /// no other node. All other credentials are reusable.
    pub(in crate::state) fn consume_credential(
        &mut self,
        node: NodeId,
        credential: JoinCredential,
    ) {
        let JoinCredential::Token(id) = credential else {
            return;
        };
        let tokens = &mut self.core.rows.tokens;
        if let Some(token) = tokens
            .get(&id)
            .filter(|token| token.role == TokenRole::Core)
        {
            let used_by = Some(node);
            let token = Token {
                used_by,
                ..token.clone()
            };
            tokens.insert(id, token);
        }
    }
}
