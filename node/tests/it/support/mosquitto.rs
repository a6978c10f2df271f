//! A mosquitto broker as a child process.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};

use crate::support::ports::free_port;
use crate::support::wait::wait_for_listener;

/// Killed on drop.
pub(crate) struct Mosquitto {
    process: Child,
    pub(crate) address: SocketAddr,
}

impl Mosquitto {
    /// Accepts anonymous clients by default. `options` are further lines of configuration, with
    /// paths relative to `dir`.
    pub(crate) fn start(dir: &Path, options: &[&str]) -> Self {
        let port = free_port();
        let config = [
            &format!("listener {port} 127.0.0.1"),
            "allow_anonymous true",
            "log_type error",
            &options.join("\n"),
        ];
        fs::write(dir.join("mosquitto.conf"), config.join("\n") + "\n").unwrap();
        Self::start_configured(dir, port)
    }

    /// Runs the `mosquitto.conf` in `dir`, which must have a listener on `port`.
    pub(crate) fn start_configured(dir: &Path, port: u16) -> Self {
        let process = Command::new("/usr/sbin/mosquitto")
            .args(["-c", "mosquitto.conf"])
            .current_dir(dir)
            .spawn();
        let mosquitto = Self {
            process: process.expect("mosquitto should be installed"),
            address: ([127, 0, 0, 1], port).into(),
        };
        wait_for_listener(mosquitto.address);
        mosquitto
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
