//! Bounds the work of verifying the certificate chain that a peer has sent.
//!
//! webpki follows every path of matching names, and parses all the certificates at each step. Its
//! own budget of 200,000 steps lets a peer without any credentials occupy a thread for over half a
//! second.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

const MAX_CAS: usize = 64;
/// A chain without alternatives has one path for each CA. Renewals and cross-signatures multiply:
/// three generations of a root with their cross-certificates have over a hundred.
const MAX_PATHS: usize = 256;

#[derive(Debug, thiserror::Error)]
enum CostlyChain {
    #[error("it comes with more than {MAX_CAS} CAs; send only those that it needs")]
    TooManyCas,
    #[error("its CAs form more than {MAX_PATHS} paths; send only those that it needs")]
    TooManyPaths,
}

/// Fails if the chain could be costly to verify. Every verifier calls this first.
pub fn check_chain_limits(
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Result<(), rustls::Error> {
    if intermediates.len() > MAX_CAS {
        return Err(CostlyChain::TooManyCas.into());
    }
    // This is the parser that verification uses, so what it rejects is in no path.
    let Ok(end_entity) = EndEntityCert::try_from(end_entity) else {
        return Ok(());
    };
    let parsed = intermediates.iter().map(EndEntityCert::try_from);
    let cas = Vec::from_iter(parsed.filter_map(Result::ok));

    let mut path_count = 0;
    // Each path is its last certificate, and those before that one.
    let mut pending = vec![(&end_entity, Vec::new())];
    while let Some((last, mut path)) = pending.pop() {
        path.push(last);
        for ca in cas.iter().filter(|ca| ca.subject() == last.issuer()) {
            // webpki skips loops too.
            if path.iter().any(|earlier| has_same_owner(earlier, ca)) {
                continue;
            }
            path_count += 1;
            if path_count > MAX_PATHS {
                return Err(CostlyChain::TooManyPaths.into());
            }
            pending.push((ca, path.clone()));
        }
    }
    Ok(())
}

fn has_same_owner(a: &EndEntityCert<'_>, b: &EndEntityCert<'_>) -> bool {
    a.subject() == b.subject() && a.subject_public_key_info() == b.subject_public_key_info()
}

impl From<CostlyChain> for rustls::Error {
    fn from(cause: CostlyChain) -> Self {
        CertificateError::Other(OtherError(Arc::new(cause))).into()
    }
}
