//! Publishes test messages by running `mosquitto_pub` once per call.
//!
//! `Connector::command` builds the command line for the cluster, transport and protocol version
//! under test. It turns on debug output, which lists the packets sent and received.

use std::io::Write;
use std::process::Stdio;

use super::Connector;

impl Connector {
    /// Publishes `payload` at QoS 1 and returns the debug output of `mosquitto_pub`.
    #[track_caller]
    pub(super) fn publish(&self, client_id: &str, topic: &str, payload: &str) -> String {
        self.publish_with(client_id, topic, payload.as_bytes(), &["-q", "1"])
    }

    /// Publishes `payload` with extra command-line `options` and returns the debug output.
    #[track_caller]
    pub(super) fn publish_with(
        &self,
        client_id: &str,
        topic: &str,
        payload: &[u8],
        options: &[&str],
    ) -> String {
        // `-s` sends all of stdin as one message but rejects empty input; `-n` sends an empty
        // message.
        let payload_flag = if payload.is_empty() { "-n" } else { "-s" };
        self.run_publisher(
            client_id,
            payload,
            &[&["-t", topic, payload_flag], options].concat(),
        )
    }

    /// Publishes one message per line, without waiting for acknowledgements in between.
    #[track_caller]
    pub(super) fn publish_lines(&self, client_id: &str, topic: &str, lines: &[String], qos: u8) {
        let input = lines.join("\n") + "\n";
        let options = ["-t", topic, "-l", "-q", &qos.to_string()];
        self.run_publisher(client_id, input.as_bytes(), &options);
    }

    /// Runs `mosquitto_pub` with `input` on stdin, asserts success and returns its stdout.
    #[track_caller]
    fn run_publisher(&self, client_id: &str, input: &[u8], options: &[&str]) -> String {
        let mut command = self.command("mosquitto_pub", client_id);
        command.args(options).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("failed to start mosquitto_pub");
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input).unwrap();
        drop(stdin);
        let output = child.wait_with_output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{stdout}{stderr}");
        stdout
    }
}
