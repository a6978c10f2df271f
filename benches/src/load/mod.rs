//! `quorate-bench`: a load generator for any MQTT broker.
//!
//! ```text
//! scenario --opens--> ConnectionPool: one poll loop and read buffer for all connections
//!    |                  | received packets   ^ output, flushed once per iteration
//!    |                  v                    |
//!    `---- drives ---> ClientHandler (Traffic, or the scenario's own)
//!                        | PayloadHeader: publisher, sequence number, send time
//!                        v
//!                      sequence checks, Histogram --> Report: a table or JSON
//! ```
//!
//! The generator runs on one thread, so it uses at most one CPU, yet the broker must remain the
//! bottleneck. Frames are therefore encoded once and copied, the clock is read once per socket
//! read, and nothing is allocated per message.
//!
//! - `cli`, `options`, `scenario`: the command line and one module per subcommand.
//! - `pool`, `connection`, `handler`, `source_addresses`, `fd_limit`: sockets and the event loop.
//! - `traffic`, `template`, `packet_ids`, `subscribe_queue`, `schedule`: MQTT client behaviour.
//! - `payload_header`, `sequence`, `sequence_set`: detection of loss, duplicates and reordering.
//! - `histogram`, `process`, `progress`, `report`: measurement and output.

pub mod cli;
pub mod connection;
pub mod fd_limit;
pub mod handler;
pub mod histogram;
pub mod options;
pub mod packet_ids;
pub mod payload_header;
pub mod pool;
pub mod process;
pub mod progress;
pub mod report;
pub mod scenario;
pub mod schedule;
pub mod sequence;
pub mod sequence_set;
pub mod source_addresses;
pub mod subscribe_queue;
pub mod template;
pub mod traffic;
