//! Parsers for the client's SCRAM messages (RFC 5802), which consist of comma-separated
//! `letter=value` attributes.

use data_encoding::BASE64;
use quorate_model::access::UserName;

use crate::error::Refusal;
use crate::password::Digest;

/// Far more than any exchange needs.
const MAX_MESSAGE_BYTES: usize = 16 * 1024;

/// A parsed client-first message, such as `n,,n=user,r=nonce`.
#[derive(Debug)]
pub(super) struct ClientFirst<'a> {
    /// The message up to and including the second comma: the channel binding flag and the optional
    /// authorisation identity (`authzid`).
    pub(super) gs2_header: &'a str,
    /// The message after the GS2 header (`client-first-message-bare`).
    pub(super) bare: &'a str,
    pub(super) user: UserName,
    pub(super) nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let text = parse_utf8(bytes)?;
        let (flag, rest) = text.split_once(',').ok_or(MALFORMED_FIRST)?;
        match flag {
            // `n` means that the client does not support channel binding. `y` means that it does,
            // but believes that the server does not.
            "n" | "y" => {}
            _ if flag.starts_with("p=") => {
                return Err(Refusal::Unsupported("channel binding"));
            }
            _ => return Err(Refusal::Malformed("GS2 flag is not n, y or p")),
        }
        let (authzid, bare) = rest.split_once(',').ok_or(MALFORMED_FIRST)?;
        let mut attributes = bare.split(',');
        let user = attributes.next().ok_or(MALFORMED_FIRST)?;
        if user.starts_with("m=") {
            return Err(Refusal::Unsupported("mandatory extension"));
        }
        let user = user.strip_prefix("n=").ok_or(MALFORMED_FIRST)?;
        let user = unescape(user)?;
        let nonce = parse_nonce_and_extensions(attributes, MALFORMED_FIRST)?;
        let user = UserName::new(user).map_err(|_| Refusal::Unsupported("invalid user name"))?;
        check_authzid(authzid, user.as_str())?;
        Ok(Self {
            gs2_header: &text[..text.len() - bare.len()],
            bare,
            user,
            nonce,
        })
    }
}

const MALFORMED_FIRST: Refusal = Refusal::Malformed("expected `n,,n=user,r=nonce`");

/// The authorisation identity must be absent or equal to the user: impersonation is not supported.
fn check_authzid(authzid: &str, user: &str) -> Result<(), Refusal> {
    if authzid.is_empty() {
        return Ok(());
    }
    let name = authzid.strip_prefix("a=").ok_or(MALFORMED_FIRST)?;
    if unescape(name)? == user {
        Ok(())
    } else {
        Err(Refusal::Unsupported("acting as another user"))
    }
}

/// Decodes a name, in which `=2C` stands for a comma and `=3D` for an equals sign.
fn unescape(name: &str) -> Result<String, Refusal> {
    let mut parts = name.split('=');
    let mut unescaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (character, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            (None, None) => return Err(Refusal::Malformed("unescaped equals sign in name")),
        };
        unescaped.push(character);
        unescaped.push_str(rest);
    }
    Ok(unescaped)
}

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
        let (without_proof, proof) = text.rsplit_once(",p=").ok_or(MALFORMED_FINAL)?;
        let mut attributes = without_proof.split(',');
        let channel_binding = attributes.next().ok_or(MALFORMED_FINAL)?;
        let channel_binding = channel_binding.strip_prefix("c=").ok_or(MALFORMED_FINAL)?;
        let nonce = parse_nonce_and_extensions(attributes, MALFORMED_FINAL)?;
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

const MALFORMED_FINAL: Refusal = Refusal::Malformed("expected `c=biws,r=nonce,p=proof`");

fn decode_base64(text: &str) -> Result<Vec<u8>, Refusal> {
    let bytes = BASE64.decode(text.as_bytes());
    bytes.map_err(|_| Refusal::Malformed("invalid base64"))
}

fn parse_utf8(bytes: &[u8]) -> Result<&str, Refusal> {
    if bytes.len() > MAX_MESSAGE_BYTES {
        return Err(Refusal::Malformed("message is too long"));
    }
    str::from_utf8(bytes).map_err(|_| Refusal::Malformed("invalid UTF-8"))
}

/// Returns the nonce. Optional extensions after it are ignored, and mandatory ones (`m=`) refused.
fn parse_nonce_and_extensions<'a>(
    mut attributes: impl Iterator<Item = &'a str>,
    missing: Refusal,
) -> Result<&'a str, Refusal> {
    let nonce = attributes.next().ok_or(missing)?;
    let nonce = nonce.strip_prefix("r=").ok_or(missing)?;
    if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Refusal::Malformed("nonce is empty or not printable"));
    }
    for extension in attributes {
        match extension.as_bytes() {
            [b'm', b'=', ..] => return Err(Refusal::Unsupported("mandatory extension")),
            [b'a'..=b'z' | b'A'..=b'Z', b'=', _, ..] if !extension.contains('\0') => {}
            _ => return Err(Refusal::Malformed("extension is not `letter=value`")),
        }
    }
    Ok(nonce)
}
