//! One MQTT connection of a test client. Records each request in the history, then passes it to a
//! driver task: rumqttc for clean MQTT 5 sessions, or the hand-written `raw` driver for the others.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_checkers::history::{Action, Message, Response};
use rumqttc::v5::AsyncClient;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::driver::{ConnectOptions, ConnectionState, Request, StateReporter, to_qos};
use super::raw::{self, SessionState};
use super::tracker::{PendingRequest, RequestTracker};
use super::{payload, rumqttc_driver};
use crate::recorder::Recorder;

/// Publishes are skipped while this many requests are unacknowledged.
const MAX_PENDING_REQUESTS: usize = 200;

pub(super) struct Connection {
    /// The requests that await an acknowledgement. Shared with the driver, which completes them.
    tracker: Arc<Mutex<RequestTracker>>,
    pub(super) state: watch::Receiver<ConnectionState>,
    sender: RequestSender,
    driver: AbortHandle,
    connection_id: u32,
    session: Option<Arc<Mutex<SessionState>>>,
}

/// The channel to the driver task.
enum RequestSender {
    Rumqttc(AsyncClient),
    Raw(mpsc::Sender<Request>),
}

impl Connection {
    /// Connects and waits for CONNACK. Returns `None` if the attempt fails or times out. `session`
    /// is `None` for a clean session.
    pub(super) async fn open(
        recorder: &Recorder,
        options: ConnectOptions,
        session: Option<Arc<Mutex<SessionState>>>,
    ) -> Option<Self> {
        let connection_id = recorder.next_connection();
        let operation = recorder.invoke(Action::Connect {
            connection: connection_id,
            client: options.client_id.clone(),
            user: options.user.clone(),
            node: options.node.clone(),
            is_persistent: options.is_persistent,
            will: options.will.clone(),
        });
        let tracker = RequestTracker::new(recorder.clone(), connection_id);
        let tracker = Arc::new(Mutex::new(tracker));
        let (state_tx, state_rx) = watch::channel(ConnectionState::Connecting);
        let reporter = StateReporter {
            connect_operation: operation,
            tracker: Arc::clone(&tracker),
            state: state_tx,
        };
        // The `raw` driver needs session state even if that lasts for only one connection.
        let needs_raw = options.is_mqtt3 || options.uses_object;
        let session = session.or_else(|| needs_raw.then(Arc::default));
        let connect_timeout = options.connect_timeout;
        let (sender, driver) = match session.clone() {
            None => {
                let (requests, driver) = rumqttc_driver::start(options, reporter);
                (RequestSender::Rumqttc(requests), driver)
            }
            Some(session) => {
                let (requests, driver) = raw::start(options, reporter, session);
                (RequestSender::Raw(requests), driver)
            }
        };
        let mut connection = Self {
            tracker,
            state: state_rx,
            sender,
            driver: driver.abort_handle(),
            connection_id,
            session,
        };
        let connack = connection
            .state
            .wait_for(|state| *state != ConnectionState::Connecting);
        let is_connected = matches!(
            timeout(connect_timeout, connack).await,
            Ok(Ok(state)) if matches!(*state, ConnectionState::Connected { .. })
        );
        if !is_connected {
            // On a timeout the outcome is unknown: the node may have accepted the CONNECT.
            if *connection.state.borrow() == ConnectionState::Connecting {
                connection.driver.abort();
                let mut tracker = connection.tracker.lock();
                tracker.is_closed = true;
                recorder.info(operation, "timed out waiting for CONNACK");
            }
            return None;
        }
        Some(connection)
    }

    pub(super) fn is_closed(&self) -> bool {
        *self.state.borrow() == ConnectionState::Closed
    }

    /// Whether all requests have been acknowledged. Publishes are ignored unless
    /// `include_publishes` is set.
    pub(super) fn is_idle(&self, include_publishes: bool) -> bool {
        let is_session_idle = !include_publishes || self.session_unacked() == 0;
        self.tracker.lock().is_idle(include_publishes) && is_session_idle
    }

    /// A persistent session tracks its sent publishes itself, because they outlive the connection.
    fn session_unacked(&self) -> usize {
        let session = self.session.as_ref();
        session.map_or(0, |session| session.lock().unacked_count())
    }

    /// Whether all reads started by `read_retained` have completed.
    pub(super) fn reads_complete(&self) -> bool {
        self.tracker.lock().reads_complete()
    }

    pub(super) fn publish(&self, message: Message) {
        let session_pending = self.session_unacked();
        let mut tracker = self.tracker.lock();
        if tracker.pending_count() + session_pending >= MAX_PENDING_REQUESTS {
            return;
        }
        let operation = tracker.recorder.invoke(Action::Publish {
            connection: self.connection_id,
            message: message.clone(),
        });
        let qos = message.qos;
        let request = Request::Publish { operation, message };
        let pending = PendingRequest::Publish { operation, qos };
        self.submit(&mut tracker, pending, request);
    }

    pub(super) fn subscribe(&self, filter: &str, qos: u8) {
        let mut tracker = self.tracker.lock();
        let operation = tracker.recorder.invoke(Action::Subscribe {
            connection: self.connection_id,
            filter: filter.to_owned(),
            qos,
        });
        let pending = PendingRequest::Subscribe { operation };
        let filter = filter.to_owned();
        let request = Request::Subscribe { filter, qos };
        self.submit(&mut tracker, pending, request);
    }

    pub(super) fn unsubscribe(&self, filter: &str) {
        let mut tracker = self.tracker.lock();
        let operation = tracker.recorder.invoke(Action::Unsubscribe {
            connection: self.connection_id,
            filter: filter.to_owned(),
        });
        let pending = PendingRequest::Unsubscribe { operation };
        let filter = filter.to_owned();
        self.submit(&mut tracker, pending, Request::Unsubscribe { filter });
    }

    /// Reads the retained message of `topic` by subscribing to it, unless a read of that topic is
    /// already in progress.
    pub(super) fn read_retained(&self, topic: &str) {
        self.read_due_markers();
        let mut tracker = self.tracker.lock();
        if tracker.can_start_read(topic) {
            self.start_read(&mut tracker, topic.to_owned());
        }
    }

    /// Lets the reads of empty topics complete.
    pub(super) fn read_due_markers(&self) {
        let mut tracker = self.tracker.lock();
        for marker in tracker.due_markers() {
            self.start_read(&mut tracker, marker);
        }
    }

    fn start_read(&self, tracker: &mut RequestTracker, topic: String) {
        let operation = tracker.recorder.invoke(Action::ReadRetained {
            connection: self.connection_id,
            topic: topic.clone(),
        });
        tracker.start_read(&topic, operation);
        let filter = topic.clone();
        let pending = PendingRequest::ReadRetained { topic };
        self.submit(tracker, pending, Request::Subscribe { filter, qos: 1 });
    }

    /// Passes a request to the driver, or records it as failed if the driver's queue is full or
    /// closed. The tracker stays locked so that its queue has the same order as the driver's.
    fn submit(&self, tracker: &mut RequestTracker, pending: PendingRequest, request: Request) {
        tracker.enqueue(pending);
        if !self.try_send(request) {
            tracker.reject_last();
        }
    }

    fn try_send(&self, request: Request) -> bool {
        let client = match &self.sender {
            RequestSender::Raw(requests) => return requests.try_send(request).is_ok(),
            RequestSender::Rumqttc(client) => client,
        };
        let result = match request {
            Request::Publish { message, .. } => {
                let payload = payload::encode(&message.id, message.padding);
                client.try_publish(message.topic, to_qos(message.qos), message.retain, payload)
            }
            Request::Subscribe { filter, qos } => client.try_subscribe(filter, to_qos(qos)),
            Request::Unsubscribe { filter } => client.try_unsubscribe(filter),
            Request::Disconnect => client.try_disconnect(),
        };
        result.is_ok()
    }

    /// Sends DISCONNECT and waits briefly for the node to close the connection.
    pub(super) async fn disconnect(mut self) {
        let is_queued = {
            let mut tracker = self.tracker.lock();
            if tracker.is_closed {
                return;
            }
            tracker.is_closed = true;
            let action = Action::Disconnect {
                connection: self.connection_id,
            };
            let operation = tracker.recorder.invoke(action);
            tracker.recorder.ok(operation, Response::Done);
            self.try_send(Request::Disconnect)
        };
        if is_queued {
            // The node closes the connection once it has read the DISCONNECT.
            let closed = self
                .state
                .wait_for(|state| *state == ConnectionState::Closed);
            let _ = timeout(Duration::from_secs(1), closed).await;
        }
        self.driver.abort();
        self.tracker.lock().close("the client disconnected");
    }

    /// Drops the connection without sending DISCONNECT.
    pub(super) fn abort(self) {
        let mut tracker = self.tracker.lock();
        if !tracker.is_closed {
            tracker.is_closed = true;
            let action = Action::Abort {
                connection: self.connection_id,
            };
            let operation = tracker.recorder.invoke(action);
            tracker.recorder.ok(operation, Response::Done);
        }
        self.driver.abort();
        tracker.close("the client aborted the connection");
    }
}
