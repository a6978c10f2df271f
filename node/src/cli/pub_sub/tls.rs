//! Loads the TLS files that `quorate pub` and `quorate sub` are given.

use std::path::Path;
use std::sync::Arc;

use quorate_admin::api::Problem;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Trusts the certificates in `ca`, or the system's roots if it is `None`. `identity` holds the
/// paths of a client certificate and its private key.
pub(super) fn tls_config(
    ca: Option<&Path>,
    identity: Option<(&Path, &Path)>,
) -> Result<Arc<ClientConfig>, Problem> {
    let unusable = |error: rustls::Error| Problem::usage(format!("cannot set up TLS: {error}"));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match ca {
        Some(ca) => read_certificates(ca)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let builder = ClientConfig::builder_with_provider(quorate_outbound::provider())
        .with_safe_default_protocol_versions()
        .map_err(unusable)?
        .with_root_certificates(roots);
    let Some((cert, key)) = identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let private_key = PrivateKeyDer::from_pem_file(key);
    let private_key = private_key.map_err(|error| unreadable(&error, key, "private key"))?;
    let config = builder.with_client_auth_cert(read_certificates(cert)?, private_key);
    config.map(Arc::new).map_err(unusable)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Problem> {
    let certificates: Result<Vec<_>, pem::Error> =
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let error = match certificates {
        Ok(certificates) if !certificates.is_empty() => return Ok(certificates),
        Ok(_) => pem::Error::NoItemsFound,
        Err(error) => error,
    };
    Err(unreadable(&error, path, "certificate"))
}

/// Omits the parser's error, which may quote a line of a private key.
fn unreadable(error: &pem::Error, path: &Path, expected: &str) -> Problem {
    let path = path.display();
    Problem::usage(match error {
        pem::Error::Io(error) => format!("cannot read {path}: {error}"),
        _ => format!("{path} contains no valid {expected} in PEM format"),
    })
}
