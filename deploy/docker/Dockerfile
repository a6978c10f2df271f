# syntax=docker/dockerfile:1
# Builds an image that contains only the statically linked `quorate` binary and CA certificates.
# Run from the repository root:
#   docker build -f deploy/docker/Dockerfile -t quorate .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
# Link statically so that the image needs no C library. Use glibc rather than musl, because its
# allocator is faster under multithreaded load.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    host=$(rustc -vV | sed -n 's/^host: //p') \
    && export OPENSSL_STATIC=1 OPENSSL_INCLUDE_DIR=/usr/include \
        OPENSSL_LIB_DIR="$(pkg-config --variable=libdir openssl)" \
    && RUSTFLAGS="-C target-feature=+crt-static" cargo build --profile dist --locked \
        --target "$host" --package quorate-node --bin quorate --features kafka \
    && install -D "target/$host/dist/quorate" /image/usr/local/bin/quorate \
    && install -D -m 0644 -t /image/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt \
    && install -d -o 10001 -g 10001 -m 0700 /image/var/lib/quorate

# deploy/release/build reuses this stage with its own /image.
FROM scratch
COPY --from=build /image /
LABEL org.opencontainers.image.title="Quorate" \
    org.opencontainers.image.description="An MQTT broker cluster built on Raft" \
    org.opencontainers.image.licenses="Apache-2.0"
USER 10001:10001
ENV PATH=/usr/local/bin QUORATE_NODE__DATA_DIR=/var/lib/quorate/data
# 4370: QUIC between nodes. 1883: MQTT.
EXPOSE 4370/udp 1883/tcp
VOLUME /var/lib/quorate
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/quorate"]
CMD ["node", "start"]
