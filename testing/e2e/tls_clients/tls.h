/* What main.c needs from a TLS library. Every failure ends the program. */
#pragma once

#include <stddef.h>

struct tls_options {
    const char *server_name;
    /* Files in DER. The client's certificate and its RSA key may be null. */
    const char *ca;
    const char *certificate;
    const char *key;
    /* May be null. */
    const char *alpn;
    /* 12 for TLS 1.2 and 13 for TLS 1.3. */
    int version;
    /* The max_fragment_length code of RFC 6066, which stands for 256 << code bytes, or 0. */
    int fragment_code;
};

struct bytes {
    unsigned char *data;
    size_t length;
};

void tls_connect(int socket, const struct tls_options *options);
/* Both transfer at least one byte, and return the count. */
size_t tls_write(const unsigned char *data, size_t length);
size_t tls_read(unsigned char *data, size_t length);

/* Provided by main.c. */
struct bytes read_file(const char *path);
