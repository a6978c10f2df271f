//! The HTTP sink: webhooks with Standard Webhooks signatures, and InfluxDB.

mod connections;
mod influxdb;
mod open_lines;

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use data_encoding::BASE64;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use quorate_model::stable_hash::stable_hash;
use quorate_outbound::{HttpClient, HttpError, Proxies};
use quorate_rules::{Escape, Template, Value};
use ring::hmac;
use tokio::time::{Instant, timeout_at};

use self::connections::Connections;
use self::influxdb::{INTEGERS, LineProtocol, MEASUREMENT, TAGS};
use crate::contract::{
    Attempt, Delivery, Encoded, Fault, Kind, Limits, Open, OpenedSink, Order, Outcome, SendError,
    Sending, Sink, Unavailable, encode_all,
};
use crate::settings::{
    Input, InvalidSetting, OptionSpec, PASSWORD, PerEdition, QUERY, Settings, TIMEOUT, USERNAME,
};

const METHOD: OptionSpec = OptionSpec::new("method", "POST, PUT or PATCH").or("POST");
const HEADER: OptionSpec = OptionSpec::new(
    "header",
    "Request header, as NAME: TEMPLATE; an update replaces all of them",
)
.input(Input::List)
.secret();
const SECRET: OptionSpec = OptionSpec::new(
    "secret",
    "Standard Webhooks secret, whsec_ and Base64; give two during a rotation",
)
.input(Input::List)
.secret();
const BODY: OptionSpec = OptionSpec::new(
    "body",
    "Template for a message, instead of JSON; a batch has one per line",
)
.shaping();
const FORMAT: OptionSpec = OptionSpec::new("format", "json, or influxdb for its line protocol")
    .or("json")
    .shaping();
const BATCH_SIZE: OptionSpec = OptionSpec::new(
    "batch_size",
    "Most messages per request; above 1, the body is a JSON array",
)
.or("1");
const BATCH_SIZES: RangeInclusive<usize> = 1..=2_048;
const CONCURRENCY: OptionSpec = OptionSpec::new(
    "concurrency",
    "Most requests in flight; the sink finds out how many the target can take",
)
.or("1024");
const REJECT_STATUS: OptionSpec = OptionSpec::new(
    "reject_status",
    "Status codes that blame the message, which becomes a dead letter without retries",
)
.or("400,409,413,415,422");

pub(super) const SINK: Kind = Kind {
    name: "HTTP",
    schemes: &["http", "https"],
    example_url: "https://example.com/hook",
    own_options: &[
        HEADER,
        SECRET,
        BATCH_SIZE,
        BODY,
        METHOD,
        CONCURRENCY,
        REJECT_STATUS,
        QUERY,
        FORMAT,
        MEASUREMENT,
        TAGS,
        INTEGERS,
    ],
    open: Open::Sink(open),
};

/// Far below the size at which a `HeaderMap` panics.
const MAX_HEADERS: usize = 1_000;
/// A response's body is read only for the error message, and to reuse the connection.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// The responses with which a server or proxy keeps out an address.
const DENIALS: [u16; 4] = [401, 403, 407, 451];
/// Limits `Retry-After`.
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

struct HttpSink {
    connections: Connections,
    concurrency: usize,
    method: Method,
    formats: PerEdition<Format>,
    keys: Vec<hmac::Key>,
    batch_size: usize,
    rejections: Vec<StatusCode>,
    is_connection_test: bool,
}

/// The parts of a request that can depend on its messages.
struct Format {
    path_and_query: Template,
    headers: Vec<(HeaderName, Template)>,
    /// For the names that `headers` does not have.
    default_headers: Vec<(HeaderName, HeaderValue)>,
    body: Body,
    /// Whether InfluxDB splits the body into the points of several messages.
    is_influxdb_batch: bool,
    /// Whether devices can end a line of a batch within quotes, in a format that is not known.
    has_open_lines: bool,
}

/// How each message of a request is encoded.
enum Body {
    Json,
    Template(Template),
    InfluxDb(LineProtocol),
}

impl Body {
    fn new(settings: &Settings, escape: Escape) -> Result<Self, InvalidSetting> {
        let template = settings.template(BODY, escape)?;
        if settings.choice(FORMAT, &[("json", false), ("influxdb", true)])? {
            if template.is_some() {
                return Err(BODY.invalid("the format `influxdb` takes no template"));
            }
            return LineProtocol::new(settings).map(Self::InfluxDb);
        }
        for option in [MEASUREMENT, TAGS, INTEGERS] {
            if settings.get(option).is_some() {
                return Err(option.invalid("it needs the format `influxdb`"));
            }
        }
        Ok(template.map_or(Self::Json, Self::Template))
    }

    const fn content_type(&self) -> &'static str {
        match self {
            Self::Json | Self::Template(_) => "application/json",
            Self::InfluxDb(_) => "text/plain; charset=utf-8",
        }
    }
}

fn open(settings: &Settings) -> OpenedSink<'_> {
    Ok(Box::new(HttpSink::new(settings)?))
}

fn client(settings: &Settings) -> Result<HttpClient, InvalidSetting> {
    let url = format!("{}://{}", settings.url.scheme, settings.only_host()?);
    let url = url.parse::<Uri>().map_err(InvalidSetting::new)?;
    settings.check_tls_scheme("https")?;
    let tls = settings.tls_options()?;
    let reach = settings.context.tenancy.reach();
    let client = HttpClient::new(&url, &tls, &Proxies::from_env(), reach);
    let client = client.map_err(|error| match error {
        HttpError::InvalidTls(error) => InvalidSetting::from(error),
        error => InvalidSetting::new(error),
    })?;
    // This must end before the worker's timeout, which would put the message under suspicion.
    Ok(client.with_connect_timeout(settings.duration(TIMEOUT)? / 2))
}

/// How a sink of `kind` escapes the values in its body. Only a webhook has batches of lines.
pub(crate) fn body_escape(kind: &Kind, settings: &Settings) -> Result<Escape, InvalidSetting> {
    if kind.name != SINK.name {
        return Ok(Escape::Body);
    }
    settings.number(BATCH_SIZE, BATCH_SIZES).map(escape_for)
}

const fn escape_for(batch_size: usize) -> Escape {
    if batch_size > 1 {
        Escape::Line
    } else {
        Escape::Body
    }
}

impl Format {
    fn new(settings: &Settings, batch_size: usize) -> Result<Self, InvalidSetting> {
        let path_and_query = path_and_query(settings)?;
        let headers = headers(settings)?;
        let varies = |template: &Template| template.as_literal().is_none();
        let head_varies = varies(&path_and_query) || headers.iter().any(|(_, value)| varies(value));
        if batch_size > 1 && head_varies {
            return Err(BATCH_SIZE.invalid(
                "a batch has one URL and one set of headers, so those cannot have placeholders",
            ));
        }
        let body = Body::new(settings, escape_for(batch_size))?;
        if matches!(body, Body::InfluxDb(_)) {
            influxdb::check_precision(&path_and_query.outline())?;
        }
        let is_influxdb = influxdb::is_write(&path_and_query.outline());
        let keeps_quotes = matches!(&body, Body::Template(line) if line.can_leave_quote_open());
        Ok(Self {
            is_influxdb_batch: batch_size > 1 && is_influxdb,
            has_open_lines: batch_size > 1 && !is_influxdb && keeps_quotes,
            path_and_query,
            headers,
            default_headers: default_headers(settings, &body)?,
            body,
        })
    }

    /// A request with its URL and headers.
    fn head(&self, delivery: &Delivery<'_>, body_bytes: usize) -> Result<Request<Bytes>, Outcome> {
        let mut request = Request::new(Bytes::new());
        let uri = Uri::try_from(delivery.render(&self.path_and_query)?);
        *request.uri_mut() = uri.map_err(|error| Outcome::Invalid(format!("URL: {error}")))?;
        let headers = request.headers_mut();
        let mut bytes = body_bytes;
        for (name, template) in &self.headers {
            let value = delivery.render(template)?;
            if template.as_literal().is_none() {
                bytes += value.len();
                delivery.check_size(bytes)?;
            }
            let value = HeaderValue::try_from(value);
            let value = value.map_err(|error| Outcome::Invalid(format!("{name}: {error}")))?;
            headers.append(name, value);
        }
        for (name, value) in &self.default_headers {
            headers.entry(name).or_insert_with(|| value.clone());
        }
        Ok(request)
    }
}

fn path_and_query(settings: &Settings) -> Result<Template, InvalidSetting> {
    let mut path = settings.url.path.clone();
    if path.is_empty() {
        path.push('/');
    }
    if let Some(query) = settings.get(QUERY) {
        path = format!("{path}?{query}");
    }
    let url = OptionSpec::new("url", "");
    let template = settings.parse_template(url, &path, Escape::Url)?;
    Uri::try_from(template.outline()).map_err(|error| url.invalid(error))?;
    Ok(template)
}

fn headers(settings: &Settings) -> Result<Vec<(HeaderName, Template)>, InvalidSetting> {
    let mut headers = Vec::new();
    for (name, value) in settings.headers(HEADER)? {
        let name = HeaderName::try_from(name).map_err(|error| HEADER.invalid(error))?;
        if name == header::CONTENT_LENGTH || name == header::TRANSFER_ENCODING {
            return Err(HEADER.invalid(format!("{name} cannot be set")));
        }
        let template = settings.parse_template(HEADER, value, Escape::Header)?;
        HeaderValue::try_from(template.outline()).map_err(|error| HEADER.invalid(error))?;
        headers.push((name, template));
    }
    if headers.len() > MAX_HEADERS {
        return Err(HEADER.invalid(format!("expected at most {MAX_HEADERS}")));
    }
    Ok(headers)
}

fn default_headers(
    settings: &Settings,
    body: &Body,
) -> Result<Vec<(HeaderName, HeaderValue)>, InvalidSetting> {
    let mut defaults = vec![
        (header::CONTENT_TYPE, String::from(body.content_type())),
        (
            header::USER_AGENT,
            format!("Quorate/{}", env!("CARGO_PKG_VERSION")),
        ),
    ];
    if settings.get(USERNAME).or(settings.get(PASSWORD)).is_some() {
        let credentials = format!("{}:{}", settings.text(USERNAME), settings.text(PASSWORD));
        let encoded = BASE64.encode(credentials.as_bytes());
        defaults.push((header::AUTHORIZATION, format!("Basic {encoded}")));
    }
    let mut headers = Vec::new();
    for (name, value) in defaults {
        let value = HeaderValue::try_from(value).map_err(InvalidSetting::new)?;
        headers.push((name, value));
    }
    Ok(headers)
}

fn parse_secret(text: &str) -> Result<hmac::Key, InvalidSetting> {
    let encoded = text.strip_prefix("whsec_").unwrap_or(text);
    match BASE64.decode(encoded.as_bytes()) {
        Ok(key) if (24..=64).contains(&key.len()) => Ok(hmac::Key::new(hmac::HMAC_SHA256, &key)),
        _ => Err(SECRET.invalid("expected whsec_ followed by 24 to 64 bytes in Base64")),
    }
}

fn parse_rejection(text: &str) -> Result<StatusCode, InvalidSetting> {
    match text.trim().parse::<StatusCode>() {
        Ok(status) if status.as_u16() >= 300 => Ok(status),
        _ => Err(REJECT_STATUS.invalid("expected status codes from 300 on, separated by commas")),
    }
}

impl Sink for HttpSink {
    fn limits(&self) -> Limits {
        Limits {
            messages: self.batch_size,
            messages_per_publisher: self.batch_size,
            requests: self.concurrency.min(self.connections.share()),
            order: Order::PerPublisher,
            timeout_fault: Fault::Stalled,
        }
    }

    fn connect(&self) -> Attempt<'_, ()> {
        Box::pin(async move {
            let reservation = self.connections.reserve().await?;
            if self.is_connection_test {
                return Ok(reservation.client().test_route().await?);
            }
            Ok(reservation.client().connect().await?)
        })
    }

    fn send<'a>(&'a self, request: &'a [&'a Delivery<'a>]) -> Sending<'a> {
        Box::pin(async move {
            let Some(encoded) = self.request(request)? else {
                return Ok(());
            };
            let result = self.deliver(encoded).await;
            match self.formats[request[0].edition].body {
                Body::InfluxDb(_) => result.map_err(influxdb::classify),
                Body::Json | Body::Template(_) => result,
            }
        })
    }

    fn may_deny_by_rejecting(&self) -> bool {
        let mut rejections = self.rejections.iter();
        rejections.any(|status| DENIALS.contains(&status.as_u16()))
    }
}

impl HttpSink {
    fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        let methods = [
            ("POST", &Method::POST),
            ("PUT", &Method::PUT),
            ("PATCH", &Method::PATCH),
        ];
        let batch_size = settings.number(BATCH_SIZE, BATCH_SIZES)?;
        Ok(Self {
            connections: Connections::new(client(settings)?, settings.context.sockets.clone()),
            concurrency: settings.number(CONCURRENCY, 1..=4_096)?,
            method: settings.choice(METHOD, &methods)?.clone(),
            formats: settings.per_edition(|edition| Format::new(edition, batch_size))?,
            keys: settings
                .text(SECRET)
                .split_whitespace()
                .map(parse_secret)
                .collect::<Result<_, _>>()?,
            batch_size,
            rejections: settings
                .text(REJECT_STATUS)
                .split(',')
                .map(parse_rejection)
                .collect::<Result<_, _>>()?,
            is_connection_test: settings.context.is_connection_test,
        })
    }

    async fn deliver(&self, request: Request<Bytes>) -> Result<(), SendError> {
        let reservation = self.connections.reserve().await?;
        let response = reservation.client().send(request).await;
        let (head, body) = response.map_err(classify_error)?.into_parts();
        let response = Response::from_parts(head, read_start(body).await);
        let client = reservation.client();
        if client.may_have_refused_certificate(&response) {
            // The server may just be echoing a device's payload, so a test decides whom to blame.
            client.test_route().await.map_err(classify_error)?;
        }
        self.interpret(&response)
    }

    fn encode(&self, delivery: &Delivery<'_>) -> Result<Vec<u8>, Outcome> {
        let format = &self.formats[delivery.edition];
        match &format.body {
            Body::Template(template) if format.is_influxdb_batch => {
                return delivery.render(template).and_then(influxdb::require_closed);
            }
            Body::Template(template) => return delivery.render(template),
            Body::InfluxDb(protocol) => return protocol.encode(delivery),
            Body::Json => {}
        }
        // The header of a batch cannot identify its messages, so each gets its ID.
        let lacks_id = self.batch_size > 1 && *delivery.output().get("id") == Value::Missing;
        if lacks_id && let Value::Object(mut fields) = delivery.output().clone() {
            fields.insert(0, ("id".into(), Value::Text(delivery.id())));
            let mut json = Vec::new();
            Value::Object(fields).write_json(&mut json);
            return Ok(json);
        }
        Ok(delivery.json())
    }

    /// `None` if no message can be encoded.
    fn request<'a>(
        &self,
        batch: &[&'a Delivery<'a>],
    ) -> Result<Option<Request<Bytes>>, Unavailable> {
        let messages = if self.formats[batch[0].edition].has_open_lines {
            open_lines::encode_lines(batch, |delivery| self.encode(delivery))
        } else {
            encode_all(batch, |delivery| self.encode(delivery), Vec::len)
        };
        let Some((first, first_body)) = messages.first() else {
            return Ok(None);
        };
        let format = &self.formats[first.edition];
        let mut request = match format.head(first, first_body.len()) {
            Ok(request) => request,
            Err(outcome) => {
                assert_eq!(messages.len(), 1, "a batch's head is constant and valid");
                first.settle(outcome);
                return Ok(None);
            }
        };
        let parts: Vec<&[u8]> = messages.iter().map(|(_, body)| body.as_slice()).collect();
        let body = if self.batch_size > 1 && matches!(format.body, Body::Json) {
            [b"[", parts.join(&b',').as_slice(), b"]"].concat()
        } else {
            parts.join(&b'\n')
        };
        let id = request_id(&messages);
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let headers = request.headers_mut();
        if !self.keys.is_empty() {
            let signatures: Vec<String> = self
                .keys
                .iter()
                .map(|key| sign(key, &id, now, &body))
                .collect();
            headers.insert("webhook-signature", signatures.join(" ").try_into()?);
        }
        headers.insert("webhook-id", id.try_into()?);
        headers.insert("webhook-timestamp", now.into());
        *request.method_mut() = self.method.clone();
        *request.body_mut() = Bytes::from(body);
        Ok(Some(request))
    }

    fn interpret(&self, response: &Response<Bytes>) -> Result<(), SendError> {
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let mut reason = format!("HTTP {status}");
        if status.is_redirection()
            && let Some(location) = location(response.headers())
        {
            reason = format!("{reason} to {location} (not followed)");
        }
        if !response.body().is_empty() {
            reason = format!(
                "{reason}: {}",
                String::from_utf8_lossy(response.body()).trim()
            );
        }
        let fault = match status.as_u16() {
            _ if self.rejections.contains(&status) => Fault::Rejected,
            429 | 503 => Fault::Overloaded,
            401 | 407 => Fault::Unavailable,
            _ => Fault::Ambiguous,
        };
        let pause = requested_pause(response.headers()).unwrap_or_default();
        Err(SendError {
            fault,
            reason,
            retry_after: pause.min(MAX_PAUSE),
            needs_pacing: fault == Fault::Overloaded && pause.is_zero(),
            is_denial: DENIALS.contains(&status.as_u16()),
            may_be_partial: false,
        })
    }
}

/// Truncates a long body. An error can repeat a whole message, and its start still tells what is at
/// fault.
async fn read_start(mut body: quorate_outbound::Body) -> Bytes {
    let deadline = Instant::now() + RESPONSE_BODY_TIMEOUT;
    let mut bytes = Vec::new();
    while bytes.len() <= MAX_RESPONSE_BYTES {
        match timeout_at(deadline, body.chunk()).await {
            Ok(Ok(Some(chunk))) => bytes.extend_from_slice(&chunk),
            Ok(Ok(None)) => break,
            // It may end within a secret, which could then not be masked.
            Ok(Err(_)) | Err(_) => return Bytes::new(),
        }
    }
    bytes.truncate(MAX_RESPONSE_BYTES);
    Bytes::from(bytes)
}

fn classify_error(error: HttpError) -> SendError {
    let fault = match error {
        // A message can make the URL too long, once a proxy's route has added the origin to it.
        HttpError::Exchange { .. } | HttpError::InvalidUrl => Fault::Ambiguous,
        HttpError::InvalidTls(_)
        | HttpError::Connect { .. }
        | HttpError::Handshake { .. }
        | HttpError::Blocked { .. } => Fault::Unavailable,
    };
    SendError::new(fault, error)
}

/// A receiver may discard a request whose ID it has seen, so only equal batches share one.
fn request_id(messages: &[Encoded<'_, Vec<u8>>]) -> String {
    let first = messages[0].0.id();
    if messages.len() == 1 {
        return first.into_owned();
    }
    let ids = messages.iter().map(|(delivery, _)| delivery.id());
    let hash = ids.fold(0, |hash, id| stable_hash(hash, id.as_bytes()));
    format!("{first}-{hash:016X}")
}

fn sign(key: &hmac::Key, id: &str, timestamp: u64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(key);
    context.update(format!("{id}.{timestamp}.").as_bytes());
    context.update(body);
    format!("v1,{}", BASE64.encode(context.sign().as_ref()))
}

/// Omits the query, in which a redirect may repeat the sink's secret one.
fn location(headers: &HeaderMap) -> Option<&str> {
    let url = headers.get(header::LOCATION)?.to_str().ok()?;
    url.split('?').next()
}

/// A date is compared with the server's own clock, if the response has that.
fn requested_pause(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok();
    if let Ok(seconds) = text(header::RETRY_AFTER)?.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = |name: HeaderName| httpdate::parse_http_date(text(name)?).ok();
    let now = date(header::DATE).unwrap_or_else(SystemTime::now);
    date(header::RETRY_AFTER)?.duration_since(now).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use quorate_model::ids::{Offset, Timestamp};
    use quorate_model::message_log::{Author, Record};
    use quorate_model::object::{ConnectorSpec, Options};
    use quorate_model::retained::QoS;
    use quorate_model::stable_hash::ClientHash;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::message::Message;
    use crate::message_id::MessageId;
    use crate::settings::Context;
    use crate::sockets::Sockets;
    use crate::tenancy::Tenancy;

    fn message(publisher: u64, payload: &str) -> Message<'_> {
        let record = Record {
            qos: QoS::AtLeastOnce,
            retain: false,
            publisher: Some(ClientHash(publisher)),
            expires: None,
            author: Author::default(),
            delay: None,
            properties: &[],
            payload: payload.as_bytes(),
        };
        let time = Timestamp::default();
        Message::new(MessageId::new(time, 0, 0), "acme".into(), "t", record, time)
    }

    /// Returns the body of a batch, and the indexes of the postponed messages. Each message's output
    /// is `output`, or else its fields.
    fn batch(
        template: &str,
        messages: &[Message<'_>],
        output: Option<&str>,
    ) -> (Bytes, Vec<usize>) {
        let mut spec = ConnectorSpec {
            url: String::from("http://server.test/hook"),
            ..ConnectorSpec::default()
        };
        spec.options.set("batch_size", "100");
        spec.options.set("body", template);
        spec.options.set("escape", "true");
        let settings = Settings::new(&spec, &Options::default(), &[], Context::offline()).unwrap();
        let sink = HttpSink::new(&settings).unwrap();
        let mut deliveries = Vec::new();
        for message in messages {
            deliveries.push(Delivery {
                message,
                offset: Offset::default(),
                element: None,
                edition: settings.current_edition(),
                rule: None,
                fields: Arc::new(message.fields("node", false)),
                selected: output.map(|text| Value::Object(vec![("payload".into(), text.into())])),
                is_clear: false,
                expires: None,
                outcome: OnceLock::new(),
                postponement: OnceLock::new(),
            });
        }
        let borrowed: Vec<&Delivery<'_>> = deliveries.iter().collect();
        let request = sink.request(&borrowed).unwrap();
        let postponed = (0..deliveries.len()).filter(|index| deliveries[*index].is_postponed());
        let postponed: Vec<usize> = postponed.collect();
        (
            request.map(Request::into_body).unwrap_or_default(),
            postponed,
        )
    }

    #[test]
    fn batch_ends_at_its_encoded_size() {
        let payload = "x".repeat(100_000);
        let messages = [1, 2, 3, 4, 5].map(|publisher| message(publisher, &payload));
        let (body, postponed) = batch(&"${raw(payload)}".repeat(30), &messages, None);
        assert_eq!(body.len(), 3 * 3_000_000 + 2);
        assert_eq!(postponed, [3, 4]);
    }

    #[test]
    fn open_line_is_the_last_of_its_batch() {
        let messages = [
            message(1, "a1"),
            message(1, "a2,\"x"),
            message(1, "a3"),
            message(2, "b1"),
            message(2, "m s=\"x"),
            message(2, "b3"),
            message(3, "c1"),
        ];
        let (body, postponed) = batch("${payload}", &messages, None);
        assert_eq!(body, "a1\nb1\nc1\na2,\"x");
        assert_eq!(postponed, [2, 4, 5]);
        let (_, postponed) = batch(r#"{"line":"${payload}"}"#, &messages, None);
        assert!(postponed.is_empty());
    }

    #[test]
    fn json_objects_share_a_request_unless_another_kind_of_line_could_be_swallowed() {
        let open = r#"{"data": "YQ==", "text": "hi "}"#;
        let (_, postponed) = batch("${payload}", &[message(1, open), message(2, open)], None);
        assert!(postponed.is_empty());
        let (body, _) = batch("${payload}", &[message(1, open), message(2, "1,2")], None);
        assert_eq!(body, format!("1,2\n{open}"));
    }

    #[test]
    fn only_a_large_message_can_exceed_the_size_of_a_request() {
        let large = "x".repeat(9 << 20);
        let (body, _) = batch("${raw(payload)}", &[message(1, &large)], None);
        assert_eq!(body.len(), large.len());
        let (body, postponed) = batch("${raw(payload)}", &[message(1, "1")], Some(&large));
        assert!(body.is_empty());
        assert!(postponed.is_empty());
    }

    #[tokio::test]
    async fn long_objection_of_influxdb_still_blames_the_point() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let spec = ConnectorSpec {
            url: format!("http://{}/", listener.local_addr().unwrap()),
            ..ConnectorSpec::default()
        };
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
            }
            let body = format!("unable to parse '{}'", "x".repeat(MAX_RESPONSE_BYTES));
            let length = body.len();
            let response =
                format!("HTTP/1.1 400 Bad Request\r\ncontent-length: {length}\r\n\r\n{body}");
            // The sink may close the connection before the end.
            let _ = stream.write_all(response.as_bytes()).await;
        });
        let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(8));
        let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
        let sink = HttpSink::new(&settings).unwrap();
        let error = sink.deliver(Request::new(Bytes::new())).await.unwrap_err();
        assert_eq!(influxdb::classify(error).fault, Fault::Invalid);
        server.await.unwrap();
    }

    #[tokio::test]
    async fn server_that_asks_for_no_certificate_cannot_have_refused_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let spec = ConnectorSpec {
            url: format!("http://{}/", listener.local_addr().unwrap()),
            ..ConnectorSpec::default()
        };
        // The listener closes after one connection, so a test of the route would fail.
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(listener);
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
            }
            let response = b"HTTP/1.1 400 Bad Request\r\n\r\n400 The SSL certificate error";
            stream.write_all(response).await.unwrap();
        });
        let context = Context::for_connection_test(Tenancy::of_default(), Sockets::new(8));
        let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
        let sink = HttpSink::new(&settings).unwrap();
        let error = sink.deliver(Request::new(Bytes::new())).await.unwrap_err();
        assert_eq!(error.fault, Fault::Rejected);
        server.await.unwrap();
    }

    #[test]
    fn overload_without_retry_after_asks_for_a_pace() {
        let spec = ConnectorSpec {
            url: String::from("http://server.test/hook"),
            ..ConnectorSpec::default()
        };
        let settings = Settings::new(&spec, &Options::default(), &[], Context::offline()).unwrap();
        let sink = HttpSink::new(&settings).unwrap();
        for (status, retry_after, expected) in [
            (429_u16, None, true),
            (503, None, true),
            (429, Some("1"), false),
            (503, Some("1"), false),
            (500, None, false),
        ] {
            let mut response = Response::builder().status(status);
            if let Some(value) = retry_after {
                response = response.header(header::RETRY_AFTER, value);
            }
            let response = response.body(Bytes::new()).unwrap();
            let error = sink.interpret(&response).unwrap_err();
            assert_eq!(error.needs_pacing, expected, "{status} {retry_after:?}");
        }
    }

    #[test]
    fn redirect_names_its_location_without_the_query() {
        let spec = ConnectorSpec {
            url: String::from("http://server.test/hook"),
            ..ConnectorSpec::default()
        };
        let settings = Settings::new(&spec, &Options::default(), &[], Context::offline()).unwrap();
        let sink = HttpSink::new(&settings).unwrap();
        let response = Response::builder()
            .status(StatusCode::PERMANENT_REDIRECT)
            .header(header::LOCATION, "https://server.test/hook?token=secret")
            .body(Bytes::new())
            .unwrap();
        assert_eq!(
            sink.interpret(&response).unwrap_err().reason,
            "HTTP 308 Permanent Redirect to https://server.test/hook (not followed)"
        );
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_on_the_servers_clock() {
        for (value, seconds) in [
            ("7", Some(7)),
            ("Thu, 01 Jan 2015 00:01:00 GMT", Some(60)),
            ("soon", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(
                header::DATE,
                HeaderValue::from_static("Thu, 01 Jan 2015 00:00:00 GMT"),
            );
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static(value));
            assert_eq!(requested_pause(&headers), seconds.map(Duration::from_secs));
        }
    }
}
