//! Extracts the names from a client's certificate.

use quorate_conf::CertificateName;
use quorate_model::ids::Timestamp;
use quorate_outbound::x509_v1::{V1Certificate, predates_v3};
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::EndEntityCert;
use x509_parser::asn1_rs::{FromDer, SetOf};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::OID_X509_COMMON_NAME;
use x509_parser::x509::AttributeTypeAndValue;

use super::expiry::timestamp;
use super::revocation::ChainLink;

/// The names in a client certificate that was verified against a CA the operator trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientNames {
    /// `None` if the common name is missing, is empty or contains control characters. Also `None`
    /// if it appears twice, because parsers disagree on which one counts.
    pub common_name: Option<String>,
    /// The first subject alternative name of each type.
    pub dns_name: Option<String>,
    pub uri: Option<String>,
    pub email: Option<String>,
    /// Such as `O=Sensors, CN=device`.
    pub subject: Option<String>,
    /// The end of the last second in which it is valid. `None` if a proxy verified it.
    pub expires: Option<Timestamp>,
    /// The next expiry of a CA that came with it. The client may not need that CA.
    pub(crate) ca_expires: Option<Timestamp>,
    /// For checks against later revocation lists. Empty if a proxy verified the certificate.
    pub(crate) chain: Box<[ChainLink]>,
    /// What a QUIC client has presented. Over TCP, the TLS layer keeps that.
    pub(crate) quic_certificates: Vec<CertificateDer<'static>>,
    /// Whether it needs the listener's `allow_v1_certificates`.
    pub is_v1: bool,
    /// How many certificates it has presented.
    pub certificate_count: usize,
    /// As of the end of the handshake. `None` if the CAs in force then did not accept it.
    pub(crate) path: Option<ClientPath>,
    /// From when those CAs will refuse it.
    pub chain_expires: Option<Timestamp>,
    /// The listener's count of CA changes at that time.
    pub ca_changes: u16,
}

/// A verified path from a client's certificate to a CA in `client_ca`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientPath {
    /// Those of the CAs above the certificate, from the root down.
    pub(super) key_hashes: Box<[[u8; 32]]>,
    /// Identifies the trusted CA at which the verification has ended.
    pub(super) anchor: [u8; 32],
}

impl ClientNames {
    /// `chain` starts with the client's own certificate. Returns `None` if it is empty.
    /// `started` is when the handshake began.
    pub(crate) fn from_chain(chain: &[CertificateDer<'_>], started: UnixTime) -> Option<Self> {
        let (end_entity, intermediates) = chain.split_first()?;
        let mut names = Self::from_certificate(end_entity);
        names.chain = ChainLink::of_chain(end_entity, intermediates);
        names.is_v1 = predates_v3(end_entity);
        names.certificate_count = chain.len();
        // Devices often still send a CA that has expired, which cannot be in the verified path.
        let started = Timestamp::new(started.as_secs().saturating_mul(1_000));
        let expiries = intermediates.iter().filter_map(intermediate_expiry);
        names.ca_expires = expiries.filter(|expires| *expires > started).min();
        Some(names)
    }

    fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let mut names = Self::default();
        // Verification has used one of these two parsers.
        if let Ok(parsed) = EndEntityCert::try_from(certificate) {
            names.common_name = common_name(parsed.subject()).map(str::to_owned);
            names.dns_name = parsed.valid_dns_names().next().map(str::to_owned);
        } else if let Some(parsed) = V1Certificate::parse(certificate) {
            names.common_name = common_name(parsed.subject()).map(str::to_owned);
        }
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
            return names;
        };
        names.subject = Some(parsed.subject().to_string());
        names.expires = Some(expiry(&parsed));
        if let Ok(Some(extension)) = parsed.subject_alternative_name() {
            for name in extension.value.general_names.iter().rev() {
                match *name {
                    GeneralName::URI(uri) => names.uri = Some(uri.to_owned()),
                    GeneralName::RFC822Name(email) => names.email = Some(email.to_owned()),
                    _ => {}
                }
            }
        }
        names
    }

    /// False if a proxy has verified the certificate.
    pub fn is_verified_here(&self) -> bool {
        !self.chain.is_empty()
    }

    /// When the first of the sent CAs expires, if that is before the client's certificate. Only
    /// then does it depend on the trusted CAs how long the client is accepted.
    pub fn early_ca_expiry(&self) -> Option<Timestamp> {
        let expires = self.expires?;
        self.ca_expires.filter(|time| *time < expires)
    }

    /// The name of type `kind`, if the certificate has one.
    pub fn get(&self, kind: CertificateName) -> Option<&str> {
        let name = match kind {
            CertificateName::CommonName => &self.common_name,
            CertificateName::Dns => &self.dns_name,
            CertificateName::Uri => &self.uri,
            CertificateName::Email => &self.email,
        };
        name.as_deref()
    }
}

fn expiry(certificate: &X509Certificate<'_>) -> Timestamp {
    timestamp(certificate.validity().not_after).plus_millis(1_000)
}

pub(super) fn intermediate_expiry(certificate: &CertificateDer<'_>) -> Option<Timestamp> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(expiry(&parsed))
}

/// Finds the common name in a subject whose outer SEQUENCE has been stripped. `X509Name` is not
/// used because it silently stops at a malformed attribute, which could hide a second common name.
fn common_name(mut subject: &[u8]) -> Option<&str> {
    let mut found = None;
    while !subject.is_empty() {
        let (rest, attributes) = SetOf::<AttributeTypeAndValue<'_>>::from_der(subject).ok()?;
        subject = rest;
        for attribute in attributes.iter() {
            // `as_str` fails for the obsolete string types, whose bytes are not UTF-8.
            if *attribute.attr_type() == OID_X509_COMMON_NAME
                && found.replace(attribute.as_str().ok()?).is_some()
            {
                return None;
            }
        }
    }
    found.filter(|name| !name.is_empty() && !name.chars().any(char::is_control))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair, SanType};

    use super::*;

    // DER tags.
    const SEQUENCE: u8 = 0x30;
    const SET: u8 = 0x31;
    const OBJECT_ID: u8 = 0x06;
    const UTF8_STRING: u8 = 0x0c;
    /// DER encoding of the OID 2.5.4.3.
    const COMMON_NAME_OID: &[u8] = &[0x55, 0x04, 0x03];

    fn names_from_certificate(subject: &[(DnType, DnValue)], dns: &[&str]) -> ClientNames {
        let dns: Vec<String> = dns.iter().map(|&name| name.to_owned()).collect();
        let mut params = CertificateParams::new(dns).unwrap();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), value.clone());
        }
        let key = KeyPair::generate().unwrap();
        ClientNames::from_certificate(params.self_signed(&key).unwrap().der())
    }

    fn utf8(text: &str) -> DnValue {
        DnValue::Utf8String(text.to_owned())
    }

    fn attribute(oid: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        let mut inner = der_element(OBJECT_ID, oid);
        inner.extend(der_element(tag, value));
        der_element(SEQUENCE, &inner)
    }

    fn der_element(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = content.len() as u16;
        let mut bytes = vec![tag];
        match content.len() {
            0..0x80 => bytes.push(length as u8),
            0x80..0x100 => bytes.extend([0x81, length as u8]),
            _ => {
                bytes.push(0x82);
                bytes.extend(length.to_be_bytes());
            }
        }
        bytes.extend(content);
        bytes
    }

    #[test]
    fn extracts_common_name_and_dns_names() {
        let client_names = names_from_certificate(
            &[
                (DnType::OrganizationName, utf8("Sensors")),
                (DnType::CommonName, utf8("café 7")),
                (DnType::CountryName, utf8("NL")),
            ],
            &["a.example", "b.example"],
        );
        assert_eq!(client_names.common_name.as_deref(), Some("café 7"));
        assert_eq!(client_names.dns_name.as_deref(), Some("a.example"));
        let printable = DnValue::PrintableString("device".try_into().unwrap());
        let client_names = names_from_certificate(&[(DnType::CommonName, printable)], &[]);
        assert_eq!(client_names.common_name.as_deref(), Some("device"));
        let client_names = names_from_certificate(&[(DnType::OrganizationName, utf8("x"))], &[]);
        let only_subject = ClientNames {
            subject: Some("O=x".to_owned()),
            expires: client_names.expires,
            ..ClientNames::default()
        };
        assert_eq!(client_names, only_subject);
        let long = "x".repeat(300);
        let client_names = names_from_certificate(&[(DnType::CommonName, utf8(&long))], &[]);
        assert_eq!(client_names.common_name, Some(long));
    }

    #[test]
    fn listener_chooses_which_name_counts() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "device");
        params.subject_alt_names = vec![
            SanType::URI("spiffe://example/first".try_into().unwrap()),
            SanType::URI("spiffe://example/second".try_into().unwrap()),
            SanType::Rfc822Name("device@example.com".try_into().unwrap()),
        ];
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let names = ClientNames::from_certificate(certificate.der());
        for (kind, expected) in [
            (CertificateName::CommonName, Some("device")),
            (CertificateName::Uri, Some("spiffe://example/first")),
            (CertificateName::Email, Some("device@example.com")),
            (CertificateName::Dns, None),
        ] {
            assert_eq!(names.get(kind), expected);
        }
    }

    #[test]
    fn invalid_or_duplicate_common_name_is_ignored() {
        for name in ["", "a\nb", "a\0"] {
            assert_eq!(
                names_from_certificate(&[(DnType::CommonName, utf8(name))], &[]).common_name,
                None
            );
        }
        let one = attribute(COMMON_NAME_OID, UTF8_STRING, b"one");
        let two = attribute(COMMON_NAME_OID, UTF8_STRING, b"two");
        let in_one_set = der_element(SET, &[one.clone(), two.clone()].concat());
        assert_eq!(common_name(&in_one_set), None);
        let in_two_sets = [der_element(SET, &one), der_element(SET, &two)].concat();
        assert_eq!(common_name(&in_two_sets), None);
        let behind_malformed = [one.clone(), der_element(SEQUENCE, b""), two].concat();
        assert_eq!(common_name(&der_element(SET, &behind_malformed)), None);
        // 2.5.4.10 is the organization name.
        let with_other = [one, attribute(&[0x55, 4, 10], UTF8_STRING, b"two")].concat();
        assert_eq!(common_name(&der_element(SET, &with_other)), Some("one"));
        // 0x1c is the tag of UniversalString, an obsolete type.
        let universal = attribute(COMMON_NAME_OID, 0x1c, b"one");
        assert_eq!(common_name(&der_element(SET, &universal)), None);
        let invalid_utf8 = attribute(COMMON_NAME_OID, UTF8_STRING, &[0xff]);
        assert_eq!(common_name(&der_element(SET, &invalid_utf8)), None);
    }

    #[test]
    fn truncated_subject_has_no_name() {
        let subject = der_element(SET, &attribute(COMMON_NAME_OID, UTF8_STRING, &[b'x'; 300]));
        assert!(common_name(&subject).is_some());
        for length in 0..subject.len() {
            assert_eq!(common_name(&subject[..length]), None);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_subject_does_not_panic(subject in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = common_name(&subject);
        }
    }
}
