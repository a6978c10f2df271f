//! A `prometheus-client` collector for values that other components own.

use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;
use quorate_model::histogram::Distribution;

pub(super) const NO_LABELS: [(&str, &str); 0] = [];

/// Returns a registry that calls `collect` on each scrape.
pub(super) fn registry(collect: impl Fn(&mut Scrape<'_>) + Send + Sync + 'static) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Source(Box::new(collect))));
    registry
}

/// Receives the metrics of one scrape. Names are given as they are scraped, so the name of a
/// counter ends in `_total`.
pub(super) struct Scrape<'a> {
    encoder: DescriptorEncoder<'a>,
    /// The first error, after which nothing more is encoded.
    result: fmt::Result,
}

impl Scrape<'_> {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) {
        self.family(name, help, [(NO_LABELS, ConstGauge::new(value))]);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.family(name, help, [(NO_LABELS, ConstCounter::new(value))]);
    }

    pub(super) fn histograms<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, Distribution)>,
    ) {
        self.family(
            name,
            help,
            series
                .into_iter()
                .map(|(labels, counts)| (labels, ConstHistogram(counts))),
        );
    }

    /// Adds a metric of any type, with one series per label set.
    pub(super) fn family<L: EncodeLabelSet, M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, M)>,
    ) {
        let name = match M::TYPE {
            // The encoder appends the suffix.
            MetricType::Counter => name.trim_end_matches("_total"),
            _ => name,
        };
        self.result = self.result.and_then(|()| {
            let mut family = self.encoder.encode_descriptor(name, help, None, M::TYPE)?;
            for (labels, metric) in series {
                metric.encode(family.encode_family(&labels)?)?;
            }
            Ok(())
        });
    }
}

struct ConstHistogram(Distribution);

impl TypedMetric for ConstHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for ConstHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        // The encoder writes `f64::MAX` as `+Inf`.
        let seconds = |bound: Option<Duration>| bound.map_or(f64::MAX, |bound| bound.as_secs_f64());
        let buckets: Vec<_> = self
            .0
            .buckets()
            .map(|(bound, count)| (seconds(bound), count))
            .collect();
        encoder.encode_histogram::<NoLabelSet>(
            self.0.sum().as_secs_f64(),
            self.0.count(),
            &buckets,
            None,
        )
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

struct Source(Box<dyn Fn(&mut Scrape<'_>) + Send + Sync>);

impl Collector for Source {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let result = Ok(());
        let mut scrape = Scrape { encoder, result };
        (self.0)(&mut scrape);
        scrape.result
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Source").finish_non_exhaustive()
    }
}
