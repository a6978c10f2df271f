//! When certificates and revocation lists expire, and from when their renewal is overdue.

use quorate_model::ids::Timestamp;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

/// Renewal is overdue this long before expiry, or in the last quarter of a shorter lifetime. ACME
/// clients renew with a third of the lifetime left, so they never reach this point.
const MAX_NOTICE_MS: u64 = 28 * 24 * 60 * 60 * 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The subject of a certificate, or the issuer of a revocation list.
    pub name: String,
    pub renew_by: Timestamp,
    pub expires: Timestamp,
}

impl Expiry {
    pub(super) fn new(name: &X509Name<'_>, start: ASN1Time, end: ASN1Time) -> Self {
        let expires = timestamp(end);
        let lifetime_ms = expires.millis_since(timestamp(start));
        Self {
            name: name.to_string(),
            renew_by: expires.minus_millis(MAX_NOTICE_MS.min(lifetime_ms / 4)),
            expires,
        }
    }

    /// The expiry of the DER certificate that expires first. Skips those that cannot be parsed.
    pub fn earliest(certificates: &[impl AsRef<[u8]>]) -> Option<Self> {
        let expiries = certificates.iter().filter_map(|der| Self::of(der.as_ref()));
        expiries.min_by_key(|expiry| expiry.expires)
    }

    /// Like [`Self::earliest`], for the certificate that expires last.
    pub fn latest(certificates: &[impl AsRef<[u8]>]) -> Option<Self> {
        let expiries = certificates.iter().filter_map(|der| Self::of(der.as_ref()));
        expiries.max_by_key(|expiry| expiry.expires)
    }

    fn of(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let start = certificate.validity().not_before;
        let end = certificate.validity().not_after;
        Some(Self::new(certificate.subject(), start, end))
    }
}

pub(super) fn timestamp(time: ASN1Time) -> Timestamp {
    let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
    Timestamp::new(seconds.saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

    /// A certificate that is valid from the Unix epoch until the given day of 1970.
    fn valid_until(month: u8, day: u8) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(1970, 1, 1);
        params.not_after = date_time_ymd(1970, month, day);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        certificate.der().to_vec()
    }

    #[test]
    fn notice_is_four_weeks_or_a_quarter_of_the_lifetime() {
        let days = |certificates: &[Vec<u8>]| {
            let expiry = Expiry::earliest(certificates).unwrap();
            [expiry.renew_by, expiry.expires].map(|time| time.get() / DAY_MS)
        };
        assert_eq!(days(&[valid_until(12, 31)]), [336, 364]);
        let bundle = [valid_until(12, 31), b"junk".to_vec(), valid_until(1, 9)];
        assert_eq!(days(&bundle), [6, 8]);
    }
}
