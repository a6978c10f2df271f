//! The behaviour of one simulated MQTT client.

use std::collections::VecDeque;
use std::f64::consts::TAU;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{Connection, Endpoint, Error, Message};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{
    Connect, LastWill, Publication, PublishProperties, SubscriptionOptions,
};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::access::PASSWORD;
use crate::platform::random_seed;

const KEEP_ALIVE_S: u16 = 20;
/// A persistent session that reconnects within this time is not reported as offline.
const WILL_DELAY_S: u32 = 5;
const ONLINE: &[u8] = br#"{"state":"online"}"#;
const OFFLINE: &[u8] = br#"{"state":"offline"}"#;

/// Time between the first connections of consecutive devices.
const START_INTERVAL: Duration = Duration::from_millis(20);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(16);
/// The backoff after a refusal, which lasts until the user changes users, rules or bans.
const REFUSED_BACKOFF: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct Device {
    pub(super) id: String,
    pub(super) user: &'static str,
    /// Set for a persistent session.
    pub(super) session_expiry_s: Option<u32>,
    /// Topic of the retained online status, and of the will that replaces it.
    pub(super) status_topic: Option<String>,
    /// Topic and payload of the retained configuration.
    pub(super) config: Option<(String, Value)>,
    pub(super) subscriptions: Vec<(String, QoS)>,
    pub(super) feed: Option<Feed>,
    /// Time that the device needs to process one QoS 1 or 2 message.
    pub(super) processing_time: Duration,
    /// Time for which the device processes nothing once it has caught up.
    pub(super) idle_time: Duration,
    pub(super) churn: Option<Churn>,
}

/// Messages that a device publishes periodically.
#[derive(Debug)]
pub(super) struct Feed {
    /// Each message goes to a random one of these.
    pub(super) topics: Vec<String>,
    pub(super) period: Duration,
    pub(super) qos: QoS,
    /// Builds a payload from the current load, which is 1 on average.
    pub(super) payload: fn(f64) -> Value,
}

/// Makes a device leave and return periodically.
#[derive(Debug, Clone, Copy)]
pub(super) struct Churn {
    pub(super) online: Duration,
    pub(super) exit: Exit,
    pub(super) offline: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Exit {
    Disconnect,
    CloseSocket,
    /// Leaves the socket open, which ends in a keep-alive timeout or a takeover.
    FallSilent,
}

impl Device {
    /// Keeps the device connected, moving to the next endpoint with every attempt.
    pub(super) async fn run(self, index: usize, endpoints: Arc<[Endpoint]>, started: Instant) {
        sleep(START_INTERVAL * index as u32).await;
        let mut backoff = MIN_BACKOFF;
        let mut silent_connection = None;
        for endpoint in endpoints.iter().cycle().skip(index) {
            let attempted = Instant::now();
            let result = self.serve(endpoint, started).await;
            if result.is_ok() || attempted.elapsed() > MAX_BACKOFF {
                backoff = MIN_BACKOFF;
            }
            let pause = match result {
                Ok((mut connection, churn)) => {
                    match churn.exit {
                        Exit::Disconnect => {
                            // The device leaves whether or not the node responds.
                            let _ = self.publish_status(&mut connection, OFFLINE);
                            let _ = connection.close().await;
                        }
                        Exit::CloseSocket => drop(connection),
                        Exit::FallSilent => drop(silent_connection.replace(connection)),
                    }
                    churn.offline
                }
                Err(error) if is_refusal(&error) => REFUSED_BACKOFF,
                Err(_) => {
                    let pause = backoff;
                    backoff = MAX_BACKOFF.min(backoff * 2);
                    pause
                }
            };
            sleep(jitter(pause)).await;
        }
    }

    /// Connects and works until the connection fails, or until it is time to leave.
    async fn serve(
        &self,
        endpoint: &Endpoint,
        started: Instant,
    ) -> Result<(Connection, Churn), Error> {
        let mut connection = self.connect(endpoint).await?;
        let now = Instant::now();
        let leave_at = now + jitter(self.churn.map_or(Duration::ZERO, |churn| churn.online));
        let period = self.feed.as_ref().map(|feed| feed.period);
        let mut publish_at = now + period.unwrap_or_default().mul_f64(random_fraction());
        let mut process_at = now;
        // The server's in-flight window bounds this queue.
        let mut unprocessed = VecDeque::<Message>::new();
        loop {
            tokio::select! {
                message = connection.next() => {
                    unprocessed.extend(message?.filter(|message| message.qos != QoS::AtMostOnce));
                }
                () = sleep_until(process_at), if !unprocessed.is_empty() => {
                    if let Some(message) = unprocessed.pop_front() {
                        connection.acknowledge(&message);
                    }
                    process_at = Instant::now() + self.processing_time;
                    if unprocessed.is_empty() {
                        process_at += self.idle_time;
                    }
                }
                () = sleep_until(publish_at), if period.is_some() => {
                    if let Some(feed) = &self.feed {
                        let load = load_at(started.elapsed());
                        feed.publish(&mut connection, load)?;
                        publish_at = Instant::now() + jitter(feed.period).div_f64(load);
                    }
                }
                () = sleep_until(leave_at), if self.churn.is_some() => {
                    if let Some(churn) = self.churn {
                        return Ok((connection, churn));
                    }
                }
            }
        }
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Error> {
        let will = self.status_topic.as_deref().map(|topic| LastWill {
            topic,
            payload: OFFLINE,
            qos: QoS::AtLeastOnce,
            retain: true,
            delay_s: WILL_DELAY_S,
            properties: json_properties(),
        });
        let connect = Connect {
            clean_start: self.session_expiry_s.is_none(),
            session_expiry_s: self.session_expiry_s,
            keep_alive_s: KEEP_ALIVE_S,
            will,
            user_name: Some(self.user),
            password: Some(PASSWORD.as_bytes()),
            ..Connect::new(Version::V5, &self.id)
        };
        let mut connection = Connection::open(endpoint, connect).await?;
        for (filter, qos) in &self.subscriptions {
            connection.subscribe(filter, SubscriptionOptions::from_qos(*qos))?;
        }
        self.publish_status(&mut connection, ONLINE)?;
        if let Some((topic, config)) = &self.config {
            retain(&mut connection, topic, config.to_string().as_bytes())?;
        }
        Ok(connection)
    }

    fn publish_status(&self, connection: &mut Connection, status: &[u8]) -> Result<(), Error> {
        match &self.status_topic {
            Some(topic) => retain(connection, topic, status),
            None => Ok(()),
        }
    }
}

impl Feed {
    /// Skips the message if the node is not keeping up.
    fn publish(&self, connection: &mut Connection, load: f64) -> Result<(), Error> {
        if !connection.can_publish() {
            return Ok(());
        }
        let payload = (self.payload)(load).to_string();
        connection.publish(Publication {
            topic: &self.topics[random_seed() as usize % self.topics.len()],
            payload: payload.as_bytes(),
            qos: self.qos,
            retain: false,
            properties: json_properties(),
        })?;
        Ok(())
    }
}

fn is_refusal(error: &Error) -> bool {
    let Error::Refused { reason, .. } = error else {
        return false;
    };
    matches!(
        reason,
        ReasonCode::BadUserNameOrPassword | ReasonCode::NotAuthorized | ReasonCode::Banned
    )
}

fn retain(connection: &mut Connection, topic: &str, payload: &[u8]) -> Result<(), Error> {
    if !connection.can_publish() {
        return Ok(());
    }
    connection.publish(Publication {
        topic,
        payload,
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: json_properties(),
    })?;
    Ok(())
}

fn json_properties() -> PublishProperties<'static> {
    PublishProperties {
        payload_is_utf8: Some(true),
        content_type: Some("application/json"),
        ..PublishProperties::default()
    }
}

/// Two overlaid waves between 0.6 and 1.4, which all devices follow so that the charts move.
fn load_at(time: Duration) -> f64 {
    let wave = |period_s: f64| (TAU * time.as_secs_f64() / period_s).sin();
    1.0 + 0.3 * wave(180.0) + 0.1 * wave(47.0)
}

/// Returns a random number from 0 to 1.
pub(super) fn random_fraction() -> f64 {
    f64::from(random_seed() as u32) / f64::from(u32::MAX)
}

/// Varies `duration` by up to a quarter.
fn jitter(duration: Duration) -> Duration {
    duration.mul_f64(0.75 + random_fraction() / 2.0)
}
