//! Join connections: QUIC connections from nodes that are not members yet and present no client
//! certificate. Contains the client, [`JoinConnection`], and the server loop.
//!
//! Such a connection may only be used for admission, with small messages and for a limited time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig};
use quorate_model::ids::Timestamp;

use crate::admission::slots::AdmissionSlot;
use crate::config::TransportConfig;
use crate::connection::dial;
use crate::connection::handshake::{self, HandshakeError};
use crate::environment::Environment;
use crate::pki::credentials::{Credentials, CredentialsError, join_client_config};
use crate::pki::identity::PeerIdentity;
use crate::pki::session::SessionBinding;
use crate::pki::verifier::{Trust, UntrustedReason};
use crate::refusal_log::RefusalLog;
use crate::rpc::channel::RpcChannel;
use crate::rpc::close::ConnectionContext;
use crate::rpc::server::StreamServer;
use crate::rpc::service::{Caller, Serve, Service};
use crate::tasks::TaskGroup;

/// Maximum size of an admission request or response.
const MAX_MESSAGE_BYTES: usize = 64 * 1024;
/// The server closes a join connection after this long, which leaves time for the Raft commit that
/// admission waits for.
const MAX_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);
/// TLS exporter label from which the session binding is derived.
const BINDING_LABEL: &[u8] = b"EXPORTER-quorate-admission-v1";

/// A joining node's connection to a cluster member. Closed when dropped.
#[derive(Debug)]
pub struct JoinConnection {
    binding: SessionBinding,
    server_identity: PeerIdentity,
    channel: RpcChannel,
    quic: quinn::Connection,
    endpoint: Endpoint,
    /// Dropping this stops the channel's tasks.
    _tasks: TaskGroup,
}

/// Why a join connection, or a request on it, failed. `attempts` describes the failure at each
/// address, and "it" in a message is the server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinConnectionError {
    #[error("no node responded: {attempts}")]
    Unreachable { attempts: String },
    /// The server's certificate does not chain to the CA that the join token pins.
    #[error("the responding node does not belong to the cluster that the token names ({attempts})")]
    UnknownCa { attempts: String },
    #[error("its certificate is not a node certificate: {0}")]
    InvalidIdentity(String),
    #[error("it closed the connection: {0}")]
    Closed(String),
    #[error("it did not respond within {seconds} s")]
    Timeout { seconds: u64 },
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("cannot start the QUIC endpoint: {0}")]
    Endpoint(String),
}

impl JoinConnection {
    /// Connects to one node at any of `addresses`. Sends nothing secret.
    pub async fn connect(
        environment: &Environment,
        config: &TransportConfig,
        socket: Arc<dyn AsyncUdpSocket>,
        addresses: &[String],
        trust: Trust,
    ) -> Result<Self, JoinConnectionError> {
        let mut endpoint_config = EndpointConfig::default();
        endpoint_config.rng_seed(environment.quic_seed);
        let endpoint = Endpoint::new_with_abstract_socket(
            endpoint_config,
            // No server configuration: this endpoint only dials.
            None,
            socket,
            Arc::clone(&environment.runtime),
        )
        .map_err(|error| JoinConnectionError::Endpoint(error.to_string()))?;
        let crypto = join_client_config(trust, Arc::clone(&environment.time))?;
        let mut client = quinn::ClientConfig::new(crypto);
        client.transport_config(config.outgoing_quic_config());
        let attempt = dial::race_addresses(environment, config, addresses, |address| {
            let connecting = endpoint.connect_with(client.clone(), address, dial::SERVER_NAME);
            async move { Ok(connecting.map_err(HandshakeError::connection)?.await?) }
        });
        let quic = attempt.await.map_err(|(attempts, error)| match error {
            Some(HandshakeError::UnknownCa) => JoinConnectionError::UnknownCa { attempts },
            _ => JoinConnectionError::Unreachable { attempts },
        })?;
        let server_identity = handshake::peer_identity(&quic)
            .map_err(|error| JoinConnectionError::InvalidIdentity(error.to_string()))?;
        let stream = quic.open_bi().await;
        let stream = stream.map_err(|error| JoinConnectionError::Closed(error.to_string()))?;
        let tasks = TaskGroup::new(Arc::clone(&environment.runtime));
        let context = ConnectionContext {
            quic: quic.clone(),
            refusals: Arc::default(),
        };
        Ok(Self {
            binding: export_binding(&quic).map_err(JoinConnectionError::Closed)?,
            server_identity,
            channel: RpcChannel::open(
                &tasks,
                &context,
                Service::Admission,
                stream,
                MAX_MESSAGE_BYTES,
            ),
            quic,
            endpoint,
            _tasks: tasks,
        })
    }

    pub fn binding(&self) -> &SessionBinding {
        &self.binding
    }

    pub fn server_identity(&self) -> &PeerIdentity {
        &self.server_identity
    }

    /// Verifies the server's certificate against the CAs that `credentials` trusts. This is for a
    /// joining node that already has a certificate from an external CA, which `connect` does not
    /// check against.
    pub fn verify_server(
        &self,
        credentials: &Credentials,
        now: Timestamp,
    ) -> Result<(), UntrustedReason> {
        credentials.verify_chain(&handshake::peer_chain(&self.quic), now)
    }

    pub async fn call(
        &self,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, JoinConnectionError> {
        let response = tokio::time::timeout(timeout, self.channel.call(request)).await;
        let response = response.map_err(|_| JoinConnectionError::Timeout {
            seconds: timeout.as_secs(),
        })?;
        response.map_err(|_| {
            let reason = self.quic.close_reason().map(|reason| reason.to_string());
            JoinConnectionError::Closed(reason.unwrap_or_default())
        })
    }
}

/// Support for testing the server side.
#[doc(hidden)]
impl JoinConnection {
    /// Writes arbitrary bytes to a new stream, waits for the connection to close and returns the
    /// reason.
    pub async fn send_raw_until_closed(&self, bytes: Bytes) -> String {
        if let Ok((mut send, _receive)) = self.quic.open_bi().await {
            // The server may close the connection during the write.
            let _ = send.write_all(&bytes).await;
            return self.quic.closed().await.to_string();
        }
        String::from("no stream was opened")
    }
}

impl Drop for JoinConnection {
    fn drop(&mut self) {
        self.endpoint.close(0_u32.into(), b"done");
    }
}

/// Serves admission requests on an unauthenticated connection until it closes or
/// `MAX_CONNECTION_LIFETIME` elapses. Frees `slot` on return.
pub(crate) async fn serve(
    quic: quinn::Connection,
    slot: AdmissionSlot,
    handler: Arc<dyn Serve>,
    refusals: Arc<RefusalLog>,
    tasks: TaskGroup,
) {
    let Ok(binding) = export_binding(&quic) else {
        return quic.close(0_u32.into(), b"no session binding");
    };
    let server = StreamServer {
        context: ConnectionContext {
            quic: quic.clone(),
            refusals,
        },
        caller: Caller::Unauthenticated(binding),
        handler: Arc::new(slot.track(handler)),
        max_message_bytes: MAX_MESSAGE_BYTES,
        max_one_way_frame_bytes: MAX_MESSAGE_BYTES,
    };
    let serving = server.run(tasks);
    let _ = tokio::time::timeout(MAX_CONNECTION_LIFETIME, serving).await;
    quic.close(0_u32.into(), b"the join connection has expired");
}

/// Derives the session binding from the TLS session's keys. Both ends get the same value.
fn export_binding(quic: &quinn::Connection) -> Result<SessionBinding, String> {
    let mut bytes = [0; 32];
    quic.export_keying_material(&mut bytes, BINDING_LABEL, b"")
        .map_err(|error| format!("{error:?}"))?;
    Ok(SessionBinding(bytes))
}
