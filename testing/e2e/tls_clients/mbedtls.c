/* Mbed TLS 2 fails on a handshake message that spans records, even if it asked for small ones. */

#include <err.h>
#include <mbedtls/ctr_drbg.h>
#include <mbedtls/entropy.h>
#include <mbedtls/error.h>
#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>

#include "tls.h"

static mbedtls_ssl_context ssl;
static mbedtls_ssl_config config;
static mbedtls_ctr_drbg_context generator;

static int check(const char *step, int result) {
    if (result < 0) {
        char text[200];
        mbedtls_strerror(result, text, sizeof text);
        errx(1, "%s: %s", step, text);
    }
    return result;
}

static void set_identity(const struct tls_options *options) {
    static mbedtls_x509_crt certificate;
    static mbedtls_pk_context key;
    mbedtls_x509_crt_init(&certificate);
    mbedtls_pk_init(&key);
    check("certificate", mbedtls_x509_crt_parse_file(&certificate, options->certificate));
    check("key", mbedtls_pk_parse_keyfile(&key, options->key, nullptr));
    check("identity", mbedtls_ssl_conf_own_cert(&config, &certificate, &key));
}

void tls_connect(int socket, const struct tls_options *options) {
    static mbedtls_entropy_context entropy;
    static mbedtls_x509_crt ca;
    static mbedtls_net_context network;
    static const char *protocols[2];

    if (options->version != 12) {
        errx(2, "Mbed TLS 2 has only TLS 1.2");
    }
    mbedtls_entropy_init(&entropy);
    mbedtls_ctr_drbg_init(&generator);
    check("seed", mbedtls_ctr_drbg_seed(&generator, mbedtls_entropy_func, &entropy, nullptr, 0));
    mbedtls_x509_crt_init(&ca);
    check("CA", mbedtls_x509_crt_parse_file(&ca, options->ca));

    mbedtls_ssl_config_init(&config);
    check("defaults",
          mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM,
                                      MBEDTLS_SSL_PRESET_DEFAULT));
    mbedtls_ssl_conf_rng(&config, mbedtls_ctr_drbg_random, &generator);
    mbedtls_ssl_conf_ca_chain(&config, &ca, nullptr);
    check("fragment length", mbedtls_ssl_conf_max_frag_len(&config, options->fragment_code));
    if (options->certificate) {
        set_identity(options);
    }
    if (options->alpn) {
        protocols[0] = options->alpn;
        check("ALPN", mbedtls_ssl_conf_alpn_protocols(&config, protocols));
    }

    mbedtls_ssl_init(&ssl);
    check("setup", mbedtls_ssl_setup(&ssl, &config));
    check("server name", mbedtls_ssl_set_hostname(&ssl, options->server_name));
    network.fd = socket;
    mbedtls_ssl_set_bio(&ssl, &network, mbedtls_net_send, mbedtls_net_recv, nullptr);
    check("handshake", mbedtls_ssl_handshake(&ssl));
}

size_t tls_write(const unsigned char *data, size_t length) {
    return check("write", mbedtls_ssl_write(&ssl, data, length));
}

size_t tls_read(unsigned char *data, size_t length) {
    int count = mbedtls_ssl_read(&ssl, data, length);
    return check("read", count == 0 ? MBEDTLS_ERR_SSL_CONN_EOF : count);
}
