//! A test subscriber that runs `mosquitto_sub` and parses the messages and debug lines it prints.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use crate::support::wait::WAIT_TIMEOUT;

/// The `-F` output format: one tab-separated line per message, with the fields of `Message` in
/// order and the payload (`%x`) in hex. The leading word `message` tells these lines apart from the
/// debug lines.
const OUTPUT_FORMAT: &str = "message\t%t\t%q\t%r\t%x\t%E\t%S\t%C\t%P\t%R\t%D\t%F";

/// A received message. The fields after `payload` are MQTT 5.0 properties as printed, and are empty
/// if the property is absent.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) payload: Vec<u8>,
    pub(super) expiry_s: String,
    pub(super) subscription_ids: String,
    pub(super) content_type: String,
    pub(super) user_properties: String,
    pub(super) response_topic: String,
    pub(super) correlation_data: String,
    pub(super) payload_format: String,
}

impl Message {
    /// Parses a line in `OUTPUT_FORMAT`. Returns `None` for debug output.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.strip_prefix("message\t")?.split('\t');
        let mut next = || fields.next().expect("too few fields").to_owned();
        Some(Self {
            topic: next(),
            qos: next().parse().unwrap(),
            retain: next() == "1",
            payload: decode_hex(&next()),
            expiry_s: next(),
            subscription_ids: next(),
            content_type: next(),
            user_properties: next(),
            response_topic: next(),
            correlation_data: next(),
            payload_format: next(),
        })
    }
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let digits = hex.as_bytes().chunks(2);
    let digits = digits.map(|pair| str::from_utf8(pair).unwrap());
    digits
        .map(|pair| u8::from_str_radix(pair, 16).unwrap())
        .collect()
}

/// A running `mosquitto_sub` process. Killed on drop.
pub(super) struct Subscriber {
    child: Child,
    /// The lines of the process's stdout: both messages and debug output.
    lines: Receiver<String>,
    /// Messages parsed from the output but not yet returned by `receive`.
    messages: VecDeque<Message>,
    /// The QoS granted for the first filter.
    pub(super) granted_qos: u8,
    /// The client ID in use, which the broker may have assigned.
    pub(super) client_id: String,
}

impl Subscriber {
    /// Starts `command`, a `mosquitto_sub`, and waits until it has subscribed.
    #[track_caller]
    pub(super) fn start(mut command: Command) -> Self {
        command.args(["-F", OUTPUT_FORMAT]);
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("failed to start mosquitto_sub");
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = sync_channel(1_000);
        // The reader thread exits when the process does.
        thread::spawn(move || {
            for line in output.lines() {
                if sender.send(line.unwrap()).is_err() {
                    return;
                }
            }
        });
        let mut subscriber = Self {
            child,
            lines,
            messages: VecDeque::new(),
            granted_qos: u8::MAX,
            client_id: String::new(),
        };
        // The line reads `Client <ID> received CONNACK (0)`.
        let line = subscriber.wait_for_line(|line| line.contains(" received CONNACK (0)"));
        subscriber.client_id = line.split(' ').nth(1).unwrap().to_owned();
        // The line reads `Subscribed (mid: 1): <QoS>, <QoS>, ...`.
        let line = subscriber.wait_for_line(|line| line.starts_with("Subscribed "));
        let codes = line.split_once("): ").unwrap().1;
        subscriber.granted_qos = codes.split(", ").next().unwrap().parse().unwrap();
        subscriber
    }

    /// Returns the next debug line that matches `predicate`, queueing any messages before it.
    #[track_caller]
    fn wait_for_line(&mut self, predicate: impl Fn(&str) -> bool) -> String {
        loop {
            let line = self.lines.recv_timeout(WAIT_TIMEOUT);
            let line =
                line.expect("mosquitto_sub exited or timed out before printing the expected line");
            if let Some(message) = Message::parse(&line) {
                self.messages.push_back(message);
            } else if predicate(&line) {
                return line;
            }
        }
    }

    #[track_caller]
    pub(super) fn receive(&mut self) -> Message {
        while self.messages.is_empty() {
            let line = self.lines.recv_timeout(WAIT_TIMEOUT);
            let line = line.expect("mosquitto_sub exited or timed out before printing a message");
            self.messages.extend(Message::parse(&line));
        }
        self.messages.pop_front().unwrap()
    }

    /// Receives until a message with `payload` arrives, and returns the payloads before it.
    #[track_caller]
    pub(super) fn receive_until(&mut self, payload: &str) -> Vec<String> {
        let mut preceding = Vec::new();
        loop {
            let message = String::from_utf8(self.receive().payload).unwrap();
            if message == payload {
                return preceding;
            }
            preceding.push(message);
        }
    }

    /// Waits until the client has sent DISCONNECT and exited on its own.
    #[track_caller]
    pub(super) fn wait_for_exit(mut self) {
        self.wait_for_line(|line| line.ends_with(" sending DISCONNECT"));
        assert!(self.child.wait().unwrap().success());
    }

    /// Kills the process with SIGKILL, so the connection closes without a DISCONNECT.
    pub(super) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
