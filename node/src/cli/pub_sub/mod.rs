//! `quorate pub` and `quorate sub`, which connect to an MQTT listener instead of the admin API.
//! Their flags follow those of mosquitto's clients.

mod error;
pub(super) mod publish;
pub(super) mod subscribe;

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use quorate_admin::api::{Problem, Secret};
use quorate_client::{Connection, Endpoint};
use quorate_model::access::TenantName;
use quorate_model::retained::QoS;
use quorate_model::text::{self, TextError};
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use quorate_outbound::TlsOptions;

use crate::platform::random_seed;
use crate::terminal::Failure;

const TCP_PORT: u16 = 1883;
const TLS_PORT: u16 = 8883;

// `-h` is the host, as it is for mosquitto's clients, so only `--help` prints help.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
struct ConnectionArgs {
    /// Host name or IP address of the MQTT listener
    #[arg(short, long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the MQTT listener [default: 1883, or 8883 with TLS]
    #[arg(short, long)]
    port: Option<u16>,
    /// MQTT client ID [default: a random one]
    #[arg(short = 'i', long, alias = "id", value_name = "ID", value_parser = parse_text)]
    client_id: Option<String>,
    /// MQTT user name
    #[arg(short, long, alias = "username", value_name = "NAME", value_parser = parse_text)]
    user: Option<String>,
    /// Password; prefer the variable, because other users can see a command line
    #[arg(short = 'P', long, value_parser = parse_password, allow_hyphen_values = true)]
    #[arg(env = "QUORATE_MQTT_PASSWORD", hide_env_values = true)]
    password: Option<Secret>,
    /// Seconds between keep-alive pings
    #[arg(short, long, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    keepalive: u16,
    /// Connect with TLS; implied by --ca and --cert
    #[arg(long)]
    tls: bool,
    /// PEM file with the CA that verifies the server [default: the system's CAs]
    #[arg(long, alias = "cafile", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// PEM file with a client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

impl ConnectionArgs {
    /// With a session expiry interval, resumes or creates a persistent session.
    async fn open(
        &self,
        tenant: Option<String>,
        session_expiry_s: Option<u32>,
    ) -> Result<Connection, Failure> {
        let login = self.login(tenant)?;
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        let is_tls = self.tls || self.ca.is_some() || identity.is_some();
        let tls = if is_tls {
            let options = TlsOptions::from_files(self.ca.as_deref(), identity);
            Some(Arc::new(options.client_config().map_err(Problem::usage)?))
        } else {
            None
        };
        let default_port = if is_tls { TLS_PORT } else { TCP_PORT };
        let endpoint = Endpoint {
            host: self.host.clone(),
            port: self.port.unwrap_or(default_port),
            tls,
        };
        let random_id = format!("quorate-{:012x}", random_seed() >> 16);
        let client_id = self.client_id.as_deref().unwrap_or(&random_id);
        let password = self.password.as_ref().map(Secret::expose);
        let connect = Connect {
            clean_start: session_expiry_s.is_none(),
            session_expiry_s,
            keep_alive_s: self.keepalive,
            user_name: login.as_deref(),
            password: password.filter(|text| !text.is_empty()).map(str::as_bytes),
            ..Connect::new(Version::V5, client_id)
        };
        Ok(Connection::open(&endpoint, connect).await?)
    }

    fn login(&self, tenant: Option<String>) -> Result<Option<String>, Failure> {
        let Some(tenant) = tenant.filter(|tenant| tenant != TenantName::DEFAULT) else {
            return Ok(self.user.clone());
        };
        let tenant = TenantName::new(tenant).map_err(Problem::usage)?;
        let Some(user) = &self.user else {
            let hint = "pass --user, or omit --tenant if the listener or certificate decides it";
            return Err(Failure::usage("--tenant needs a user to log in as", hint));
        };
        let login = format!("{tenant}{}{user}", TenantName::SEPARATOR);
        Ok(Some(parse_text(&login).map_err(Problem::usage)?))
    }
}

fn parse_text(value: &str) -> Result<String, TextError> {
    text::check(value).map(|()| value.to_owned())
}

fn parse_password(value: &str) -> Result<Secret, TextError> {
    parse_text(value).map(Secret::new)
}

fn parse_qos(value: &str) -> Result<QoS, &'static str> {
    match value {
        "0" => Ok(QoS::AtMostOnce),
        "1" => Ok(QoS::AtLeastOnce),
        "2" => Ok(QoS::ExactlyOnce),
        _ => Err("expected 0, 1 or 2"),
    }
}
