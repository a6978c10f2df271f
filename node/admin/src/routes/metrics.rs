//! The `/metrics` endpoint, which renders the node's metrics in the Prometheus text format.

use std::fmt::Write;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

use super::AppState;
use crate::metric::{Metric, Sample};

const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Get this node's metrics in the Prometheus text format.
#[utoipa::path(
    get,
    path = "/metrics",
    tag = "metrics",
    responses((status = OK, description = "All metrics", body = String, content_type = "text/plain"))
)]
pub(super) async fn metrics(State(app): State<AppState>) -> Response {
    let mut text = String::new();
    for metric in app.service.metrics() {
        write_metric(&mut text, &metric);
    }
    ([(CONTENT_TYPE, PROMETHEUS_CONTENT_TYPE)], text).into_response()
}

fn write_metric(text: &mut String, metric: &Metric) {
    let Metric {
        name,
        help,
        samples,
    } = metric;
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    // Writing to a `String` cannot fail.
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    for Sample { label, value } in samples {
        let _ = match label {
            None => writeln!(text, "{name} {value}"),
            Some(label) => {
                let (label, label_value) = (label.name, escape_label_value(&label.value));
                writeln!(text, "{name}{{{label}=\"{label_value}\"}} {value}")
            }
        };
    }
}

fn escape_label_value(label: &str) -> String {
    let label = label.replace('\\', "\\\\").replace('"', "\\\"");
    label.replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_unlabelled_gauge() {
        let mut text = String::new();
        write_metric(&mut text, &Metric::new("clients", "Client count.", 12));
        let expected = "# HELP clients Client count.\n# TYPE clients gauge\nclients 12\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn renders_counter_with_escaped_labels() {
        let mut text = String::new();
        let values = [("a", 1), ("b\"\\\n", 2)];
        let metric = Metric::labelled("lost_total", "Lost messages.", "reason", values);
        write_metric(&mut text, &metric);
        let expected = "# HELP lost_total Lost messages.\n# TYPE lost_total counter\n\
                        lost_total{reason=\"a\"} 1\nlost_total{reason=\"b\\\"\\\\\\n\"} 2\n";
        assert_eq!(text, expected);
    }
}
