//! Parser for the SCRAM client-final message (RFC 5802), which carries the client's proof.

use data_encoding::BASE64;

use super::attributes::{check_extensions, check_nonce, parse_utf8};
use crate::authentication::digest::Digest;
use crate::authentication::method::Refusal;

/// A parsed `c=biws,r=nonce,p=proof`. `biws` is the base64 of `n,,`, the GS2 header of a client
/// that uses no channel binding.
pub(super) struct ClientFinal<'a> {
    /// The decoded `c=` attribute. It must repeat the GS2 header of the client-first message, so
    /// that the proof covers that header too.
    pub(super) channel_binding: Vec<u8>,
    pub(super) nonce: &'a str,
    pub(super) proof: Digest,
    /// The part of the message that the proof signs.
    pub(super) without_proof: &'a str,
}

impl<'a> ClientFinal<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let text = parse_utf8(bytes)?;
        let (without_proof, proof) = text.rsplit_once(",p=").ok_or(MISSING_ATTRIBUTE)?;
        let mut attributes = without_proof.split(',');
        let channel_binding = attributes.next().ok_or(MISSING_ATTRIBUTE)?;
        let channel_binding = channel_binding
            .strip_prefix("c=")
            .ok_or(MISSING_ATTRIBUTE)?;
        let nonce = attributes.next().ok_or(MISSING_ATTRIBUTE)?;
        let nonce = nonce.strip_prefix("r=").ok_or(MISSING_ATTRIBUTE)?;
        check_nonce(nonce)?;
        // Any further attributes are extensions: optional ones are ignored, mandatory ones refused.
        check_extensions(attributes)?;
        let proof = decode_base64(proof)?.try_into();
        let proof = proof.map_err(|_| Refusal::Malformed("proof is not 32 bytes long"))?;
        Ok(Self {
            channel_binding: decode_base64(channel_binding)?,
            nonce,
            proof,
            without_proof,
        })
    }
}

const MISSING_ATTRIBUTE: Refusal = Refusal::Malformed("expected `c=biws,r=nonce,p=proof`");

fn decode_base64(text: &str) -> Result<Vec<u8>, Refusal> {
    let bytes = BASE64.decode(text.as_bytes());
    bytes.map_err(|_| Refusal::Malformed("invalid base64"))
}
