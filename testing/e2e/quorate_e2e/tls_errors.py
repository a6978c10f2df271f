"""Keeps the failure of one TLS socket from spreading to the others of its thread."""

import _ssl
import ctypes

# `_ssl` has no file if it is built into the interpreter.
OPENSSL = ctypes.CDLL(getattr(_ssl, "__file__", None))


def clear_tls_errors():
    """Call after a socket has failed.

    Python leaves the failure in OpenSSL's error queue, which belongs to the thread. Later reads
    from healthy sockets would report it as their own.
    """
    OPENSSL.ERR_clear_error()
