//! Benchmarks the topic filter index against a naive trie: memory, insertion time and match time.
//! Cold matches cycle through many topics; hot matches repeat one.
//!
//! `cargo bench -p quorate-benches --bench filter_index`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use criterion::Criterion;
use quorate_benches::baseline_trie::BaselineTrie;
use quorate_benches::counting_allocator::CountingAllocator;
use quorate_benches::filter_mix::FilterMix;
use quorate_model::topic::index::{FilterIndex, MatchCache};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const FILTERS: usize = 1_000_000;
/// Enough topics that the data they touch far exceeds any CPU cache.
const COLD_TOPICS: usize = 400_000;
/// Stands in for the subscribers of a filter; kept small so that the index's own memory dominates.
type Value = u64;

fn main() {
    // Generates the filters and topics from a fixed seed.
    let mut mix = FilterMix::new(1);
    let filters = mix.filters(FILTERS);
    let topics = mix.topics(&filters, COLD_TOPICS);

    let (baseline, baseline_cost) =
        build(&filters, BaselineTrie::default(), |trie, filter, value| {
            trie.insert(filter, value);
        });
    // The argument of `FilterIndex::new` is a hash seed.
    let (index, index_cost) = build(&filters, FilterIndex::new(1), |index, filter, value| {
        index.insert(filter, value);
    });
    let mean_matches = assert_same_matches(&baseline, &index, &topics);

    let mut criterion = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(4))
        .configure_from_args();
    let mut bench = |name: &str, topics: &[String], match_topic: &mut dyn FnMut(&str) -> Value| {
        measure(&mut criterion, name, topics, match_topic)
    };
    // Each matcher sums the matching values, so that the lookup cannot be optimised away.
    let match_baseline = |topic: &str| {
        let mut sum = 0;
        baseline.for_each_match(topic, &mut |value| sum += value);
        sum
    };
    let match_uncached = |topic: &str| {
        let mut sum = 0;
        index.for_each_match(topic, |value| sum += value);
        sum
    };
    // A cache of match results with 1,024 slots.
    let mut cache = MatchCache::<Value>::new(1_024);
    let mut match_cached = |topic: &str| cache.matches(&index, topic).iter().sum();

    let hot_topics = &topics[..1];
    let rows = [
        Row::new("bytes per filter", baseline_cost.bytes, index_cost.bytes),
        Row::new("insert, ns", baseline_cost.ns, index_cost.ns),
        Row::new(
            "cold match, ns",
            bench("cold/baseline", &topics, &mut { match_baseline }),
            bench("cold/index", &topics, &mut { match_uncached }),
        ),
        Row::new(
            "cold match through the cache, ns",
            bench("cold-cached/baseline", &topics, &mut { match_baseline }),
            bench("cold-cached/index", &topics, &mut match_cached),
        ),
        Row::new(
            "hot match, ns",
            bench("hot/baseline", hot_topics, &mut { match_baseline }),
            bench("hot/index", hot_topics, &mut match_cached),
        ),
    ];
    println!("\n{FILTERS} filters of 4 levels, {mean_matches:.1} matches per topic");
    println!("{:<34}{:>10}{:>10}{:>8}", "", "baseline", "index", "ratio");
    rows.iter().for_each(Row::print);
}

/// One line of the summary table.
struct Row {
    name: &'static str,
    baseline: f64,
    index: f64,
}

impl Row {
    fn new(name: &'static str, baseline: f64, index: f64) -> Self {
        Self {
            name,
            baseline,
            index,
        }
    }

    fn print(&self) {
        let Self {
            name,
            baseline,
            index,
        } = self;
        let ratio = index / baseline;
        println!("{name:<34}{baseline:>10.1}{index:>10.1}{ratio:>8.2}");
    }
}

/// Mean memory and insertion time per filter.
struct InsertCost {
    bytes: f64,
    ns: f64,
}

/// Inserts all `filters` into `target`, each with its position as the value, and measures the cost.
fn build<T>(
    filters: &[String],
    mut target: T,
    insert: impl Fn(&mut T, &str, Value),
) -> (T, InsertCost) {
    let bytes_before = CountingAllocator::live_bytes();
    let start = Instant::now();
    for (id, filter) in filters.iter().enumerate() {
        insert(&mut target, filter, id as Value);
    }
    let ns = start.elapsed().as_nanos() as f64 / filters.len() as f64;
    let bytes = (CountingAllocator::live_bytes() - bytes_before) as f64 / filters.len() as f64;
    (target, InsertCost { bytes, ns })
}

/// Asserts that the index and the baseline return the same matches for every topic. Returns the
/// mean number of matches per topic.
fn assert_same_matches(
    baseline: &BaselineTrie<Value>,
    index: &FilterIndex<Value>,
    topics: &[String],
) -> f64 {
    let mut matches = 0;
    for topic in topics {
        let mut expected = Vec::new();
        baseline.for_each_match(topic, &mut |value| expected.push(*value));
        let mut actual = Vec::new();
        index.for_each_match(topic, |value| actual.push(*value));
        expected.sort_unstable();
        actual.sort_unstable();
        assert_eq!(actual, expected, "{topic}");
        matches += actual.len();
    }
    matches as f64 / topics.len() as f64
}

/// Returns the median time per match in nanoseconds, cycling through `topics`.
fn measure(
    criterion: &mut Criterion,
    name: &str,
    topics: &[String],
    match_topic: &mut dyn FnMut(&str) -> Value,
) -> f64 {
    let mut topic_cycle = topics.iter().cycle();
    let mut samples = Vec::new();
    criterion.bench_function(name, |bencher| {
        bencher.iter_custom(|iterations| {
            let start = Instant::now();
            for topic in topic_cycle.by_ref().take(iterations as usize) {
                black_box(match_topic(black_box(topic)));
            }
            let elapsed = start.elapsed();
            samples.push(elapsed.as_nanos() as f64 / iterations as f64);
            elapsed
        });
    });
    samples.sort_unstable_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or(f64::NAN)
}
