//! The node identity that a certificate carries in a `quorate://` URI subject alternative name.

use std::fmt;
use std::str::FromStr;

use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{ClusterId, NodeId};
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

const SCHEME: &str = "quorate://";
/// Stands in for the cluster ID in certificates issued by the operator's own (external) CA.
const EXTERNAL_CA_MARKER: &str = "pki";

/// The identity and roles in a node certificate's URI:
///
/// ```text
/// quorate://<cluster id>/<roles>/<node id>     issued by the cluster's CA
/// quorate://pki/<roles>/<name@host>            issued by an external CA
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub roles: Roles,
    pub subject: Subject,
}

/// The node that a certificate identifies: by ID under the cluster's CA, by name under an external
/// CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    Node { cluster: ClusterId, node: NodeId },
    Name(NodeName),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot parse the certificate: {0}")]
    Unreadable(String),
    #[error("the certificate has {found} names of the form quorate://...; it needs exactly one")]
    WrongNameCount { found: usize },
    #[error("the certificate's name {name:?} is malformed: {expected}")]
    Malformed {
        /// The whole URI, not just the node name in it.
        name: String,
        /// The expected form of the URI, or the rule that one of its parts breaks.
        expected: &'static str,
    },
}

impl PeerIdentity {
    pub const fn for_node(cluster: ClusterId, node: NodeId, roles: Roles) -> Self {
        Self {
            roles,
            subject: Subject::Node { cluster, node },
        }
    }

    /// Extracts the identity from the certificate's single `quorate://` URI. Does not verify the
    /// certificate.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let certificate = EndEntityCert::try_from(certificate)
            .map_err(|error| IdentityError::Unreadable(error.to_string()))?;
        let names: Vec<&str> = certificate
            .valid_uri_names()
            .filter(|name| name.starts_with(SCHEME))
            .collect();
        match names[..] {
            [name] => name.parse(),
            _ => Err(IdentityError::WrongNameCount { found: names.len() }),
        }
    }
}

impl FromStr for PeerIdentity {
    type Err = IdentityError;

    /// Parses `name`, which is a whole URI: one of a certificate's subject alternative names.
    fn from_str(name: &str) -> Result<Self, IdentityError> {
        let malformed = |expected| IdentityError::Malformed {
            name: name.to_owned(),
            expected,
        };
        let rest = name.strip_prefix(SCHEME).unwrap_or(name);
        let parts: Vec<&str> = rest.split('/').collect();
        let [authority, roles, subject] = parts[..] else {
            return Err(malformed("the form must be quorate://AUTHORITY/ROLES/NODE"));
        };
        let roles = parse_roles(roles).ok_or_else(|| {
            malformed("the roles must be `core`, `replicant` or `core,replicant`")
        })?;
        let subject = if authority == EXTERNAL_CA_MARKER {
            let name = NodeName::new(subject);
            Subject::Name(name.map_err(|_| malformed("the node must be given as name@host"))?)
        } else {
            let cluster = u128::from_str_radix(authority, 16);
            let node = u64::from_str_radix(subject, 16);
            Subject::Node {
                cluster: ClusterId::new(
                    cluster.map_err(|_| malformed("the cluster ID must be hexadecimal"))?,
                ),
                node: NodeId::new(node.map_err(|_| malformed("the node ID must be hexadecimal"))?),
            }
        };
        Ok(Self { roles, subject })
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles = self.roles;
        match &self.subject {
            Subject::Node { cluster, node } => write!(f, "{SCHEME}{cluster}/{roles}/{node}"),
            Subject::Name(name) => {
                write!(f, "{SCHEME}{EXTERNAL_CA_MARKER}/{roles}/{}", name.as_str())
            }
        }
    }
}

fn parse_roles(text: &str) -> Option<Roles> {
    [Roles::Core, Roles::Replicant, Roles::Both]
        .into_iter()
        .find(|roles| roles.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_round_trip() {
        for text in [
            "quorate://000102030405060708090a0b0c0d0e0f/core/00000000000000ff",
            "quorate://000102030405060708090a0b0c0d0e0f/core,replicant/00000000000000ff",
            "quorate://pki/replicant/rep1@10.0.0.7",
        ] {
            assert_eq!(text.parse::<PeerIdentity>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_uris_are_rejected() {
        for text in [
            "quorate://",
            "quorate://pki/core",
            "quorate://pki/core/no-host",
            "quorate://pki/boss/core1@h",
            "quorate://xyz/core/1",
            "quorate://1/core/xyz",
            "quorate://1/core/1/2",
            "quorate://111111111111111111111111111111111/core/1",
        ] {
            assert!(text.parse::<PeerIdentity>().is_err(), "{text}");
        }
    }
}
