//! The command line of `quorate-scale broker`.

use std::time::Duration;

use clap::{Args, value_parser};

/// Run one broker with millions of in-memory connections: connect, traffic and a mass disconnect
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Options {
    /// Number of devices
    #[arg(long, default_value_t = 5_000_000, value_parser = value_parser!(u32).range(100..=100_000_000))]
    pub(super) connections: u32,
    /// Number of broker threads
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u8).range(1..=64))]
    pub(super) reactors: u8,
    /// Use clean sessions instead of persistent ones
    #[arg(long)]
    pub(super) clean: bool,
    /// Keep-alive of the devices, which is also the least duration of the traffic
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u16).range(1..))]
    pub(super) keep_alive: u16,
    /// QoS 1 messages per second to random devices
    #[arg(long, default_value_t = 10_000)]
    pub(super) rate: u32,
    /// Also publish one QoS 1 message to all devices
    #[arg(long)]
    pub(super) broadcast: bool,
}

impl Options {
    pub(super) fn keep_alive_period(&self) -> Duration {
        Duration::from_secs(u64::from(self.keep_alive))
    }
}
