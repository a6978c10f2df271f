/* BearSSL asks for the largest fragment length that fits its buffers, and fails on a larger
 * encrypted record. */

#include <bearssl.h>
#include <err.h>
#include <string.h>
#include <unistd.h>

#include "tls.h"

enum { FULL_RECORD_BYTES = 16384 };

static br_ssl_client_context client;
static br_sslio_context io;
static int descriptor;

static int socket_read(void *socket, unsigned char *data, size_t length) {
    ssize_t count = read(*(int *)socket, data, length);
    return count > 0 ? count : -1;
}

static int socket_write(void *socket, const unsigned char *data, size_t length) {
    return write(*(int *)socket, data, length);
}

static int check(const char *step, int result) {
    if (result < 0) {
        errx(1, "%s: BearSSL error %d", step, br_ssl_engine_last_error(&client.eng));
    }
    return result;
}

static void append_to_name(void *context, const void *data, size_t length) {
    static unsigned char buffer[1024];
    br_x500_name *name = context;
    if (length > sizeof buffer - name->len) {
        errx(1, "the CA's name is too long");
    }
    memcpy(buffer + name->len, data, length);
    *name = (br_x500_name){buffer, name->len + length};
}

static const br_x509_trust_anchor *read_anchor(const char *path) {
    static br_x509_decoder_context decoder;
    static br_x509_trust_anchor anchor = {.flags = BR_X509_TA_CA};
    struct bytes file = read_file(path);
    br_x509_decoder_init(&decoder, append_to_name, &anchor.dn);
    br_x509_decoder_push(&decoder, file.data, file.length);
    const br_x509_pkey *key = br_x509_decoder_get_pkey(&decoder);
    if (!key) {
        errx(1, "%s is not a certificate", path);
    }
    anchor.pkey = *key;
    return &anchor;
}

static void set_identity(const struct tls_options *options) {
    static br_x509_certificate certificate;
    static br_skey_decoder_context decoder;
    struct bytes file = read_file(options->certificate);
    certificate = (br_x509_certificate){file.data, file.length};
    file = read_file(options->key);
    br_skey_decoder_init(&decoder);
    br_skey_decoder_push(&decoder, file.data, file.length);
    const br_rsa_private_key *key = br_skey_decoder_get_rsa(&decoder);
    if (!key) {
        errx(1, "%s is not an RSA key", options->key);
    }
    br_ssl_client_set_single_rsa(&client, &certificate, 1, key, br_rsa_pkcs1_sign_get_default());
}

void tls_connect(int socket, const struct tls_options *options) {
    static br_x509_minimal_context verifier;
    static unsigned char input[BR_SSL_BUFSIZE_INPUT];
    static unsigned char output[BR_SSL_BUFSIZE_OUTPUT];
    static const char *protocols[1];

    if (options->version != 12) {
        errx(2, "BearSSL has only TLS 1.2");
    }
    br_ssl_client_init_full(&client, &verifier, read_anchor(options->ca), 1);
    size_t unused = 0;
    if (options->fragment_code) {
        unused = FULL_RECORD_BYTES - (256 << options->fragment_code);
    }
    br_ssl_engine_set_buffers_bidi(&client.eng, input, sizeof input - unused, output,
                                   sizeof output - unused);
    if (options->certificate) {
        set_identity(options);
    }
    if (options->alpn) {
        protocols[0] = options->alpn;
        br_ssl_engine_set_protocol_names(&client.eng, protocols, 1);
    }
    descriptor = socket;
    br_ssl_client_reset(&client, options->server_name, 0);
    br_sslio_init(&io, &client.eng, socket_read, &descriptor, socket_write, &descriptor);
    check("handshake", br_sslio_flush(&io));
}

size_t tls_write(const unsigned char *data, size_t length) {
    int count = check("write", br_sslio_write(&io, data, length));
    check("write", br_sslio_flush(&io));
    return count;
}

size_t tls_read(unsigned char *data, size_t length) {
    return check("read", br_sslio_read(&io, data, length));
}
