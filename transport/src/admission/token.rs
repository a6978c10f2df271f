//! Join tokens: credentials that an operator creates on a cluster and passes to a joining node.
//!
//! A token carries the fingerprint of the cluster's CA, by which the joining node recognises the
//! cluster, and an Ed25519 private key. The cluster stores only the public key. The joining node
//! *proves* that it has the token by signing a value unique to its TLS session, so an attacker can
//! reuse neither what the cluster stores nor what the node sends.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::TokenId;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair};
use xxhash_rust::xxh3::xxh3_64;

use crate::pki::session::SessionBinding;
use crate::pki::verifier::CaFingerprint;

const PREFIX: &str = "qrt1-";
const SEED_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 4;
/// Encoded size: ID, role, CA fingerprint, key seed and checksum.
const TOKEN_BYTES: usize = 8 + 1 + 32 + SEED_BYTES + CHECKSUM_BYTES;
const PROOF_CONTEXT: &[u8] = b"quorate admission by token v1";

#[derive(Clone)]
pub struct JoinToken {
    pub id: TokenId,
    /// The kind of node that the token admits.
    pub role: TokenRole,
    pub ca_fingerprint: CaFingerprint,
    /// The seed of the Ed25519 key pair: the token's secret.
    seed: [u8; SEED_BYTES],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("a token must start with {PREFIX}")]
    MissingPrefix,
    #[error("the token is mistyped or truncated")]
    Malformed,
    #[error("the system random number generator failed")]
    Random,
}

impl JoinToken {
    pub fn generate(role: TokenRole, ca_fingerprint: CaFingerprint) -> Result<Self, TokenError> {
        let random = SystemRandom::new();
        let mut id = [0; 8];
        let mut seed = [0; SEED_BYTES];
        random.fill(&mut id).map_err(|_| TokenError::Random)?;
        random.fill(&mut seed).map_err(|_| TokenError::Random)?;
        Ok(Self {
            id: TokenId::new(u64::from_be_bytes(id)),
            role,
            ca_fingerprint,
            seed,
        })
    }

    /// The public key, which the cluster stores to verify proofs.
    pub fn public_key(&self) -> Result<[u8; 32], TokenError> {
        let mut key = [0; 32];
        key.copy_from_slice(self.key_pair()?.public_key().as_ref());
        Ok(key)
    }

    /// Signs `session` to prove possession of the token.
    pub fn prove(&self, session: &SessionBinding) -> Result<Vec<u8>, TokenError> {
        let signature = self.key_pair()?.sign(&session.proof_input(PROOF_CONTEXT));
        Ok(signature.as_ref().to_vec())
    }

    /// Encodes the token as text. This is the only method that exposes the secret.
    pub fn reveal(&self) -> String {
        let mut bytes = Vec::with_capacity(TOKEN_BYTES);
        bytes.extend_from_slice(&self.id.get().to_be_bytes());
        bytes.push(role_tag(self.role));
        bytes.extend_from_slice(self.ca_fingerprint.bytes());
        bytes.extend_from_slice(&self.seed);
        let checksum_bytes = checksum(&bytes);
        bytes.extend_from_slice(&checksum_bytes);
        format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }

    fn key_pair(&self) -> Result<Ed25519KeyPair, TokenError> {
        Ed25519KeyPair::from_seed_unchecked(&self.seed).map_err(|_| TokenError::Malformed)
    }
}

/// Whether `proof` was made for `session` with the token whose public key is `key`.
pub fn verify_token_proof(key: &[u8; 32], session: &SessionBinding, proof: &[u8]) -> bool {
    session.verify_signature(PROOF_CONTEXT, key, proof)
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = xxh3_64(bytes).to_be_bytes();
    [a, b, c, d]
}

const fn role_tag(role: TokenRole) -> u8 {
    match role {
        TokenRole::Core => 1,
        TokenRole::Replicant => 2,
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let encoded = text.trim().strip_prefix(PREFIX);
        let encoded = encoded.ok_or(TokenError::MissingPrefix)?;
        let bytes = BASE64URL_NOPAD
            .decode(encoded.as_bytes())
            .map_err(|_| TokenError::Malformed)?;
        let bytes: [u8; TOKEN_BYTES] = bytes.try_into().map_err(|_| TokenError::Malformed)?;
        let (body, checksum_bytes) = bytes.split_at(TOKEN_BYTES - CHECKSUM_BYTES);
        if checksum(body) != checksum_bytes {
            return Err(TokenError::Malformed);
        }
        let mut id = [0; 8];
        let mut ca_fingerprint = [0; 32];
        let mut seed = [0; SEED_BYTES];
        id.copy_from_slice(&body[..8]);
        ca_fingerprint.copy_from_slice(&body[9..41]);
        seed.copy_from_slice(&body[41..]);
        Ok(Self {
            id: TokenId::new(u64::from_be_bytes(id)),
            role: match body[8] {
                1 => TokenRole::Core,
                2 => TokenRole::Replicant,
                _ => return Err(TokenError::Malformed),
            },
            ca_fingerprint: CaFingerprint::new(ca_fingerprint),
            seed,
        })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({}, <redacted>)", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken::generate(TokenRole::Core, CaFingerprint::new([7; 32])).unwrap()
    }

    #[test]
    fn text_round_trip() {
        let token = token();
        let parsed: JoinToken = token.reveal().parse().unwrap();
        assert_eq!(parsed.reveal(), token.reveal());
        assert_eq!((parsed.id, parsed.role), (token.id, TokenRole::Core));
        assert_eq!(parsed.public_key(), token.public_key());
    }

    #[test]
    fn typos_and_truncation_are_detected() {
        let parse_error = |text: &str| text.parse::<JoinToken>().unwrap_err();
        let text = token().reveal();
        for index in PREFIX.len()..text.len() {
            let mut mistyped = text.clone().into_bytes();
            mistyped[index] = if mistyped[index] == b'A' { b'B' } else { b'A' };
            let mistyped = String::from_utf8(mistyped).unwrap();
            assert_eq!(parse_error(&mistyped), TokenError::Malformed);
            assert!(text[..index].parse::<JoinToken>().is_err());
        }
        assert_eq!(parse_error("secret"), TokenError::MissingPrefix);
    }

    #[test]
    fn proof_is_bound_to_token_and_session() {
        let other = token();
        let token = token();
        let session = SessionBinding([1; 32]);
        let proof = token.prove(&session).unwrap();
        let key = token.public_key().unwrap();
        assert!(verify_token_proof(&key, &session, &proof));
        assert!(!verify_token_proof(&key, &SessionBinding([2; 32]), &proof));
        let other_key = other.public_key().unwrap();
        assert!(!verify_token_proof(&other_key, &session, &proof));
        assert!(!verify_token_proof(&key, &session, &proof[1..]));
    }

    #[test]
    fn debug_output_redacts_the_secret() {
        assert!(format!("{:?}", token()).contains("<redacted>"));
    }
}
