//! MQTT over QUIC. Each QUIC connection is bridged through a Unix socket pair to a reactor
//! (event-loop thread), which treats it like a TCP connection.
//!
//! ```text
//!                  QuicListener: an endpoint, a thread per reactor
//! client                 |                                      reactor
//! control stream <-> Bridge <===== socket pair, MQTT as on TCP =====> Connection
//! data streams   <->   | uplink:   merges complete packets from all streams
//!                      | downlink: routes each packet to its stream
//! ```
//!
//! A client's first stream is its *control stream*; any further ones are *data streams*. While the
//! client uses only the control stream, bytes are relayed unchanged. Once it opens a data stream,
//! the bridge splits the bytes into packets, and [`Demux`](demux::Demux) tracks which stream each
//! packet belongs to. `docs/adr/0021-quic-bridge.md` specifies which packets are allowed on which
//! stream.
//!
//! - `listener`, `accept`, `config`: accepting connections, on behalf of a `host`.
//! - `bridge`, `uplink`, `downlink`, `data_stream`, `stream_queues`: relaying bytes.
//! - `partial_packets`: limiting the memory for packets that have arrived in part.
//! - `keep_alive`: pinging a silent client before its QUIC idle timeout.
//! - `handshakes`: shedding connections that open no stream.
//! - `gate`, `strays`, `buckets`: discarding floods that belong to no connection.
//! - `pacer`, `flood`: slowing down or closing a client that would saturate its thread.
//! - `suspects`: slowing down the return of a client that has been closed for that.
//! - `demux`, `subscriptions`: routing packets to streams.
//! - `boundary`, `split`, `packet_head`: minimal MQTT parsing.

mod accept;
mod boundary;
mod bridge;
mod buckets;
mod config;
mod data_stream;
mod demux;
mod downlink;
mod flood;
mod gate;
mod handshakes;
mod host;
mod keep_alive;
mod listener;
mod pacer;
mod packet_head;
mod partial_packets;
mod split;
mod strays;
mod stream_queues;
mod subscriptions;
mod suspects;
mod uplink;

pub use host::{QuicHost, QuicRefusal};
pub use listener::QuicListener;
