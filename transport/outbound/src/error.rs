//! Why an HTTP request has no usable response.

use std::error::Error;
use std::{io, iter};

use crate::tls::TlsError;

/// Each `server` is a client as it is displayed, and so names the proxy too.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("the URL must look like http[s]://HOST[:PORT][/PATH]")]
    InvalidUrl,
    #[error(transparent)]
    InvalidTls(#[from] TlsError),
    #[error("cannot connect to {server}: {source}")]
    Connect { server: String, source: io::Error },
    #[error("TLS handshake with {server} failed: {source}")]
    Handshake { server: String, source: io::Error },
    /// A proxy has responded in the server's place, or the server has sent a TLS alert, as it does
    /// after a TLS 1.3 handshake if it refuses the client's certificate. A test of the route also
    /// reports nginx's error page for that.
    #[error("request to {server} failed: {reason}")]
    Blocked { server: String, reason: String },
    /// The server may have acted on the request.
    #[error("request to {server} failed: {reason}")]
    Exchange { server: String, reason: String },
}

pub(crate) fn is_tls_alert(error: &(dyn Error + 'static)) -> bool {
    iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| {
            cause
                .downcast_ref::<io::Error>()?
                .get_ref()?
                .downcast_ref::<rustls::Error>()
        })
        .any(|cause| matches!(cause, rustls::Error::AlertReceived(_)))
}

/// Appends the causes, because hyper's own messages name only the phase that failed. Keeps the kind
/// of an underlying I/O error.
pub(crate) fn flatten(error: &(dyn Error + 'static)) -> io::Error {
    let mut kind = io::ErrorKind::Other;
    let mut messages = Vec::new();
    for cause in iter::successors(Some(error), |&error| error.source()) {
        messages.push(cause.to_string());
        if let Some(cause) = cause.downcast_ref::<io::Error>() {
            kind = cause.kind();
        }
    }
    io::Error::new(kind, messages.join(": "))
}
