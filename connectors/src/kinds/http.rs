//! The HTTP sink: webhooks with Standard Webhooks signatures.
//!
//! Each *lane* makes one request at a time, and so needs one connection. A publisher's messages all
//! take the same lane, which keeps them in order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use data_encoding::BASE64;
use futures::future::join_all;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use quorate_model::stable_hash::stable_hash;
use quorate_outbound::{HttpClient, HttpError, Proxies};
use quorate_rules::{Template, Value};
use ring::hmac;
use tokio::time::timeout;

use crate::contract::{
    Attempt, Delivery, Encoded, Kind, Open, OpenedSink, Outcome, Requests, Sink, Unavailable,
    encode_all,
};
use crate::settings::{
    Context, Input, InvalidSetting, OptionSpec, PASSWORD, QUERY, Settings, USERNAME,
};
use crate::sockets::SocketPermit;

const METHOD: OptionSpec = OptionSpec::new("method", "POST, PUT or PATCH").or("POST");
const HEADER: OptionSpec = OptionSpec::new("header", "Request header, as NAME: VALUE")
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
);
const BATCH_SIZE: OptionSpec = OptionSpec::new(
    "batch_size",
    "Most messages per request; above 1, the body is a JSON array",
)
.or("1");
const CONCURRENCY: OptionSpec = OptionSpec::new(
    "concurrency",
    "Requests in flight, for different publishers; initially 8, or 1 with batches",
);
const REJECT_STATUS: OptionSpec = OptionSpec::new(
    "reject_status",
    "Status codes that make a message a dead letter; other failures are retried",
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
    ],
    open: Open::Sink(open),
};

const DEFAULT_LANES: usize = 8;
/// A response's body is read only for the error message, and to reuse the connection.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const RESPONSE_BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits `Retry-After`. It is also the pause after 410 Gone.
const MAX_PAUSE: Duration = Duration::from_secs(3_600);

struct HttpSink<'a> {
    target: Target<'a>,
    max_lanes: usize,
    /// One permit for each lane, and at least one.
    lanes: Vec<SocketPermit>,
}

struct Target<'a> {
    context: &'a Context,
    client: HttpClient,
    method: Method,
    path: Uri,
    headers: HeaderMap,
    keys: Vec<hmac::Key>,
    body: Option<Template>,
    batch_size: usize,
    rejections: Vec<StatusCode>,
}

fn open(settings: &Settings) -> OpenedSink<'_> {
    let methods = [
        ("POST", &Method::POST),
        ("PUT", &Method::PUT),
        ("PATCH", &Method::PATCH),
    ];
    let target = Target {
        context: &settings.context,
        client: client(settings)?,
        method: settings.choice(METHOD, &methods)?.clone(),
        path: path_and_query(settings)?,
        headers: headers(settings)?,
        keys: settings
            .text(SECRET)
            .split_whitespace()
            .map(parse_secret)
            .collect::<Result<_, _>>()?,
        body: settings.template(BODY)?,
        batch_size: settings.number(BATCH_SIZE, 1..=2_048)?,
        rejections: settings
            .text(REJECT_STATUS)
            .split(',')
            .map(parse_rejection)
            .collect::<Result<_, _>>()?,
    };
    let max_lanes = match settings.get(CONCURRENCY) {
        Some(_) => settings.number(CONCURRENCY, 1..=256)?,
        None if target.batch_size == 1 => DEFAULT_LANES,
        None => 1,
    };
    Ok(Box::pin(async move {
        let permit = settings.context.sockets.acquire()?;
        target.client.connect().await?;
        let sink: Box<dyn Sink> = Box::new(HttpSink {
            target,
            max_lanes,
            lanes: vec![permit],
        });
        Ok(sink)
    }))
}

fn client(settings: &Settings) -> Result<HttpClient, InvalidSetting> {
    let url = format!("{}://{}", settings.url.scheme, settings.only_host()?);
    let url = url.parse::<Uri>().map_err(InvalidSetting::new)?;
    settings.check_tls_scheme("https")?;
    let tls = settings.tls_options()?;
    HttpClient::new(&url, &tls, &Proxies::from_env()).map_err(|error| match error {
        HttpError::InvalidTls(error) => InvalidSetting::from(error),
        error => InvalidSetting::new(error),
    })
}

fn path_and_query(settings: &Settings) -> Result<Uri, InvalidSetting> {
    let mut path = settings.url.path.clone();
    if path.is_empty() {
        path.push('/');
    }
    if let Some(query) = settings.get(QUERY) {
        path = format!("{path}?{query}");
    }
    if path.contains("${") {
        return Err(InvalidSetting::new(
            "templates are not supported in an HTTP URL",
        ));
    }
    path.parse()
        .map_err(|error| InvalidSetting::new(format!("invalid URL: {error}")))
}

fn headers(settings: &Settings) -> Result<HeaderMap, InvalidSetting> {
    let mut headers = HeaderMap::new();
    for (name, value) in settings.headers(HEADER)? {
        let name = HeaderName::try_from(name).map_err(|error| HEADER.invalid(error))?;
        if name == header::CONTENT_LENGTH || name == header::TRANSFER_ENCODING {
            return Err(HEADER.invalid(format!("{name} cannot be set")));
        }
        if value.contains("${") {
            return Err(HEADER.invalid("templates are not supported in HTTP headers"));
        }
        let value = HeaderValue::try_from(value).map_err(|error| HEADER.invalid(error))?;
        headers
            .try_append(name, value)
            .map_err(|error| HEADER.invalid(error))?;
    }
    let mut defaults = vec![
        (header::CONTENT_TYPE, String::from("application/json")),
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
    for (name, value) in defaults {
        let value = HeaderValue::try_from(value).map_err(InvalidSetting::new)?;
        headers.entry(name).or_insert(value);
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

impl Sink for HttpSink<'_> {
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()> {
        Box::pin(async move {
            let shares = self.divide(batch);
            let has_failed = AtomicBool::new(false);
            let sends = shares
                .iter()
                .map(|share| self.target.send_lane(share, &has_failed));
            let results = join_all(sends).await;
            let errors = results.into_iter().filter_map(Result::err);
            match errors.max_by_key(|error| error.retry_after) {
                Some(error) => Err(error),
                None => Ok(()),
            }
        })
    }
}

impl HttpSink<'_> {
    /// Returns the deliveries of each lane, after adding lanes if that helps. No request is in flight
    /// between two batches, so a publisher may change lanes there.
    fn divide<'a>(&mut self, batch: &[&'a Delivery<'a>]) -> Vec<Vec<&'a Delivery<'a>>> {
        let mut publishers: Vec<u64> = batch
            .iter()
            .map(|delivery| delivery.message.publisher())
            .collect();
        publishers.sort_unstable();
        publishers.dedup();
        while self.lanes.len() < self.max_lanes.min(publishers.len())
            && let Some(permit) = self.target.context.sockets.acquire_spare()
        {
            self.lanes.push(permit);
        }
        let mut shares = vec![Vec::new(); self.lanes.len()];
        for delivery in batch {
            let rank = publishers.partition_point(|other| *other < delivery.message.publisher());
            shares[rank % self.lanes.len()].push(*delivery);
        }
        shares
    }
}

impl Target<'_> {
    /// Starts no request once any lane `has_failed`.
    async fn send_lane<'a>(
        &self,
        share: &[&'a Delivery<'a>],
        has_failed: &AtomicBool,
    ) -> Result<(), Unavailable> {
        let bodies = encode_all(share, |delivery| self.encode(delivery));
        let mut requests = Requests::new(&bodies, self.batch_size);
        while !has_failed.load(Ordering::Relaxed)
            && !self.context.stop.is_cancelled()
            && let Some(messages) = requests.pop()
        {
            match self.deliver(messages).await {
                Ok(outcome) => requests.settle(messages, &outcome),
                Err(error) => {
                    has_failed.store(true, Ordering::Relaxed);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    async fn deliver(&self, messages: &[Encoded<'_, Vec<u8>>]) -> Result<Outcome, Unavailable> {
        let request = self.request(messages)?;
        let (head, body) = self.client.send(request).await?.into_parts();
        let mut response = Response::from_parts(head, Bytes::new());
        if let Ok(Ok(body)) =
            timeout(RESPONSE_BODY_TIMEOUT, body.read_all(MAX_RESPONSE_BYTES)).await
        {
            *response.body_mut() = body;
        }
        self.interpret(&response)
    }

    fn encode(&self, delivery: &Delivery<'_>) -> Result<Vec<u8>, Outcome> {
        if let Some(template) = &self.body {
            return delivery.render(template);
        }
        // The header of a batch cannot identify its messages, so each gets its ID.
        let lacks_id = self.batch_size > 1 && *delivery.output().get("id") == Value::Missing;
        if lacks_id && let Value::Object(mut fields) = delivery.output().clone() {
            fields.insert(0, ("id".into(), delivery.message.id.as_str().into()));
            let mut json = Vec::new();
            Value::Object(fields).write_json(&mut json);
            return Ok(json);
        }
        Ok(delivery.json())
    }

    fn request(&self, messages: &[Encoded<'_, Vec<u8>>]) -> Result<Request<Bytes>, Unavailable> {
        let parts: Vec<&[u8]> = messages.iter().map(|(_, body)| body.as_slice()).collect();
        let body = if self.batch_size > 1 && self.body.is_none() {
            [b"[", parts.join(&b',').as_slice(), b"]"].concat()
        } else {
            parts.join(&b'\n')
        };
        let id = request_id(messages);
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let mut headers = self.headers.clone();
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
        let mut request = Request::new(Bytes::from(body));
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.path.clone();
        *request.headers_mut() = headers;
        Ok(request)
    }

    fn interpret(&self, response: &Response<Bytes>) -> Result<Outcome, Unavailable> {
        let status = response.status();
        if status.is_success() {
            return Ok(Outcome::Delivered);
        }
        let mut reason = format!("HTTP {status}");
        if !response.body().is_empty() {
            reason = format!(
                "{reason}: {}",
                String::from_utf8_lossy(response.body()).trim()
            );
        }
        if self.rejections.contains(&status) {
            return Ok(Outcome::Rejected(reason));
        }
        let mut retry_after = requested_pause(response.headers())
            .unwrap_or_default()
            .min(MAX_PAUSE);
        if status == StatusCode::GONE {
            reason = format!("waiting an hour, or until the sink is paused and resumed: {reason}");
            retry_after = MAX_PAUSE;
        }
        Err(Unavailable {
            reason,
            retry_after,
        })
    }
}

/// A receiver may discard a request whose ID it has seen, so only equal batches share one.
fn request_id(messages: &[Encoded<'_, Vec<u8>>]) -> String {
    let first = &messages[0].0.message.id;
    if messages.len() == 1 {
        return first.clone();
    }
    let ids = messages
        .iter()
        .map(|(delivery, _)| delivery.message.id.as_bytes());
    format!("{first}-{:016X}", ids.fold(0, stable_hash))
}

fn sign(key: &hmac::Key, id: &str, timestamp: u64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(key);
    context.update(format!("{id}.{timestamp}.").as_bytes());
    context.update(body);
    format!("v1,{}", BASE64.encode(context.sign().as_ref()))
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
    use super::*;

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
