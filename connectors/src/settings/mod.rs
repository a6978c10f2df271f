//! Typed access to a connector's settings, and the options that all kinds share.

mod editions;
pub mod escaping;
mod url;

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use quorate_client::Endpoint;
use quorate_conf::HumanDuration;
use quorate_model::access::UserName;
use quorate_model::object::{ConnectorSpec, Options, Partition, Phase, SchemaRegistry};
use quorate_model::stable_hash::stable_hash;
use quorate_model::tenant::{self, TenantId};
use quorate_model::topic::filter::TopicFilter;
use quorate_outbound::{Identity, Pem, TlsError, TlsOptions, TlsPart, Trust};
use quorate_rules::{Escape, Rule, Schemas, TENANT_FIELD, Template};
use rustls::ClientConfig;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::editions::Earlier;
pub(crate) use self::editions::{EditionId, PerEdition};
pub(crate) use self::url::Url;
use crate::local_broker::LocalBroker;
use crate::message::{parse_rule, rule_filters, schema};
use crate::sockets::Sockets;
use crate::sparkplug::has_standard_columns;
use crate::tenancy::Tenancy;

pub(crate) const USERNAME: OptionSpec =
    OptionSpec::new("username", "User name, unless the URL has it");
pub(crate) const PASSWORD: OptionSpec =
    OptionSpec::new("password", "Password, unless the URL has it").secret();
pub(crate) const TLS_CA: OptionSpec = OptionSpec::new(
    "tls_ca",
    "CA certificates that verify the server, in PEM format, instead of the system's",
)
.input(Input::File);
pub(crate) const TLS_CERT: OptionSpec =
    OptionSpec::new("tls_cert", "Client certificate, in PEM format").input(Input::File);
pub(crate) const TLS_KEY: OptionSpec = OptionSpec::new(
    "tls_key",
    "Private key of the client certificate, in PEM format",
)
.input(Input::File)
.secret();
pub(crate) const ALLOW_V1_CERTIFICATES: OptionSpec = OptionSpec::new(
    "allow_v1_certificates",
    "Accept a server certificate of X.509 version 1, if the given CA has signed it directly",
)
.switch("false");
pub(crate) const TIMEOUT: OptionSpec = OptionSpec::new(
    "timeout",
    "How long the server may leave a request unanswered",
)
.or("30s");
pub(crate) const MAX_BACKOFF: OptionSpec =
    OptionSpec::new("max_backoff", "Longest wait between two attempts").or("10s");
pub(crate) const BATCH_DELAY: OptionSpec = OptionSpec::new(
    "batch_delay",
    "Least time between two batches, unless the sink lags",
)
.or("20ms");
pub(crate) const MAX_ATTEMPTS: OptionSpec = OptionSpec::new(
    "max_attempts",
    "Failures, while other messages succeed, after which a message becomes a dead letter",
)
.or("8");
pub(crate) const MAX_RATE: OptionSpec = OptionSpec::new(
    "max_rate",
    "Most messages per second, for a target with a quota",
);
pub(crate) const SPARKPLUG_SEQ: OptionSpec = OptionSpec::new(
    "sparkplug_seq",
    "After a gap in a Sparkplug node's `seq`, name none of its aliases until it is reborn",
)
.switch("true");
pub(crate) const SKIP_REJECTED: OptionSpec = OptionSpec::new(
    "skip_rejected",
    "Discard a message that Quorate rejects, instead of keeping a dead letter",
)
.switch("false");
/// A kind that declares this option keeps the URL's query. For the others, that consists of options.
pub(crate) const QUERY: OptionSpec =
    OptionSpec::new("query", "Query of the URL, unless the URL has it").secret();

pub(crate) const COMMON_OPTIONS: &[OptionSpec] = &[
    USERNAME,
    PASSWORD,
    TLS_CA,
    TLS_CERT,
    TLS_KEY,
    TIMEOUT,
    MAX_BACKOFF,
    escaping::ESCAPE,
];

/// Stands for the value of a secret.
pub const MASK: &str = "***";

/// The options of sinks that cannot change where or how an output is written. The user name, the
/// query and headers can: they may select a schema, a tenant or a bucket.
const OUTPUT_NEUTRAL_OPTIONS: &[&str] = &[
    PASSWORD.name,
    TLS_CA.name,
    TLS_CERT.name,
    TLS_KEY.name,
    ALLOW_V1_CERTIFICATES.name,
    TIMEOUT.name,
    MAX_BACKOFF.name,
    BATCH_DELAY.name,
    MAX_ATTEMPTS.name,
    MAX_RATE.name,
    "batch_size",
    "compression",
    "concurrency",
    "max_inflight",
    "oauth_ca",
    "pipeline",
    "reject_status",
    "sasl",
    "secret",
    "sslmode",
];

/// The declaration of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OptionSpec {
    pub name: &'static str,
    pub help: &'static str,
    pub default: Option<&'static str>,
    /// Only cores store the value, and nothing shows it.
    pub is_secret: bool,
    /// The value is a URL, which is a secret if it has a query.
    has_secret_query: bool,
    /// The messages that wait in a sink keep the value under which they were accepted.
    pub is_shaping: bool,
    pub input: Input,
}

/// How an operator enters a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    Text,
    /// `true` or `false`.
    Switch,
    /// Several values, which are stored one per line.
    List,
    /// The contents of a file.
    File,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSetting(String);

impl InvalidSetting {
    pub(crate) fn new(reason: impl Display) -> Self {
        Self(reason.to_string())
    }
}

impl From<TlsError> for InvalidSetting {
    fn from(error: TlsError) -> Self {
        let option = match error.part {
            TlsPart::Ca => TLS_CA,
            TlsPart::Cert => TLS_CERT,
            TlsPart::Key => TLS_KEY,
        };
        option.invalid(error)
    }
}

impl OptionSpec {
    pub(crate) const fn new(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            help,
            default: None,
            is_secret: false,
            has_secret_query: false,
            is_shaping: false,
            input: Input::Text,
        }
    }

    pub(crate) const fn or(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    pub(crate) const fn secret(mut self) -> Self {
        assert!(!self.is_shaping, "an edition holds no secret");
        self.is_secret = true;
        self
    }

    pub(crate) const fn secret_query(mut self) -> Self {
        self.has_secret_query = true;
        self
    }

    /// Whether `value` is a secret, or stands for one.
    pub(crate) fn hides(self, value: &str) -> bool {
        self.is_secret || (self.has_secret_query && (value.contains('?') || value == MASK))
    }

    pub(crate) const fn shaping(mut self) -> Self {
        assert!(!self.is_secret, "an edition holds no secret");
        self.is_shaping = true;
        self
    }

    pub(crate) fn is_on(self, options: &Options) -> Result<bool, InvalidSetting> {
        self.choice(options, &[("true", true), ("false", false)])
    }

    fn choice<T: Copy>(
        self,
        options: &Options,
        choices: &[(&str, T)],
    ) -> Result<T, InvalidSetting> {
        let value = options.get(self.name).or(self.default).unwrap_or_default();
        if let Some((_, choice)) = choices
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(value))
        {
            return Ok(*choice);
        }
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        Err(self.invalid(format!("expected one of {}", names.join(", "))))
    }

    pub(crate) const fn input(mut self, input: Input) -> Self {
        self.input = input;
        self
    }

    pub(crate) const fn switch(self, default: &'static str) -> Self {
        self.input(Input::Switch).or(default)
    }

    pub(crate) fn invalid(self, reason: impl Display) -> InvalidSetting {
        InvalidSetting(format!("invalid `{}`: {reason}", self.name))
    }
}

/// Where and why a connector runs.
#[derive(Clone)]
pub(crate) struct Context {
    /// Its plain name.
    pub(crate) name: String,
    pub(crate) tenancy: Tenancy,
    /// Tells the connector from all others, in any cluster. A restore does not change it.
    pub(crate) fingerprint: u64,
    /// When a source was created or pointed at its Kafka topic. `None` outside a worker.
    pub(crate) origin: Option<Instant>,
    pub(crate) share: Share,
    pub(crate) cluster_id: String,
    pub(crate) cluster_version: u16,
    pub(crate) sockets: Sockets,
    /// Once this is cancelled, a sink should finish its requests and start no more.
    pub(crate) stop: CancellationToken,
    /// The connection is only a test, and must not consume messages or leave a session behind.
    pub(crate) is_connection_test: bool,
    /// `None` outside a worker.
    pub(crate) broker: Option<Arc<dyn LocalBroker>>,
    /// `None` if no message is going to be evaluated.
    pub(crate) schemas: Option<SchemaRegistry>,
}

/// Which of a sink's messages a worker delivers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) partition: u8,
    /// The partition's position in its generation, which has `count` of them.
    pub(crate) index: u8,
    pub(crate) count: u8,
    /// It gets no new messages.
    pub(crate) is_closed: bool,
}

impl Share {
    pub(crate) const WHOLE: Self = Self {
        partition: 0,
        index: 0,
        count: 1,
        is_closed: false,
    };

    pub(crate) fn of(partition: &Partition) -> Self {
        Self {
            partition: partition.id().partition_number(),
            index: partition.index,
            count: partition.count,
            is_closed: partition.phase != Phase::Open,
        }
    }

    /// Tells the names of the workers' connections apart.
    pub(crate) fn suffix(self) -> String {
        match self.partition {
            0 => String::new(),
            number => format!("-{number}"),
        }
    }
}

impl Context {
    /// It has no sockets, and so cannot connect.
    pub(crate) fn offline() -> Self {
        Self::for_connection_test(Tenancy::of_default(), Sockets::new(0))
    }

    pub(crate) fn for_connection_test(tenancy: Tenancy, sockets: Sockets) -> Self {
        Self {
            name: String::from("test"),
            tenancy,
            fingerprint: rand::random(),
            origin: None,
            share: Share::WHOLE,
            cluster_id: String::new(),
            cluster_version: quorate_model::version::NEWEST,
            sockets,
            stop: CancellationToken::new(),
            is_connection_test: true,
            broker: None,
            schemas: None,
        }
    }

    /// The stored user name and client ID with which a source publishes.
    pub(crate) fn source_principal(&self) -> String {
        self.principal(UserName::SOURCE_PREFIX)
    }

    /// The same for a sink that republishes.
    pub(crate) fn sink_principal(&self) -> String {
        self.principal(UserName::SINK_PREFIX)
    }

    fn principal(&self, prefix: &str) -> String {
        let plain = format!("{prefix}{}", self.name);
        self.tenancy.id.qualify(&plain).into_owned()
    }

    /// How bridges know the connector's tenant.
    pub(crate) fn broker_id(&self) -> String {
        self.tenancy.id.broker_id(&self.cluster_id)
    }

    /// The name for the node's log.
    pub(crate) fn full_name(&self) -> String {
        self.tenancy.full_name(&self.name)
    }
}

pub struct Settings {
    pub(crate) url: Url,
    /// As the operator has written them.
    pub(crate) topics: Vec<TopicFilter>,
    /// These match the topics of stored messages.
    stored_topics: Vec<TopicFilter>,
    pub(crate) spans_tenants: bool,
    pub(crate) rule: Option<Rule>,
    /// The filters after `FROM`. `topics` can have further Sparkplug messages.
    rule_filters: Vec<TopicFilter>,
    pub(crate) schemas: Schemas,
    /// Covers the rule's text and the versions of its schemas.
    pub(crate) rule_hash: u64,
    pub(crate) context: Context,
    /// Includes the values of the secrets.
    options: Options,
    /// Oldest first. Empty in the settings of an earlier edition.
    earlier: Vec<Earlier>,
    /// `topics` select among the messages of a stream, instead of capturing them.
    pub(crate) reads_stream: bool,
}

impl Settings {
    pub(crate) fn new(
        spec: &ConnectorSpec,
        secrets: &Options,
        topics: &[TopicFilter],
        context: Context,
    ) -> Result<Self, InvalidSetting> {
        let mut options = spec.options.clone();
        for (name, value) in secrets.iter() {
            options.set(name, value);
        }
        let rule = spec.sql.as_deref().map(parse_rule).transpose();
        let rule = rule.map_err(InvalidSetting::new)?;
        let mut plain_topics = Vec::new();
        let mut spans_tenants = false;
        for topic in topics {
            if tenant::is_qualified(topic.pattern()) && topic.tenant().is_default() {
                // It repeats another filter for all other tenants.
                spans_tenants = true;
            } else {
                plain_topics.push(TopicFilter::new(topic.plain()).map_err(InvalidSetting::new)?);
            }
        }
        Ok(Self {
            url: Url::parse(&spec.url).map_err(InvalidSetting::new)?,
            topics: plain_topics,
            stored_topics: topics.to_vec(),
            spans_tenants,
            rule_filters: rule.as_ref().map(rule_filters).unwrap_or_default(),
            rule,
            schemas: Schemas::default(),
            rule_hash: stable_hash(0, spec.sql.as_deref().unwrap_or_default().as_bytes()),
            context,
            options,
            earlier: Vec::new(),
            reads_stream: false,
        })
    }

    /// The name within its tenant.
    pub fn connector_name(&self) -> &str {
        &self.context.name
    }

    pub const fn tenant(&self) -> TenantId {
        self.context.tenancy.id
    }

    /// Whether a sink should finish its requests and start no more.
    pub fn is_stopping(&self) -> bool {
        self.context.stop.is_cancelled()
    }

    /// Covers whatever can change a sink's outputs, or where and how they are written.
    pub(crate) fn output_hash(&self) -> u64 {
        let url = &self.url;
        let target = (
            &url.scheme,
            &url.username,
            &url.hosts,
            &url.path,
            &url.query,
        );
        let mut hash = stable_hash(self.rule_hash, format!("{target:?}").as_bytes());
        hash = stable_hash(hash, &[u8::from(self.spans_tenants)]);
        for (name, value) in self.options.iter() {
            if !OUTPUT_NEUTRAL_OPTIONS.contains(&name) {
                hash = stable_hash(hash, name.as_bytes());
                hash = stable_hash(hash, value.as_bytes());
            }
        }
        hash
    }

    /// `None` if the option has neither a value nor a default.
    pub(crate) fn get(&self, option: OptionSpec) -> Option<&str> {
        self.options.get(option.name).or(option.default)
    }

    /// Whether the option was given, even if with its default value.
    pub(crate) fn is_set(&self, option: OptionSpec) -> bool {
        self.options.get(option.name).is_some()
    }

    pub(crate) fn text(&self, option: OptionSpec) -> &str {
        self.get(option).unwrap_or_default()
    }

    pub(crate) fn number(
        &self,
        option: OptionSpec,
        range: RangeInclusive<usize>,
    ) -> Result<usize, InvalidSetting> {
        match self.text(option).parse() {
            Ok(number) if range.contains(&number) => Ok(number),
            _ => Err(option.invalid(format!("expected {} to {}", range.start(), range.end()))),
        }
    }

    pub(crate) fn max_attempts(&self) -> Result<u32, InvalidSetting> {
        Ok(self.number(MAX_ATTEMPTS, 2..=1_000_000)? as u32)
    }

    /// In messages per second, for this worker.
    pub(crate) fn max_rate(&self) -> Result<Option<usize>, InvalidSetting> {
        if self.get(MAX_RATE).is_none() {
            return Ok(None);
        }
        let rate = self.number(MAX_RATE, 1..=1_000_000)?;
        Ok(Some((rate / usize::from(self.context.share.count)).max(1)))
    }

    pub(crate) fn duration(&self, option: OptionSpec) -> Result<Duration, InvalidSetting> {
        let parsed = self.text(option).parse().map(HumanDuration::get);
        parsed.map_err(|error| option.invalid(error))
    }

    pub(crate) fn choice<T: Copy>(
        &self,
        option: OptionSpec,
        choices: &[(&str, T)],
    ) -> Result<T, InvalidSetting> {
        option.choice(&self.options, choices)
    }

    pub(crate) fn is_on(&self, option: OptionSpec) -> Result<bool, InvalidSetting> {
        option.is_on(&self.options)
    }

    /// The lines of an option, each of the form `NAME: VALUE`.
    pub(crate) fn headers(&self, option: OptionSpec) -> Result<Vec<(&str, &str)>, InvalidSetting> {
        let mut headers = Vec::new();
        for line in self.text(option).lines() {
            let (name, value) = line
                .split_once(':')
                .ok_or_else(|| option.invalid("expected NAME: VALUE"))?;
            headers.push((name.trim(), value.trim()));
        }
        Ok(headers)
    }

    /// The fields of the sink's messages, before its rule.
    pub(crate) fn input_fields(&self) -> &'static [&'static str] {
        let fields = schema(self.topics.iter().map(TopicFilter::as_str)).fields;
        match fields {
            [TENANT_FIELD, others @ ..] if !self.spans_tenants => others,
            _ => fields,
        }
    }

    /// Whether each output gets the field `tenant`, although the rule does not select it. The
    /// standard rule for Sparkplug is the same in every sink.
    pub(crate) fn adds_tenant(&self) -> bool {
        self.spans_tenants && self.rule.as_ref().is_some_and(has_standard_columns)
    }

    pub(crate) fn decodes_sparkplug(&self) -> bool {
        self.rule.as_ref().is_some_and(Rule::decodes_sparkplug)
    }

    /// False without a rule, or if that only filters.
    pub(crate) fn reshapes(&self) -> bool {
        self.rule
            .as_ref()
            .is_some_and(|rule| !rule.columns().is_empty())
    }

    pub(crate) fn template(
        &self,
        option: OptionSpec,
        escape: Escape,
    ) -> Result<Option<Template>, InvalidSetting> {
        let text = self.get(option);
        text.map(|text| self.parse_template(option, text, escape))
            .transpose()
    }

    /// `wanted`, unless the connector's templates insert values as they are.
    pub(crate) fn escape(&self, wanted: Escape) -> Escape {
        // HTTP URLs and headers had no templates before there was escaping.
        if escaping::is_on(&self.options) || matches!(wanted, Escape::Url | Escape::Header) {
            return wanted;
        }
        Escape::None
    }

    /// A sink's template can use the rule's output, and the fields of the message.
    pub(crate) fn parse_template(
        &self,
        option: OptionSpec,
        text: &str,
        escape: Escape,
    ) -> Result<Template, InvalidSetting> {
        let mut fields = self.input_fields().to_vec();
        fields.push(TENANT_FIELD);
        let columns = self.rule.iter().flat_map(Rule::columns);
        fields.extend(columns.map(|column| column.name.as_str()));
        Template::parse(text, &fields, self.escape(escape)).map_err(|error| option.invalid(error))
    }

    pub(crate) fn has_tls_options(&self) -> bool {
        [TLS_CA, TLS_CERT, TLS_KEY]
            .into_iter()
            .any(|option| self.get(option).is_some())
    }

    pub(crate) fn tls_options(&self) -> Result<TlsOptions<'_>, InvalidSetting> {
        let [ca, cert, key] =
            [TLS_CA, TLS_CERT, TLS_KEY].map(|option| self.get(option).map(Pem::Text));
        if cert.is_some() != key.is_some() {
            return Err(InvalidSetting::new(
                "give both `tls_cert` and `tls_key`, or neither",
            ));
        }
        Ok(TlsOptions {
            trust: ca.map_or(Trust::SystemRoots, Trust::Ca),
            identity: cert.zip(key).map(|(cert, key)| Identity { cert, key }),
        })
    }

    /// Rejects TLS options unless the URL has the `secure_scheme`.
    pub(crate) fn check_tls_scheme(&self, secure_scheme: &str) -> Result<(), InvalidSetting> {
        if self.url.scheme != secure_scheme && self.has_tls_options() {
            return Err(InvalidSetting(format!(
                "the TLS options need a URL that starts with {secure_scheme}://"
            )));
        }
        Ok(())
    }

    /// `None` unless the URL has the `secure_scheme`.
    pub(crate) fn tls(
        &self,
        secure_scheme: &str,
    ) -> Result<Option<Arc<ClientConfig>>, InvalidSetting> {
        self.check_tls_scheme(secure_scheme)?;
        if self.url.scheme != secure_scheme {
            return Ok(None);
        }
        let options = self.tls_options()?;
        let config = if !self.is_on(ALLOW_V1_CERTIFICATES)? {
            options.client_config()?
        } else if self.get(TLS_CA).is_some() {
            options.client_config_with_v1(TLS_CA.name)?
        } else {
            return Err(ALLOW_V1_CERTIFICATES.invalid("it needs `tls_ca`"));
        };
        Ok(Some(Arc::new(config)))
    }

    pub(crate) fn only_host(&self) -> Result<&Authority, InvalidSetting> {
        match self.url.hosts.as_slice() {
            [host] => Ok(host),
            _ => Err(InvalidSetting::new("the URL must name one host")),
        }
    }

    /// For a kind that has one host.
    pub(crate) fn endpoint(
        &self,
        plain_port: u16,
        (secure_scheme, secure_port): (&str, u16),
    ) -> Result<Endpoint, InvalidSetting> {
        let host = self.only_host()?;
        let tls = self.tls(secure_scheme)?;
        let default_port = if tls.is_some() {
            secure_port
        } else {
            plain_port
        };
        Ok(Endpoint {
            host: host.host().to_owned(),
            port: host.port_u16().unwrap_or(default_port),
            tls,
        })
    }
}
