//! Asks an HTTP backend about a login, following EMQX's contract.
//!
//! | Response | Result |
//! | --- | --- |
//! | 204 | Allow |
//! | 200 | As its `result` says: `allow`, `deny` or `ignore` |
//! | 4xx, except 408 and 429 | Pass on to the next authenticator |
//! | Anything else | A failure of the backend, which denies |

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Method as Verb, Request, Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use quorate_conf::{HttpAuthConfig, HttpMethod};
use quorate_model::access::{Grant, Method, Principal, UserName};
use quorate_model::ids::Timestamp;
use quorate_outbound::TlsOptions;
use serde_json::{Map, Value};

use super::Answer;
use crate::acl;
use crate::error::SetupError;
use crate::login::{Login, timestamp};
use crate::server::{ConfigKeys, Server};
use crate::template::{Field, Template};
use crate::tenancy::Tenancy;

const CONFIG_KEYS: ConfigKeys = ConfigKeys {
    url: "auth.http.url",
    ca: "auth.http.ca",
    cert: "auth.http.cert",
    key: "auth.http.key",
};
const TENANT_FIELD: &str = "tenant";
const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
/// The characters to percent-encode in a URL or form: all but the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(crate) struct HttpBackend {
    server: Server,
    url: Template,
    headers: Vec<(HeaderName, Template)>,
    fields: Vec<(String, Template)>,
    encoding: Encoding,
    sees_user_name: bool,
    pub(super) max_requests: usize,
}

/// How the fields are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Query,
    Form,
    Json,
}

impl HttpBackend {
    /// Returns `None` if no backend is configured.
    pub(crate) fn new(config: &HttpAuthConfig) -> Result<Option<Self>, SetupError> {
        let Some(url) = &config.url else {
            return Ok(None);
        };
        let mut headers = Vec::new();
        let mut is_form = false;
        for (name, value) in &config.headers {
            let key = "auth.http.headers";
            let value = value.reveal();
            let parsed = HeaderName::from_bytes(name.as_bytes()).ok();
            let parsed = parsed.filter(|_| header_value(value.as_bytes()).is_some());
            let Some(name) = parsed else {
                let reason = format!("the name or the value of the header {name:?} is invalid");
                return Err(SetupError::new(key, reason));
            };
            is_form |= name == CONTENT_TYPE && is_form_type(value.as_bytes());
            headers.push((name, Template::parse(key, value)?));
        }
        let mut body = config.body.clone();
        if body.is_empty() {
            let names = ["username", "password", "clientid"];
            body.extend(names.map(|name| (name.to_owned(), format!("${{{name}}}"))));
        }
        let mut fields = Vec::new();
        for (name, value) in body {
            fields.push((name, Template::parse("auth.http.body", &value)?));
        }
        // Escaped values cannot make a URL invalid, so it is enough to check the rest.
        let uri = url.replace(['{', '}'], "").parse::<Uri>().ok();
        let Some(uri) = uri.filter(|_| !url.contains('#')) else {
            let reason = "not a valid URL; percent-encode spaces, `#` and other special characters";
            return Err(SetupError::new(CONFIG_KEYS.url, reason));
        };
        let max_requests = usize::from(config.max_requests);
        let identity = config.cert.as_deref().zip(config.key.as_deref());
        let tls = TlsOptions::from_files(config.ca.as_deref(), identity);
        let server = Server::new(&uri, &tls, config.timeout.get(), &CONFIG_KEYS)?;
        let url = Template::parse(CONFIG_KEYS.url, url)?;
        let sees_user_name = url.uses(Field::UserName)
            || headers.iter().any(|header| header.1.uses(Field::UserName))
            || fields.iter().any(|field| field.1.uses(Field::UserName));
        Ok(Some(Self {
            server,
            url,
            headers,
            fields,
            encoding: match config.method {
                HttpMethod::Get => Encoding::Query,
                HttpMethod::Post if is_form => Encoding::Form,
                HttpMethod::Post => Encoding::Json,
            },
            sees_user_name,
            max_requests,
        }))
    }

    /// Asks the backend about `login`. An error describes the failure for the log.
    pub(super) async fn ask(&self, login: &Login) -> Result<Answer, String> {
        let (Some(name), Some(request)) = (self.principal_name(login), self.request(login)) else {
            return Ok(Answer::Pass);
        };
        let response = self.server.send(request).await?;
        interpret(&response, &name, &login.tenancy, login.time)
    }

    fn principal_name(&self, login: &Login) -> Option<UserName> {
        login.name_for_backend(self.sees_user_name)
    }

    /// Returns `None` if a value would not reach the backend unchanged, such as a line break in a
    /// header or a binary password in JSON.
    fn request(&self, login: &Login) -> Option<Request<Bytes>> {
        let mut url = self.url.render_with(login, |value| {
            // A server resolves these path segments even if they are escaped.
            (value != b"." && value != b"..").then(|| escape(value).into_bytes())
        })?;
        let (verb, content_type, body) = match self.encoding {
            Encoding::Json => (Verb::POST, Some(JSON), self.json(login)?),
            Encoding::Form => (Verb::POST, Some(FORM), self.form(login)),
            Encoding::Query => {
                let separator = if url.contains(&b'?') { b'&' } else { b'?' };
                url.push(separator);
                url.extend(self.form(login).bytes());
                (Verb::GET, None, String::new())
            }
        };
        let request = Request::builder().method(verb).uri(url.as_slice());
        let mut request = request.body(Bytes::from(body)).ok()?;
        let headers = request.headers_mut();
        headers.insert(ACCEPT, HeaderValue::from_static(JSON));
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        for (name, template) in &self.headers {
            // A server strips the white space around a header's value.
            let unpadded = |value: &[u8]| (value.trim_ascii() == value).then(|| value.to_vec());
            let value = template.render_with(login, unpadded)?;
            headers.insert(name.clone(), header_value(&value)?);
        }
        Some(request)
    }

    fn json(&self, login: &Login) -> Option<String> {
        let mut object = Map::new();
        for (name, template) in &self.fields {
            let value = String::from_utf8(template.render(login)).ok()?;
            object.insert(name.clone(), Value::String(value));
        }
        Some(Value::Object(object).to_string())
    }

    fn form(&self, login: &Login) -> String {
        let pairs = self.fields.iter().map(|(name, template)| {
            let value = escape(&template.render(login));
            format!("{}={value}", escape(name.as_bytes()))
        });
        Vec::from_iter(pairs).join("&")
    }
}

fn escape(value: &[u8]) -> String {
    percent_encode(value, ESCAPED).to_string()
}

fn header_value(bytes: &[u8]) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(bytes).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn is_form_type(content_type: &[u8]) -> bool {
    let content_type = content_type.to_ascii_lowercase();
    content_type.starts_with(FORM.as_bytes())
}

fn interpret(
    response: &Response<Bytes>,
    name: &UserName,
    tenancy: &Tenancy,
    now: Timestamp,
) -> Result<Answer, String> {
    let fields = match response.status() {
        StatusCode::NO_CONTENT => Map::new(),
        StatusCode::OK => {
            let fields = response_fields(response)?;
            match fields.get("result").map(Value::as_str) {
                Some(Some("allow")) => fields,
                Some(Some("deny")) => return Ok(Answer::Deny),
                Some(Some("ignore")) | None => return Ok(Answer::Pass),
                Some(_) => return Err("`result` is not allow, deny or ignore".to_owned()),
            }
        }
        // These say nothing about the login, which the backend might have denied.
        status @ (StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) => {
            return Err(format!("overloaded, with status {status}"));
        }
        status if status.is_client_error() => return Ok(Answer::PassWithStatus(status)),
        status => return Err(format!("unexpected status {status}")),
    };
    let grant = parse_grant(&fields)?;
    if grant.expires.is_some_and(|expires| expires <= now) {
        return Ok(Answer::Deny);
    }
    let name = match tenancy.resolve(fields.get(TENANT_FIELD)) {
        Ok(tenant) => name.moved_to(tenant),
        Err(refusal) => return Ok(Answer::Refuse(refusal)),
    };
    let method = Method::Http(Box::new(grant));
    Ok(Answer::Allow(Principal { name, method }))
}

fn response_fields(response: &Response<Bytes>) -> Result<Map<String, Value>, &'static str> {
    let content_type = response.headers().get(CONTENT_TYPE);
    if !content_type.is_some_and(|value| is_form_type(value.as_bytes())) {
        let object = serde_json::from_slice(response.body());
        return object.map_err(|_| "the response is not a JSON object");
    }
    let pairs = form_urlencoded::parse(response.body()).map(|(name, text)| {
        // A form has only text, so numbers, booleans and the `acl` are written as JSON. A
        // tenant's name may only look like one of those.
        let value = match serde_json::from_str(&text) {
            Ok(value) if name != TENANT_FIELD => value,
            _ => Value::from(text.trim()),
        };
        (name.into_owned(), value)
    });
    Ok(pairs.collect())
}

fn parse_grant(fields: &Map<String, Value>) -> Result<Grant, &'static str> {
    let expires = match fields.get("expire_at") {
        None | Some(Value::Null) => None,
        Some(seconds) => Some(seconds.as_f64().ok_or("`expire_at` is not a number")?),
    };
    let superuser = fields.get("is_superuser");
    Ok(Grant {
        is_superuser: superuser.is_some_and(|flag| {
            flag.as_bool() == Some(true)
                || flag.as_u64() == Some(1)
                || matches!(flag.as_str(), Some("true" | "1"))
        }),
        rules: acl::parse(fields.get("acl"))?,
        expires: expires.map(timestamp),
        issued: None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_conf::Secret;
    use quorate_test_support::ca::TestCa;

    use super::*;
    use crate::error::Refusal;
    use crate::fixture::{ACME, policy_with_tenants};
    use crate::login::Certificate;

    fn backend(configure: impl FnOnce(&mut HttpAuthConfig)) -> HttpBackend {
        let mut config = HttpAuthConfig {
            url: Some("http://backend/auth".to_owned()),
            ..HttpAuthConfig::default()
        };
        configure(&mut config);
        HttpBackend::new(&config).unwrap().unwrap()
    }

    fn with_header(name: &str, value: &str) -> HttpBackend {
        backend(|config| config.headers = [(name.to_owned(), Secret::new(value))].into())
    }

    fn answer(status: u16, content_type: &str, body: &'static str) -> Result<Answer, String> {
        let response = Response::builder().status(status);
        let response = response.header(CONTENT_TYPE, content_type);
        let response = response.body(Bytes::from(body)).unwrap();
        let name = UserName::new("alice").unwrap();
        let tenancy = Tenancy::new(None, &policy_with_tenants(&[]));
        interpret(&response, &name, &tenancy, timestamp(1_000.0))
    }

    fn allowed(grant: Grant) -> Result<Answer, String> {
        Ok(Answer::Allow(Principal {
            name: UserName::new("alice").unwrap(),
            method: Method::Http(Box::new(grant)),
        }))
    }

    #[test]
    fn unusable_tls_file_is_reported_with_its_key() {
        let test_ca = TestCa::generate();
        let [ca, cert, key] = test_ca.files();
        for (files, expected) in [
            ([&ca, &cert, &key], None),
            ([&key, &cert, &key], Some("auth.http.ca")),
            ([&ca, &key, &key], Some("auth.http.cert")),
            ([&ca, &cert, &cert], Some("auth.http.key")),
        ] {
            let [ca, cert, key] = files.map(|file| Some(file.clone()));
            let config = HttpAuthConfig {
                url: Some("https://backend/auth".to_owned()),
                ca,
                cert,
                key,
                ..HttpAuthConfig::default()
            };
            assert_eq!(
                HttpBackend::new(&config).err().map(|error| error.key),
                expected
            );
        }
    }

    #[test]
    fn values_are_escaped_for_their_position() {
        let login = Login::sample(Some("a/b?c"), Some("\",\"x\":\"&y= "));
        let request = backend(|_| {}).request(&login).unwrap();
        let body: Value = serde_json::from_slice(request.body()).unwrap();
        assert_eq!(body["password"], "\",\"x\":\"&y= ");
        assert_eq!(body.as_object().unwrap().len(), 3);

        let form = "clientid=device&password=%22%2C%22x%22%3A%22%26y%3D%20&username=a%2Fb%3Fc";
        let request = with_header("Content-Type", FORM).request(&login).unwrap();
        assert_eq!(&request.body()[..], form.as_bytes());

        let get = backend(|config| {
            config.url = Some("http://backend/${username}?v=1".to_owned());
            config.method = HttpMethod::Get;
        });
        let url = get.request(&login).unwrap().uri().to_string();
        assert_eq!(url, format!("http://backend/a%2Fb%3Fc?v=1&{form}"));
        assert!(get.request(&Login::sample(Some(".."), None)).is_none());
    }

    #[test]
    fn values_that_cannot_be_sent_unchanged_are_not_sent() {
        let in_header = with_header("x-user", "${username}");
        let request = in_header.request(&Login::sample(Some("alice"), None));
        assert_eq!(request.unwrap().headers()["x-user"], "alice");
        for name in ["a\r\nx-admin: 1", "alice "] {
            let login = Login::sample(Some(name), None);
            assert!(in_header.request(&login).is_none());
        }
        let binary = Login {
            password: Some(vec![0xff]),
            ..Login::sample(None, None)
        };
        assert!(backend(|_| {}).request(&binary).is_none());
    }

    #[test]
    fn principal_has_a_name_that_was_verified() {
        let name = |backend: &HttpBackend, login: &Login| {
            let name = backend.principal_name(login);
            name.map(|name| name.to_string())
        };
        let default = backend(|_| {});
        let alice = Login::sample(Some("alice"), Some("pencil"));
        assert_eq!(name(&default, &alice).unwrap(), "alice");
        let blind = backend(|config| config.body = [("t".into(), "${password}".into())].into());
        assert_eq!(name(&blind, &alice).unwrap(), "clientid:device");
        let impostor = Login::sample(Some("clientid:other"), None);
        assert_eq!(name(&default, &impostor), None);
        let mut nameless = Login::sample(None, None);
        assert_eq!(name(&default, &nameless).unwrap(), "clientid:device");
        nameless.certificate = Some(Certificate {
            name: UserName::new("sensor").ok(),
            ..Certificate::default()
        });
        assert_eq!(name(&default, &nameless).unwrap(), "sensor");
    }

    #[test]
    fn backend_is_told_the_tenant_and_can_choose_one() {
        let mut login = Login::sample(Some("alice"), None);
        let backend = with_header("x-tenant", "${tenant}");
        let told = |login: &Login| backend.request(login).unwrap().headers()["x-tenant"].clone();
        assert_eq!(told(&login), "default");
        login.tenancy = Tenancy::new(Some(ACME), &policy_with_tenants(&[]));
        assert_eq!(told(&login), "acme");

        let Ok(Answer::Allow(principal)) = answer(200, FORM, "result=allow&tenant=acme") else {
            panic!("the client is not allowed");
        };
        assert_eq!(principal.name, UserName::in_tenant(ACME, "alice").unwrap());
        let empty = answer(200, JSON, r#"{"result":"allow","tenant":""}"#);
        assert_eq!(empty, Ok(Answer::Refuse(Refusal::UnknownTenant)));
    }

    #[test]
    fn responses_follow_the_contract() {
        let full = || Grant {
            is_superuser: true,
            rules: Some(Vec::new()),
            expires: Some(timestamp(2_000.0)),
            issued: None,
        };
        let json = r#"{"result":"allow","is_superuser":true,"expire_at":2000,"acl":[]}"#;
        let form = "result=allow&is_superuser=true&expire_at=2000&acl=%5B%5D";
        assert_eq!(answer(200, JSON, json), allowed(full()));
        assert_eq!(answer(200, FORM, form), allowed(full()));
        assert_eq!(answer(204, JSON, ""), allowed(Grant::default()));
        for (status, body, expected) in [
            (200, r#"{"result":"deny"}"#, Some(Answer::Deny)),
            (
                200,
                r#"{"result":"allow","expire_at":1000}"#,
                Some(Answer::Deny),
            ),
            (200, r#"{"result":"ignore"}"#, Some(Answer::Pass)),
            (200, "{}", Some(Answer::Pass)),
            (
                403,
                r#"{"result":"allow"}"#,
                Some(Answer::PassWithStatus(StatusCode::FORBIDDEN)),
            ),
            (500, r#"{"result":"allow"}"#, None),
            (408, "", None),
            (429, "", None),
            (302, "", None),
            (200, "allow", None),
            (200, r#"{"result":true}"#, None),
            (200, r#"{"result":"allow","expire_at":"soon"}"#, None),
            (200, r#"{"result":"allow","acl":7}"#, None),
        ] {
            assert_eq!(answer(status, JSON, body).ok(), expected, "{status} {body}");
        }
    }
}
