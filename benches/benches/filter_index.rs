//! Benchmarks the topic filter index: memory, insertion time and match time.
//! Cold matches cycle through many topics; hot matches repeat one.
//!
//! `cargo bench -p quorate-benches --bench filter_index`

#![allow(clippy::print_stdout, reason = "the benchmark prints its results")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use criterion::Criterion;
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
    let mut mix = FilterMix::new(1);
    let filters = mix.filters(FILTERS);
    let topics = mix.topics(&filters, COLD_TOPICS);

    let bytes_before = CountingAllocator::live_bytes();
    let start = Instant::now();
    let mut index = FilterIndex::<Value>::new(1);
    for (id, filter) in filters.iter().enumerate() {
        index.insert(filter, id as Value);
    }
    let ns = start.elapsed().as_nanos() as f64 / FILTERS as f64;
    let bytes = (CountingAllocator::live_bytes() - bytes_before) as f64 / FILTERS as f64;
    println!("{FILTERS} filters of 4 levels: {bytes:.1} bytes and {ns:.1} ns to insert each");

    let mut criterion = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(4))
        .configure_from_args();
    let mut bench = |name: &str, topics: &[String], match_topic: &mut dyn FnMut(&str) -> Value| {
        let mut topics = topics.iter().cycle();
        criterion.bench_function(name, |bencher| {
            bencher.iter(|| topics.next().map(|topic| match_topic(black_box(topic))));
        });
    };
    // Each matcher sums the matching values, so that the lookup cannot be optimised away.
    let mut match_uncached = |topic: &str| {
        let mut sum: Value = 0;
        index.for_each_match(topic, |value| sum += value);
        sum
    };
    let mut cache = MatchCache::<Value>::new(1_024);
    let mut match_cached = |topic: &str| cache.matches(&index, topic).iter().sum::<Value>();
    bench("cold", &topics, &mut match_uncached);
    bench("cold-cached", &topics, &mut match_cached);
    bench("hot", &topics[..1], &mut match_cached);
}
