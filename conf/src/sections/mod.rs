//! The declaration of every configuration key. The doc comments of sections and keys are also the
//! text of the example files and of the configuration reference, so they address the operator.

pub(crate) mod admin;
pub(crate) mod auth;
pub(crate) mod broker;
pub(crate) mod cluster;
pub(crate) mod declare;
pub(crate) mod discovery;
pub(crate) mod listeners;
pub(crate) mod log;
pub(crate) mod mqtt;
pub(crate) mod node;
pub(crate) mod quotas;
pub(crate) mod schema;
pub(crate) mod sessions;
pub(crate) mod transport;

use std::path::Path;

/// The validated configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: node::NodeConfig,
    pub cluster: cluster::ClusterConfig,
    /// The subsection of `cluster` that `cluster.discovery_strategy` selects.
    pub discovery: discovery::Discovery,
    pub transport: transport::TransportConfig,
    pub broker: broker::BrokerConfig,
    /// Has no enabled listeners on a core-only node.
    pub listeners: listeners::ListenersConfig,
    pub mqtt: mqtt::MqttConfig,
    pub sessions: sessions::SessionsConfig,
    pub quotas: quotas::QuotasConfig,
    pub auth: auth::AuthConfig,
    pub auth_jwt: auth::JwtConfig,
    pub auth_http: auth::HttpAuthConfig,
    pub auth_postgres: auth::PostgresAuthConfig,
    /// The authenticators whose cluster-wide values this node cannot apply. They must admit no
    /// client, because those values may retire a key that their sections still have.
    pub conflicting_authenticators: Vec<auth::AuthMethod>,
    pub admin: admin::AdminConfig,
    pub admin_oidc: admin::OidcConfig,
    pub log: log::LogConfig,
}

impl Config {
    /// The files from which listeners and authenticators load their certificates and keys.
    pub fn credential_files(&self) -> Vec<&Path> {
        let mut files: Vec<&Path> = Vec::new();
        let listeners = self.listeners.enabled.iter();
        for tls in listeners.filter_map(|listener| listener.tls.as_ref()) {
            files.extend([tls.cert.as_path(), tls.key.as_path()]);
            files.extend(tls.verifying_ca());
            files.extend(tls.crl.as_deref());
        }
        let jwt = &self.auth_jwt;
        let http = &self.auth_http;
        files.extend(jwt.secrets().filter_map(|(_, secret)| secret.file()));
        files.extend(jwt.public_keys().map(|(_, file)| file));
        for file in [
            &jwt.ca, &jwt.cert, &jwt.key, &http.ca, &http.cert, &http.key,
        ] {
            files.extend(file.as_deref());
        }
        let postgres = &self.auth_postgres;
        files.extend(postgres.password.iter().filter_map(|secret| secret.file()));
        for file in [&postgres.ca, &postgres.cert, &postgres.key] {
            files.extend(file.as_deref());
        }
        files
    }
}
