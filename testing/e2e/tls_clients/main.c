/* An MQTT 3.1.1 client that sends itself a message larger than a TLS record, over loopback. It is
 * linked with one of the other files, and exits with 0 if the message returns intact. */

#define _DEFAULT_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tls.h"

static constexpr size_t MAX_FILE_BYTES = 16384;
static constexpr size_t PAYLOAD_BYTES = 32768;

static const unsigned char CONNECT[] = {0x10, 12, 0, 4, 'M', 'Q', 'T', 'T', 4, 2, 0, 60, 0, 0};
static const unsigned char CONNACK[] = {0x20, 2, 0, 0};
static const unsigned char SUBSCRIBE[] = {0x82, 6, 0, 1, 0, 1, 't', 0};
static const unsigned char SUBACK[] = {0x90, 3, 0, 1, 0};
/* The Remaining Length is 3 + PAYLOAD_BYTES. */
static const unsigned char PUBLISH[] = {0x30, 0x83, 0x80, 0x02, 0, 1, 't'};
static const unsigned char DISCONNECT[] = {0xe0, 0};

struct bytes read_file(const char *path) {
    FILE *file = fopen(path, "rb");
    unsigned char *data = malloc(MAX_FILE_BYTES);
    if (!file || !data) {
        err(1, "%s", path);
    }
    size_t length = fread(data, 1, MAX_FILE_BYTES, file);
    fclose(file);
    return (struct bytes){data, length};
}

static void send_all(const unsigned char *data, size_t length) {
    for (size_t sent = 0; sent < length;) {
        sent += tls_write(data + sent, length - sent);
    }
}

static void expect(const char *name, const unsigned char *data, size_t length) {
    for (size_t i = 0; i < length; i++) {
        unsigned char byte;
        tls_read(&byte, 1);
        if (byte != data[i]) {
            errx(1, "byte %zu of %s is %d instead of %d", i, name, byte, data[i]);
        }
    }
}

static int connect_to(int port) {
    struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_port = htons(port),
        .sin_addr = {htonl(INADDR_LOOPBACK)},
    };
    int descriptor = socket(AF_INET, SOCK_STREAM, 0);
    if (descriptor < 0 || connect(descriptor, (struct sockaddr *)&address, sizeof address) != 0) {
        err(1, "port %d", port);
    }
    return descriptor;
}

int main(int argc, char **argv) {
    struct tls_options options = {.server_name = "localhost", .version = 12};
    for (int option; (option = getopt(argc, argv, "a:c:f:k:v:")) != -1;) {
        switch (option) {
        case 'a': options.alpn = optarg; break;
        case 'c': options.certificate = optarg; break;
        case 'f': options.fragment_code = atoi(optarg); break;
        case 'k': options.key = optarg; break;
        case 'v': options.version = atoi(optarg); break;
        default: return 2;
        }
    }
    if (argc - optind != 2) {
        errx(2, "usage: [-a ALPN] [-c CERT -k KEY] [-f FRAGMENT_CODE] [-v 12|13] CA PORT");
    }
    options.ca = argv[optind];
    tls_connect(connect_to(atoi(argv[optind + 1])), &options);

    send_all(CONNECT, sizeof CONNECT);
    expect("CONNACK", CONNACK, sizeof CONNACK);
    send_all(SUBSCRIBE, sizeof SUBSCRIBE);
    expect("SUBACK", SUBACK, sizeof SUBACK);

    static unsigned char message[sizeof PUBLISH + PAYLOAD_BYTES];
    for (size_t i = 0; i < sizeof message; i++) {
        message[i] = i % 251;
    }
    memcpy(message, PUBLISH, sizeof PUBLISH);
    send_all(message, sizeof message);
    expect("PUBLISH", message, sizeof message);
    send_all(DISCONNECT, sizeof DISCONNECT);
    return 0;
}
