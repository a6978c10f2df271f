//! The topics and the standard rule of a sink that decodes Sparkplug B.

use quorate_model::topic::filter::{TopicFilter, pattern_matches};
use quorate_rules::Rule;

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

/// Adds the births that name the metrics of the data on `filters`.
pub(crate) fn add_birth_filters(filters: &mut Vec<TopicFilter>) {
    for filter in filters.clone() {
        let level = |index| {
            let level = filter.as_str().split('/').nth(index);
            level.filter(|level| *level != "#").unwrap_or("+")
        };
        let [group, node, device] = [1, 3, 4].map(level);
        let mut births = Vec::new();
        if filter.overlaps("spBv1.0/+/NDATA/+") {
            births.push(format!("spBv1.0/{group}/NBIRTH/{node}"));
        }
        if filter.overlaps("spBv1.0/+/DDATA/+/+") {
            births.push(format!("spBv1.0/{group}/DBIRTH/{node}/{device}"));
        }
        for birth in births {
            let covers = |other: &TopicFilter| pattern_matches(other.as_str(), &birth);
            if !filters.iter().any(covers) {
                filters.extend(TopicFilter::new(birth).ok());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::parse_rule;

    #[test]
    fn sink_captures_the_births_of_the_data_that_it_selects() {
        for (filter, added) in [
            ("spBv1.0/#", &[][..]),
            ("spBv1.0/g/NDATA/#", &["spBv1.0/g/NBIRTH/+"]),
            ("spBv1.0/+/DDATA/n/d", &["spBv1.0/+/DBIRTH/n/d"]),
            ("other/#", &[]),
        ] {
            let mut filters = vec![TopicFilter::new(filter).unwrap()];
            add_birth_filters(&mut filters);
            let filters: Vec<&str> = filters.iter().map(TopicFilter::as_str).collect();
            assert_eq!(filters[1..], *added);
        }
    }

    #[test]
    fn standard_rule_has_the_standard_columns() {
        assert!(has_standard_columns(&parse_rule(&rule("+")).unwrap()));
    }
}
