//! Turns what an operator writes into what the cluster stores.
//!
//! A *draft* is a spec whose secret options hold either new values or [`MASK`], which means the stored
//! value. Whatever is shown or exported can therefore be submitted again. *Sealing* a draft moves the
//! secrets out of it.

use quorate_model::ids::Offset;
use quorate_model::object::{ConnectorSpec, Edition, ObjectKind, ObjectSpec, Options, SchemaId};
use quorate_model::stable_hash::stable_hash;
use quorate_model::topic::filter::TopicFilter;
use quorate_rules::{Rule, TENANT_FIELD};

use crate::contract::{Kind, Open, Order};
use crate::kinds::{REPUBLISH_URL, find_kind};
use crate::message::{parse_rule, rule_filters};
use crate::schemas::compile;
pub use crate::settings::MASK;
use crate::settings::{
    ALLOW_V1_CERTIFICATES, BATCH_DELAY, Context, Input, InvalidSetting, MAX_BACKOFF, OptionSpec,
    PASSWORD, QUERY, SKIP_REJECTED, SPARKPLUG_SEQ, Settings, TIMEOUT, TLS_CA, TLS_CERT, USERNAME,
    Url,
};
use crate::sparkplug::add_node_filters;

/// The options that hold certificates in PEM format. None of them is secret.
pub const CERTIFICATE_OPTIONS: [&str; 3] = [TLS_CERT.name, TLS_CA.name, "oauth_ca"];

/// Sets the draft's URL, and turns its credentials and query into options.
pub fn set_url(
    draft: &mut ConnectorSpec,
    direction: ObjectKind,
    text: &str,
) -> Result<(), InvalidSetting> {
    let url = Url::parse(text).map_err(InvalidSetting::new)?;
    if url.may_have_split_password() {
        return Err(InvalidSetting::new(
            "write a `/` or `?` in a password as %2F or %3F, and an `@` after the host as %40",
        ));
    }
    draft.url = url.to_string();
    let kind = find_kind(direction, &draft.url)?;
    for (option, value) in [(USERNAME, &url.username), (PASSWORD, &url.password)] {
        if let Some(value) = value {
            set_option(draft, option.name, value);
        }
    }
    if kind.own_options.contains(&QUERY) {
        set_option(draft, QUERY.name, url.query.as_deref().unwrap_or_default());
        return Ok(());
    }
    for (name, value) in url.parameters() {
        set_option(draft, &name, &value);
    }
    Ok(())
}

/// An empty value restores the default.
pub fn set_option(draft: &mut ConnectorSpec, name: &str, value: &str) {
    if value.is_empty() {
        draft.options.remove(name);
    } else {
        draft.options.set(name, value);
    }
}

/// The plain filters that a sink with this rule captures.
pub fn rule_topics(sql: &str) -> Result<Vec<TopicFilter>, InvalidSetting> {
    let rule =
        parse_rule(sql).map_err(|error| InvalidSetting::new(format!("invalid rule: {error}")))?;
    let mut filters = rule_filters(&rule);
    if rule.decodes_sparkplug() {
        add_node_filters(&mut filters);
    }
    Ok(filters)
}

/// Refuses a draft that a node of release 0.3 could not run, until the upgrade is finalized.
pub fn check_version(draft: &ObjectSpec, cluster_version: u16) -> Result<(), InvalidSetting> {
    let Some(connector) = draft.connector().filter(|_| cluster_version < 4) else {
        return Ok(());
    };
    let rule = connector
        .sql
        .as_deref()
        .and_then(|sql| parse_rule(sql).ok());
    let mut texts = connector.options.iter().map(|(_, value)| value);
    let has_tenant = |text: &str| text.contains("${tenant}");
    let uses_tenant = has_tenant(&connector.url) || texts.any(has_tenant);
    let exceeds = |name: &str, limit: usize| {
        let value = connector.options.get(name).unwrap_or_default();
        value.parse::<usize>().is_ok_and(|number| number > limit)
    };
    let sasl = connector.options.get("sasl").unwrap_or_default();
    let feature = if rule.as_ref().is_some_and(Rule::needs_version_4) {
        "this rule"
    } else if uses_tenant && rule.is_none_or(|rule| !rule.has_column(TENANT_FIELD)) {
        "the field `tenant`"
    } else if connector.url == REPUBLISH_URL {
        "republishing"
    } else if connector.options.get("format").is_some() {
        "`format`"
    } else if connector.options.get(SPARKPLUG_SEQ.name).is_some() {
        "`sparkplug_seq`"
    } else if connector.options.get(ALLOW_V1_CERTIFICATES.name).is_some() {
        "`allow_v1_certificates`"
    } else if connector.options.get("pass_clears").is_some() {
        "`pass_clears`"
    } else if connector.url.starts_with("http") && exceeds("concurrency", 256) {
        "`concurrency` above 256"
    } else if exceeds("max_inflight", 1_024) {
        "`max_inflight` above 1024"
    } else if sasl.eq_ignore_ascii_case("oauthbearer") {
        "`oauthbearer`"
    } else {
        return Ok(());
    };
    Err(InvalidSetting::new(format!(
        "{feature} needs cluster version 4; finalize the upgrade first"
    )))
}

/// Whether the draft refers to stored secrets.
pub fn has_masks(draft: &ObjectSpec) -> bool {
    let connector = draft.connector();
    connector.is_some_and(|connector| connector.options.iter().any(|(_, value)| value == MASK))
}

/// Validates the draft, masks its secrets and returns them. `stored` are the present secrets, to
/// which the draft's `secrets_version` refers. A stream or queue is left as it is.
pub fn seal(draft: &mut ObjectSpec, stored: &Options) -> Result<Options, InvalidSetting> {
    let direction = draft.kind();
    let mut secrets = Options::default();
    let Some(connector) = draft.connector_mut() else {
        return Ok(secrets);
    };
    let kind = find_kind(direction, &connector.url)?;
    let given = connector.options.clone();
    for (name, mut value) in given.iter() {
        let option = find_option(kind, name)?;
        if !option.hides(value) {
            continue;
        }
        if value == MASK {
            value = stored.get(name).ok_or_else(|| {
                option
                    .invalid("`***` stands for a stored secret, and there is none; give its value")
            })?;
        } else if option.input == Input::List && value.lines().any(ends_with_mask) {
            return Err(option
                .invalid("`***` stands for all stored values; give each of them, or only `***`"));
        }
        if value.lines().any(|line| line == MASK) {
            return Err(option.invalid("`***` stands for all stored values; give each of them"));
        }
        secrets.set(name, value);
        connector.options.set(name, MASK);
    }
    if secrets != *stored {
        connector.secrets_version = connector.secrets_version.wrapping_add(1);
    }
    check(kind, draft, &secrets)?;
    Ok(secrets)
}

/// Whether the last word of a line is the mask, as in `Authorization: Bearer ***`.
fn ends_with_mask(line: &str) -> bool {
    line.trim_end().rsplit([':', ' ', '\t']).next() == Some(MASK)
}

fn find_option(kind: &Kind, name: &str) -> Result<OptionSpec, InvalidSetting> {
    if let Some(option) = kind.options().find(|option| option.name == name) {
        return Ok(option);
    }
    let names: Vec<&str> = kind.options().map(|option| option.name).collect();
    Err(InvalidSetting::new(format!(
        "{} {}s have no option `{name}`; their options are {}",
        kind.name,
        kind.direction(),
        names.join(", ")
    )))
}

pub(crate) fn check(
    kind: &Kind,
    spec: &ObjectSpec,
    secrets: &Options,
) -> Result<(), InvalidSetting> {
    let mut context = Context::offline();
    context.share.count = spec.partitions().get();
    let settings = load(spec, secrets, context)?;
    settings.max_rate()?;
    settings.max_attempts()?;
    for option in [TIMEOUT, MAX_BACKOFF, BATCH_DELAY] {
        settings.duration(option)?;
    }
    settings.is_on(SKIP_REJECTED)?;
    settings.is_on(SPARKPLUG_SEQ)?;
    match kind.open {
        Open::Sink(open) => {
            if open(&settings)?.limits().order == Order::Total && spec.partitions().get() > 1 {
                return Err(InvalidSetting::new(
                    "with several partitions, an older message could replace a newer row; give \
                     the upsert a version with `upsert_version`",
                ));
            }
            Ok(())
        }
        Open::Source(open) => open(&settings, String::new()).map(drop),
    }
}

/// Returns the settings of a sealed spec.
pub(crate) fn load(
    spec: &ObjectSpec,
    secrets: &Options,
    context: Context,
) -> Result<Settings, InvalidSetting> {
    let connector = spec
        .connector()
        .ok_or_else(|| InvalidSetting::new("not a sink or source"))?;
    let mut settings = Settings::new(connector, secrets, &spec.topics, context.clone())?;
    bind_schemas(&mut settings, spec.schemas())?;
    settings.reads_stream = spec.input().is_some();
    let mut end = Offset::default();
    for edition in spec.earlier_editions() {
        // One that only other partitions need has no offsets here.
        end = edition.end_in(context.share.partition).unwrap_or(end);
        let connector = connector_of(edition, connector)?;
        let mut earlier = Settings::new(&connector, secrets, &edition.topics, context.clone())?;
        bind_schemas(&mut earlier, &edition.schemas)?;
        settings.add_earlier(end, earlier);
    }
    Ok(settings)
}

fn bind_schemas(settings: &mut Settings, ids: &[SchemaId]) -> Result<(), InvalidSetting> {
    if let Some((rule, registry)) = settings
        .rule
        .as_ref()
        .zip(settings.context.schemas.as_ref())
    {
        settings.schemas = compile(rule, ids, registry)?;
        settings.rule_hash = stable_hash(settings.rule_hash, format!("{ids:?}").as_bytes());
    }
    Ok(())
}

/// Combines an earlier edition with the current server, credentials and tuning.
pub(crate) fn connector_of(
    edition: &Edition,
    current: &ConnectorSpec,
) -> Result<ConnectorSpec, InvalidSetting> {
    let mut connector = current.clone();
    connector.sql.clone_from(&edition.sql);
    let kind = find_kind(ObjectKind::Sink, &current.url)?;
    for option in kind.options().filter(|option| option.is_shaping) {
        match edition.options.get(option.name) {
            Some(value) => connector.options.set(option.name, value),
            None => connector.options.remove(option.name),
        }
    }
    if let Some(path) = &edition.path {
        let mut url = Url::parse(&current.url).map_err(InvalidSetting::new)?;
        url.path.clone_from(path);
        connector.url = url.to_string();
    }
    Ok(connector)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft(url: &str) -> Result<ObjectSpec, InvalidSetting> {
        let mut spec = ObjectSpec::new(ObjectKind::Sink, vec![TopicFilter::new("t").unwrap()]);
        set_url(spec.connector_mut().unwrap(), ObjectKind::Sink, url)?;
        Ok(spec)
    }

    #[test]
    fn v1_certificates_need_a_finalized_upgrade() {
        let spec = draft("mqtts://a?allow_v1_certificates=true").unwrap();
        assert!(check_version(&spec, 3).is_err());
        assert_eq!(check_version(&spec, 4), Ok(()));
    }

    #[test]
    fn values_that_0_3_refuses_need_a_finalized_upgrade() {
        for url in [
            "mqtt://a?max_inflight=1025",
            "mqtt://a?pass_clears=true",
            "kafka://a/t?sasl=OAuthBearer",
        ] {
            let spec = draft(url).unwrap();
            assert!(check_version(&spec, 3).is_err(), "{url}");
            assert_eq!(check_version(&spec, 4), Ok(()));
        }
        for url in ["mqtt://a?max_inflight=1024", "kafka://a/t?sasl=plain"] {
            assert_eq!(check_version(&draft(url).unwrap(), 3), Ok(()));
        }
        for (concurrency, is_allowed) in [("256", true), ("257", false)] {
            let mut spec = draft("https://a/hook").unwrap();
            let options = &mut spec.connector_mut().unwrap().options;
            options.set("concurrency", concurrency);
            assert_eq!(check_version(&spec, 3).is_ok(), is_allowed);
        }
    }

    #[test]
    fn sealed_spec_has_no_secret_and_can_be_submitted_again() {
        for url in [
            "postgres://u:hunter%32@a,[::1]:5433/db?table=t",
            "postgres://u@a/db?password=hunter2",
            "https://a/hook?token=hunter2",
            "kafkas://u:hunter2@a:1/t-${qos}?sasl=SCRAM-SHA-512",
            "kafka://u:p@a/t?sasl=oauthbearer&oauth_url=http://b/token%3Fkey%3Dhunter2",
            "mqtt://u:hunter2@a",
        ] {
            let mut spec = draft(url).unwrap();
            let secrets = seal(&mut spec, &Options::default()).unwrap();
            let connector = spec.connector().unwrap();
            let has_secret =
                |options: &Options| options.iter().any(|(_, value)| value.contains("hunter2"));
            assert!(
                has_secret(&secrets) && !has_secret(&connector.options),
                "{url}"
            );
            assert!(!connector.url.contains("hunter"), "{url}");

            let mut again = spec.clone();
            assert_eq!(seal(&mut again, &secrets), Ok(secrets));
            assert_eq!(again, spec);
            assert!(seal(&mut again, &Options::default()).is_err());
        }
    }

    #[test]
    fn masked_header_value_does_not_replace_the_stored_one() {
        let mut stored = Options::default();
        stored.set("header", "Authorization: Bearer real");
        for (header, is_valid) in [
            ("Authorization: ***", false),
            ("Authorization:***", false),
            ("X-Site: 1\nAuthorization: Bearer ***", false),
            ("Authorization: Bearer a***", true),
            (MASK, true),
        ] {
            let mut spec = draft("https://a/hook").unwrap();
            set_option(spec.connector_mut().unwrap(), "header", header);
            assert_eq!(seal(&mut spec, &stored).is_ok(), is_valid, "{header}");
        }
    }

    #[test]
    fn unambiguous_at_sign_is_accepted() {
        for (url, shown) in [
            ("https://a/users/@me", "https://a/users/@me"),
            ("https://u:p@a/users/%40me", "https://a/users/%40me"),
            ("https://u:p@a/hook?to=b@c", "https://a/hook"),
            ("postgres://u:p@ss@a/db", "postgres://a/db"),
        ] {
            assert_eq!(draft(url).unwrap().connector().unwrap().url, shown);
        }
    }

    #[test]
    fn mistakes_are_named_without_quoting_the_password() {
        for (url, expected) in [
            ("postgres://u:hunter2/x@a/db", "percent-encoded"),
            ("postgres://u:12/hunter2@a/db", "%2F"),
            ("postgres://u:a@b/hunter2@db/x", "%2F"),
            ("postgres://u:a@b/c?hunter2@db/x", "%2F"),
            ("https://u:a@hunter2/c@host", "%2F"),
            ("https://u:12?hunter2@host/", "%3F"),
            ("amqp://u:hunter2@a", "one of http://"),
            ("mqtt://u:hunter2@a?table=t", "no option `table`"),
            ("kafka://u:hunter2@a", "Kafka topic"),
            ("kafka://a/t?key=${nothing}", "invalid `key`"),
            ("kafka://a/t?tls_ca=x", "kafkas://"),
            ("kafka://a/t?password=hunter2", "needs a `username`"),
            ("kafka://a/t?sasl=scram-sha-512", "needs a `username`"),
            ("kafka://a/t?sasl=plain", "needs a `username`"),
            ("kafka://u@a/t?sasl=plain", "needs a `password`"),
        ] {
            let result = draft(url).and_then(|mut spec| seal(&mut spec, &Options::default()));
            let error = result.unwrap_err().to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{url}: {error}"
            );
        }
    }
}
