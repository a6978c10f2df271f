//! Loads node certificates issued by an external CA from the PEM files named by `transport.cert`,
//! `transport.key` and `transport.ca`.

use std::path::Path;

use quorate_conf::Pki;
use quorate_core::{SystemClock, TimeSource};
use quorate_transport::{Credentials, CredentialsError, UntrustedReason};
use rustls_pki_types::pem::{Error as PemError, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Why the configured certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PkiError {
    #[error("{key} ({path}): {cause}")]
    File {
        /// The configuration key that names the file.
        key: &'static str,
        path: String,
        cause: PemError,
    },
    #[error("transport.cert, transport.key and transport.ca: {0}")]
    Credentials(#[from] CredentialsError),
    #[error("transport.cert ({path}) failed verification against transport.ca: {reason}")]
    Untrusted {
        path: String,
        reason: UntrustedReason,
    },
}

/// Reads the files named by `pki`, and verifies this node's certificate against the trusted CAs.
pub(crate) fn load(pki: &Pki) -> Result<Credentials, PkiError> {
    let key = PrivateKeyDer::from_pem_file(&pki.key);
    let key = key.map_err(|cause| file_error("transport.key", &pki.key, cause))?;
    let chain = read_certificates("transport.cert", &pki.cert)?;
    let mut trusted_cas = read_certificates("transport.ca", &pki.ca)?;
    let now = SystemClock.now();
    // `Credentials` appends the first trusted CA to the chain that it presents to other nodes, so
    // the CA that issued this node's certificate must be sorted first. During a CA rotation the
    // file contains both the old and the new CA, in any order.
    let is_issuer = |ca: &CertificateDer<'static>| {
        let candidate = Credentials::new(chain.clone(), key.clone_key(), vec![ca.clone()]);
        candidate.is_ok_and(|candidate| candidate.verify_own_chain(now).is_ok())
    };
    trusted_cas.sort_by_key(|ca| !is_issuer(ca));
    let credentials = Credentials::new(chain, key, trusted_cas)?;
    let verified = credentials.verify_own_chain(now);
    verified.map_err(|reason| PkiError::Untrusted {
        path: pki.cert.display().to_string(),
        reason,
    })?;
    Ok(credentials)
}

fn read_certificates(
    key: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let to_error = |cause| file_error(key, path, cause);
    let certificates = CertificateDer::pem_file_iter(path).map_err(to_error)?;
    let certificates: Vec<_> = certificates.collect::<Result<_, _>>().map_err(to_error)?;
    if certificates.is_empty() {
        return Err(to_error(PemError::NoItemsFound));
    }
    Ok(certificates)
}

fn file_error(key: &'static str, path: &Path, cause: PemError) -> PkiError {
    PkiError::File {
        key,
        path: path.display().to_string(),
        cause,
    }
}
