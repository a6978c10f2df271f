//! Configured text with `${name}` placeholders for the fields of a login.

use std::borrow::Cow;

use crate::error::SetupError;
use crate::login::{Certificate, Login};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    UserName,
    Password,
    ClientId,
    PeerHost,
    PeerPort,
    PeerName,
    CommonName,
    Subject,
    Tenant,
}

const FIELDS: [(&str, Field); 9] = [
    ("username", Field::UserName),
    ("password", Field::Password),
    ("clientid", Field::ClientId),
    ("peerhost", Field::PeerHost),
    ("peerport", Field::PeerPort),
    ("peername", Field::PeerName),
    ("cert_common_name", Field::CommonName),
    ("cert_subject", Field::Subject),
    ("tenant", Field::Tenant),
];

/// Each literal, with the placeholder that follows it. Values are never expanded again.
pub(crate) struct Template(Vec<(String, Option<Field>)>);

impl Template {
    /// `key` names the configuration key in errors.
    pub(crate) fn parse(key: &'static str, text: &str) -> Result<Self, SetupError> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((literal, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').unwrap_or(("", after));
            parts.push(match FIELDS.iter().find(|field| field.0 == name) {
                Some(&(_, field)) => (literal.to_owned(), Some(field)),
                None if name == "$" => (format!("{literal}$"), None),
                // The name is not quoted, because the text may be a secret.
                None => {
                    let known = FIELDS.map(|(name, _)| format!("${{{name}}}")).join(", ");
                    let reason = format!("unknown placeholder; use {known}, or ${{$}} for `$`");
                    return Err(SetupError::new(key, reason));
                }
            });
            rest = after;
        }
        parts.push((rest.to_owned(), None));
        Ok(Self(parts))
    }

    pub(crate) fn uses(&self, field: Field) -> bool {
        self.0.iter().any(|part| part.1 == Some(field))
    }

    /// Each literal, with the placeholder that follows it.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (&str, Option<Field>)> {
        let parts = self.0.iter();
        parts.map(|(literal, field)| (literal.as_str(), *field))
    }

    /// A field that the login lacks is empty.
    pub(crate) fn render(&self, login: &Login) -> Vec<u8> {
        let text = self.render_with(login, |value| Some(value.to_vec()));
        text.unwrap_or_default()
    }

    /// Passes each value through `escape`, and fails if that does.
    pub(crate) fn render_with(
        &self,
        login: &Login,
        escape: impl Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        for (literal, field) in &self.0 {
            text.extend_from_slice(literal.as_bytes());
            if let Some(field) = field {
                text.extend(escape(&field.value(login))?);
            }
        }
        Some(text)
    }
}

impl Field {
    pub(crate) fn value(self, login: &Login) -> Cow<'_, [u8]> {
        let mut peer = login.address;
        peer.set_ip(peer.ip().to_canonical());
        let certificate: Option<&Certificate> = login.certificate.as_ref();
        let text = match self {
            Self::Password => return Cow::Borrowed(login.password.as_deref().unwrap_or_default()),
            Self::PeerHost => return Cow::Owned(peer.ip().to_string().into_bytes()),
            Self::PeerPort => return Cow::Owned(peer.port().to_string().into_bytes()),
            Self::PeerName => return Cow::Owned(peer.to_string().into_bytes()),
            Self::UserName => login.user_name.as_deref(),
            Self::ClientId => Some(login.client_id.as_str()),
            Self::CommonName => certificate.and_then(|names| names.common_name.as_deref()),
            Self::Subject => certificate.and_then(|names| names.subject.as_deref()),
            Self::Tenant => login.tenancy.tenant_name(),
        };
        Cow::Borrowed(text.unwrap_or_default().as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_expanded_once() {
        let text = "${username}/${clientid}@${peername} ${$}{password}${cert_subject}$";
        let login = Login::sample(Some("${password}"), Some("pencil"));
        let rendered = Template::parse("key", text).unwrap().render(&login);
        assert_eq!(rendered, b"${password}/device@192.0.2.7:4000 ${password}$");
    }

    #[test]
    fn unknown_or_unclosed_placeholder_is_rejected() {
        for text in ["${user}", "${username", "${}", "${client_attrs.a}"] {
            assert!(Template::parse("key", text).is_err(), "{text}");
        }
    }
}
