//! Translates the addresses, TLS options and credentials into librdkafka's properties.

use std::env;
use std::sync::Arc;

use super::oauth::{self, TokenEndpoint};
use crate::settings::{
    InvalidSetting, OptionSpec, PASSWORD, Settings, TLS_CA, TLS_CERT, TLS_KEY, USERNAME,
};
use crate::sockets::Sockets;

pub(super) const SASL: OptionSpec = OptionSpec::new(
    "sasl",
    "Mechanism for the user name: plain, scram-sha-256, scram-sha-512 or oauthbearer",
)
.or("plain");

const OAUTHBEARER: &str = "OAUTHBEARER";
const MECHANISMS: [(&str, &str); 4] = [
    ("plain", "PLAIN"),
    ("scram-sha-256", "SCRAM-SHA-256"),
    ("scram-sha-512", "SCRAM-SHA-512"),
    ("oauthbearer", OAUTHBEARER),
];

pub(super) struct Connection {
    /// Includes secrets.
    pub(super) properties: Vec<(&'static str, String)>,
    pub(super) tokens: Option<Arc<TokenEndpoint>>,
    pub(super) sockets: Sockets,
    /// In the URL.
    pub(super) addresses: usize,
    pub(super) connector: String,
}

impl Connection {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        // The `rdkafka` crate offers no way to set librdkafka's callback for connecting.
        let allowed = settings.context.tenancy.check_unlimited("Kafka");
        allowed.map_err(InvalidSetting::new)?;
        let mut connection = Self {
            properties: vec![("bootstrap.servers", bootstrap_servers(settings))],
            tokens: None,
            sockets: settings.context.sockets.clone(),
            addresses: settings.url.addresses(9092).count(),
            connector: settings.context.full_name(),
        };
        let has_tls = settings.tls("kafkas")?.is_some();
        let has_sasl = settings.get(USERNAME).is_some();
        let protocol = match (has_sasl, has_tls) {
            (false, false) => "plaintext",
            (false, true) => "ssl",
            (true, false) => "sasl_plaintext",
            (true, true) => "sasl_ssl",
        };
        connection.set("security.protocol", protocol);
        if has_tls {
            connection.set_tls(settings)?;
        }
        let mechanism = settings.choice(SASL, &MECHANISMS)?;
        if has_sasl {
            connection.set("sasl.mechanism", mechanism);
        }
        if mechanism == OAUTHBEARER {
            connection.tokens = Some(Arc::new(TokenEndpoint::new(settings)?));
        } else if settings.get(oauth::URL).is_some() {
            return Err(oauth::URL.invalid("`sasl` must be oauthbearer"));
        } else if has_sasl {
            connection.copy(settings, USERNAME, "sasl.username")?;
            connection.copy(settings, PASSWORD, "sasl.password")?;
        }
        // Only validation refuses this, so that a stored connector keeps running.
        if settings.context.is_connection_test {
            check_credentials(settings)?;
        }
        Ok(connection)
    }

    fn set_tls(&mut self, settings: &Settings) -> Result<(), InvalidSetting> {
        let variables = ["SSL_CERT_FILE", "SSL_CERT_DIR"];
        let has_variable = variables.iter().any(|name| env::var_os(name).is_some());
        if settings.get(TLS_CA).is_none() && !has_variable {
            // The images lack the directory in which OpenSSL looks by default.
            self.set("ssl.ca.location", "probe");
        }
        self.copy(settings, TLS_CA, "ssl.ca.pem")?;
        self.copy(settings, TLS_CERT, "ssl.certificate.pem")?;
        self.copy(settings, TLS_KEY, "ssl.key.pem")
    }

    fn copy(
        &mut self,
        settings: &Settings,
        option: OptionSpec,
        property: &'static str,
    ) -> Result<(), InvalidSetting> {
        match settings.get(option) {
            Some(value) if value.contains('\0') => return Err(option.invalid("it contains NUL")),
            Some(value) => self.set(property, value),
            None => {}
        }
        Ok(())
    }

    fn set(&mut self, property: &'static str, value: &str) {
        self.properties.push((property, value.to_owned()));
    }
}

fn check_credentials(settings: &Settings) -> Result<(), InvalidSetting> {
    match (settings.get(USERNAME), settings.get(PASSWORD)) {
        (Some(_), None) => Err(USERNAME.invalid("it needs a `password`")),
        (None, Some(_)) => Err(PASSWORD.invalid("it needs a `username`")),
        (None, None) if settings.is_set(SASL) => Err(SASL.invalid(
            "it needs a `username` and a `password`; remove it to connect without a login",
        )),
        _ => Ok(()),
    }
}

pub(super) fn bootstrap_servers(settings: &Settings) -> String {
    let mut servers = Vec::new();
    for (host, port) in settings.url.addresses(9092) {
        servers.push(format!("{host}:{port}"));
    }
    servers.join(",")
}

#[cfg(test)]
mod tests {
    use quorate_model::object::{ConnectorSpec, Options};

    use super::*;
    use crate::settings::Context;

    #[test]
    fn mechanism_without_credentials_is_refused_unless_it_is_stored() {
        let mut spec = ConnectorSpec {
            url: String::from("kafka://a/t"),
            ..ConnectorSpec::default()
        };
        spec.options.set(SASL.name, "plain");
        for is_stored in [false, true] {
            let mut context = Context::offline();
            context.is_connection_test = !is_stored;
            let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
            assert_eq!(Connection::new(&settings).is_ok(), is_stored);
        }
    }

    #[test]
    fn ca_for_a_token_endpoint_without_tls_is_refused_unless_it_is_stored() {
        let mut spec = ConnectorSpec {
            url: String::from("kafka://a/t"),
            ..ConnectorSpec::default()
        };
        spec.options.set(SASL.name, "oauthbearer");
        spec.options.set(USERNAME.name, "id");
        spec.options.set(oauth::URL.name, "http://b/token");
        spec.options.set(oauth::CA.name, "unread");
        let mut secrets = Options::default();
        secrets.set(PASSWORD.name, "secret");
        for is_stored in [false, true] {
            let mut context = Context::offline();
            context.is_connection_test = !is_stored;
            let settings = Settings::new(&spec, &secrets, &[], context).unwrap();
            assert_eq!(Connection::new(&settings).is_ok(), is_stored);
        }
    }
}
