//! Parser for the SCRAM client-first message (RFC 5802), which carries the user name and client
//! nonce.

use super::attributes::{check_extensions, check_nonce, parse_utf8};
use crate::authentication::method::Refusal;
use crate::authentication::password::check_name;

/// A parsed client-first message, such as `n,,n=user,r=nonce`.
#[derive(Debug)]
pub(super) struct ClientFirst<'a> {
    /// The message up to and including the second comma: the channel binding flag and the optional
    /// authorisation identity (`authzid`).
    pub(super) gs2_header: &'a str,
    /// The message after the GS2 header (`client-first-message-bare`).
    pub(super) bare: &'a str,
    pub(super) user: String,
    pub(super) nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Refusal> {
        let text = parse_utf8(bytes)?;
        let (flag, rest) = text.split_once(',').ok_or(MISSING_ATTRIBUTE)?;
        match flag {
            // `n` means that the client does not support channel binding. `y` means that it does,
            // but believes that the server does not.
            "n" | "y" => {}
            _ if flag.starts_with("p=") => {
                return Err(Refusal::Unsupported("channel binding"));
            }
            _ => return Err(Refusal::Malformed("GS2 flag is not n, y or p")),
        }
        let (authzid, bare) = rest.split_once(',').ok_or(MISSING_ATTRIBUTE)?;
        let mut attributes = bare.split(',');
        let user = attributes.next().ok_or(MISSING_ATTRIBUTE)?;
        if user.starts_with("m=") {
            return Err(Refusal::Unsupported("mandatory extension"));
        }
        let user = user.strip_prefix("n=").ok_or(MISSING_ATTRIBUTE)?;
        let user = unescape(user)?;
        let nonce = attributes.next().ok_or(MISSING_ATTRIBUTE)?;
        let nonce = nonce.strip_prefix("r=").ok_or(MISSING_ATTRIBUTE)?;
        check_nonce(nonce)?;
        check_extensions(attributes)?;
        check_name(&user).map_err(|_| Refusal::Unsupported("invalid user name"))?;
        check_authzid(authzid, &user)?;
        Ok(Self {
            gs2_header: &text[..text.len() - bare.len()],
            bare,
            user,
            nonce,
        })
    }
}

const MISSING_ATTRIBUTE: Refusal = Refusal::Malformed("expected `n,,n=user,r=nonce`");

/// The authorisation identity must be absent or equal to the user: impersonation is not supported.
fn check_authzid(authzid: &str, user: &str) -> Result<(), Refusal> {
    if authzid.is_empty() {
        return Ok(());
    }
    let name = authzid.strip_prefix("a=").ok_or(MISSING_ATTRIBUTE)?;
    match unescape(name)? == user {
        true => Ok(()),
        false => Err(Refusal::Unsupported("acting as another user")),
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
