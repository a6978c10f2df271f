/* wolfSSL fails on a TLS 1.3 session ticket whose nonce is longer than 8 bytes. */

#include <err.h>
#include <string.h>
/* The build options must precede the library's other headers. */
#include <wolfssl/options.h>
#include <wolfssl/ssl.h>

#include "tls.h"

static WOLFSSL *ssl;

static int check(const char *step, int result) {
    if (result <= 0) {
        int error = ssl ? wolfSSL_get_error(ssl, result) : result;
        errx(1, "%s: wolfSSL error %d, %s", step, error, wolfSSL_ERR_reason_error_string(error));
    }
    return result;
}

void tls_connect(int socket, const struct tls_options *options) {
    const int der = WOLFSSL_FILETYPE_ASN1;
    check("init", wolfSSL_Init());
    WOLFSSL_CTX *context = wolfSSL_CTX_new(options->version == 13 ? wolfTLSv1_3_client_method()
                                                                  : wolfTLSv1_2_client_method());
    struct bytes ca = read_file(options->ca);
    check("CA", wolfSSL_CTX_load_verify_buffer(context, ca.data, ca.length, der));
    wolfSSL_CTX_set_verify(context, WOLFSSL_VERIFY_PEER, nullptr);
    if (options->certificate) {
        check("certificate", wolfSSL_CTX_use_certificate_file(context, options->certificate, der));
        check("key", wolfSSL_CTX_use_PrivateKey_file(context, options->key, der));
    }

    ssl = wolfSSL_new(context);
    check("server name", wolfSSL_check_domain_name(ssl, options->server_name));
    if (options->fragment_code) {
        check("fragment length", wolfSSL_UseMaxFragment(ssl, options->fragment_code));
    }
    if (options->alpn) {
        check("ALPN", wolfSSL_UseALPN(ssl, (char *)options->alpn, strlen(options->alpn),
                                      WOLFSSL_ALPN_FAILED_ON_MISMATCH));
    }
    check("socket", wolfSSL_set_fd(ssl, socket));
    check("handshake", wolfSSL_connect(ssl));
}

size_t tls_write(const unsigned char *data, size_t length) {
    return check("write", wolfSSL_write(ssl, data, length));
}

size_t tls_read(unsigned char *data, size_t length) {
    return check("read", wolfSSL_read(ssl, data, length));
}
