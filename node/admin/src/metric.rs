//! A minimal model of Prometheus metrics: integer counters and gauges with at most one label.

/// A metric and its current samples.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metric {
    /// Consists of letters, digits and `_`. A name ending in `_total` is exported as a counter, any
    /// other as a gauge.
    pub name: &'static str,
    /// The `# HELP` text. Must be a single line.
    pub help: &'static str,
    pub samples: Vec<Sample>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    pub label: Option<Label>,
    pub value: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    pub name: &'static str,
    pub value: String,
}

impl Metric {
    /// Creates a metric with a single unlabelled sample.
    pub fn new(name: &'static str, help: &'static str, value: u64) -> Self {
        let sample = Sample { label: None, value };
        Self {
            name,
            help,
            samples: vec![sample],
        }
    }

    /// Creates a metric with one sample per `(label value, sample value)` pair.
    pub fn labelled(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = (impl Into<String>, u64)>,
    ) -> Self {
        let samples = values.into_iter().map(|(label_value, value)| Sample {
            label: Some(Label {
                name: label,
                value: label_value.into(),
            }),
            value,
        });
        Self {
            name,
            help,
            samples: samples.collect(),
        }
    }
}
