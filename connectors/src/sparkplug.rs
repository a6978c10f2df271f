//! The topics and the standard rule of a sink that decodes Sparkplug B.

use quorate_model::object::ObjectSpec;
use quorate_model::topic::filter::TopicFilter;
use quorate_rules::{Rule, UnixTime, Value};

use crate::message::parse_rule;

/// The topics of a sink that retains certificates, unless it is given others.
pub const BIRTH_FILTERS: [&str; 2] = ["spBv1.0/+/NBIRTH/+", "spBv1.0/+/DBIRTH/+/+"];

/// Those of [`rule`], in its order.
const COLUMNS: [&str; 11] = [
    "id",
    "time",
    "group_id",
    "node_id",
    "device_id",
    "message_type",
    "name",
    "alias",
    "type",
    "value",
    "number",
];

/// A rule with an output for each metric of the births and data of `group`, which may be `+`.
pub fn rule(group: &str) -> String {
    format!(
        "FOREACH spb_decode(payload) AS message, message.metrics AS metric\n\
         DO id, coalesce(metric.timestamp, message.timestamp, timestamp) AS time,\n  \
         nth(2, split(topic, '/')) AS group_id, nth(4, split(topic, '/')) AS node_id,\n  \
         CASE WHEN topic =~ '+/+/+/+/+' THEN nth(5, split(topic, '/')) END AS device_id,\n  \
         nth(3, split(topic, '/')) AS message_type,\n  \
         metric.name AS name, metric.alias AS alias, metric.type AS type, metric.value AS value,\n  \
         CASE WHEN is_num(metric.value) THEN metric.value END AS number\n\
         FROM \"spBv1.0/{group}/NBIRTH/+\", \"spBv1.0/{group}/NDATA/+\",\n  \
         \"spBv1.0/{group}/DBIRTH/+/+\", \"spBv1.0/{group}/DDATA/+/+\""
    )
}

/// Also true for a variant of [`rule`] with other topics or conditions.
pub(crate) fn has_standard_columns(rule: &Rule) -> bool {
    let names = rule.columns().iter().map(|column| column.name.as_str());
    rule.decodes_sparkplug() && names.eq(COLUMNS)
}

/// Whether `rule` has the columns of the standard one, or its expression for `time`.
fn has_time_in_milliseconds(rule: &Rule) -> bool {
    has_standard_columns(rule) || rule.is_metric_time("time")
}

/// The `time` of an output of the standard rule or a copy in seconds, if a database would take its
/// milliseconds for seconds. A device whose clock is not set sends such times.
pub(crate) fn early_time(rule: Option<&Rule>, output: &Value<'_>) -> Option<Value<'static>> {
    let Value::Int(millis) = *output.get("time") else {
        return None;
    };
    let is_early = millis.unsigned_abs() < UnixTime::MIN_MILLISECONDS;
    let is_affected = is_early && rule.is_some_and(has_time_in_milliseconds);
    is_affected.then(|| Value::Float(millis as f64 / 1_000.0))
}

/// Whether the sink's current rule needs births.
pub(crate) fn is_decoded_by(spec: &ObjectSpec) -> bool {
    let sql = spec.connector().and_then(|sink| sink.sql.as_deref());
    sql.is_some_and(|sql| parse_rule(sql).is_ok_and(|rule| rule.decodes_sparkplug()))
}

/// Adds all messages of the edge nodes whose data is on `filters`. Their births name the metrics,
/// and their other messages show by `seq` that no birth is missing.
pub(crate) fn add_node_filters(filters: &mut Vec<TopicFilter>) {
    for filter in filters.clone() {
        if !filter.overlaps("spBv1.0/+/NDATA/+") && !filter.overlaps("spBv1.0/+/DDATA/+/+") {
            continue;
        }
        let level = |index| {
            let level = filter.as_str().split('/').nth(index);
            level.filter(|level| *level != "#").unwrap_or("+")
        };
        let all = TopicFilter::new(format!("spBv1.0/{}/+/{}/#", level(1), level(3)));
        if let Ok(all) = all
            && !filters.iter().any(|other| other.covers(&all))
        {
            filters.push(all);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sink_captures_all_messages_of_the_nodes_whose_data_it_selects() {
        for (filter, added) in [
            ("spBv1.0/#", &[][..]),
            ("spBv1.0/g/NDATA/#", &["spBv1.0/g/+/+/#"]),
            ("spBv1.0/+/DDATA/n/d", &["spBv1.0/+/+/n/#"]),
            ("spBv1.0/g/NBIRTH/+", &[]),
            ("other/#", &[]),
        ] {
            let mut filters = vec![TopicFilter::new(filter).unwrap()];
            add_node_filters(&mut filters);
            let filters: Vec<&str> = filters.iter().map(TopicFilter::as_str).collect();
            assert_eq!(filters[1..], *added);
        }
    }

    #[test]
    fn early_time_of_the_standard_rule_is_in_milliseconds() {
        let standard = parse_rule(&rule("+")).unwrap();
        let output = |millis| Value::Object(vec![("time".into(), Value::Int(millis))]);
        let seconds = early_time(Some(&standard), &output(2_592_000_001)).unwrap();
        let nanos = UnixTime::parse(&seconds).unwrap().nanos;
        assert_eq!(nanos, 2_592_000_001_000_000);
        let recent = output(1_800_000_000_000);
        assert_eq!(early_time(Some(&standard), &recent), None);
        assert_eq!(early_time(None, &output(60_000)), None);
    }

    #[test]
    fn copy_of_the_standard_rule_has_milliseconds_while_it_keeps_its_time() {
        let output = Value::Object(vec![("time".into(), Value::Int(86_400_000))]);
        for (old, new, is_milliseconds) in [
            ("DO id,", "DO id, clientid,", true),
            ("DO id,", "DO", true),
            ("AS time,", "div 1000 AS time, clientid,", false),
            ("AS time,", "AS sent, metric.value AS time,", false),
            ("(metric.timestamp", "(metric.value", false),
            ("spb_decode(payload)", "json_decode(payload)", false),
        ] {
            let sql = rule("+").replace("AS number", "AS n").replace(old, new);
            let copy = parse_rule(&sql).unwrap();
            let seconds = is_milliseconds.then_some(Value::Float(86_400.0));
            assert_eq!(early_time(Some(&copy), &output), seconds, "{sql}");
        }
    }

    #[test]
    fn standard_rule_has_the_standard_columns() {
        assert!(has_standard_columns(&parse_rule(&rule("+")).unwrap()));
    }
}
