//! Tests of `Search` with a scripted strategy and paused time.

use std::collections::VecDeque;

use futures::FutureExt;
use futures::future::BoxFuture;

use super::*;

/// Returns the given lookup results in order, then repeats the last one. With no results, lookups
/// never complete.
struct ScriptedStrategy {
    results: Mutex<VecDeque<Result<LookupResult, DiscoveryError>>>,
    is_registered: watch::Sender<bool>,
    lookup_count: watch::Sender<u32>,
}

impl ScriptedStrategy {
    fn new(results: impl IntoIterator<Item = Result<LookupResult, DiscoveryError>>) -> Arc<Self> {
        Arc::new(Self {
            results: Mutex::new(results.into_iter().collect()),
            is_registered: watch::Sender::new(false),
            lookup_count: watch::Sender::new(0),
        })
    }
}

impl Strategy for ScriptedStrategy {
    fn name(&self) -> &'static str {
        "scripted"
    }

    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>> {
        let mut results = self.results.lock();
        let result = match results.len() {
            0 | 1 => results.front().cloned(),
            _ => results.pop_front(),
        };
        self.lookup_count.send_modify(|count| *count += 1);
        match result {
            Some(result) => std::future::ready(result).boxed(),
            None => std::future::pending().boxed(),
        }
    }

    fn register(&self) -> BoxFuture<'_, ()> {
        self.is_registered.send_replace(true);
        std::future::pending().boxed()
    }

    fn deregister(&self) -> BoxFuture<'_, ()> {
        self.is_registered.send_replace(false);
        std::future::ready(()).boxed()
    }
}

fn lookup_ok(addresses: &[&str]) -> Result<LookupResult, DiscoveryError> {
    let addresses = addresses.iter().map(ToString::to_string);
    Ok(LookupResult::new(addresses.collect()))
}

/// Starts a search whose random source is always 0, so that its jitter is fixed.
fn start_search(strategy: &Arc<ScriptedStrategy>, is_enabled: bool) -> Search {
    Search::start(Arc::clone(strategy) as _, is_enabled, || 0)
}

#[tokio::test(start_paused = true)]
async fn failed_lookup_keeps_previous_addresses() {
    let failure = || Err(DiscoveryError::new("server unavailable"));
    let strategy = ScriptedStrategy::new([
        failure(),
        lookup_ok(&["b", "a", "b"]),
        failure(),
        lookup_ok(&[]),
    ]);
    let search = start_search(&strategy, true);
    let mut addresses = search.addresses();
    assert_eq!(*addresses.borrow(), None);
    addresses.changed().await.unwrap();
    let both = Some(vec![String::from("a"), String::from("b")]);
    assert_eq!(*addresses.borrow_and_update(), both);
    assert_eq!(search.status().error, None);
    let mut lookup_count = strategy.lookup_count.subscribe();
    lookup_count.wait_for(|count| *count == 3).await.unwrap();
    tokio::task::yield_now().await;
    let status = search.status();
    assert_eq!(status.addresses, both);
    assert_eq!(status.error, failure().err());
    // An empty result is a success and replaces the previous addresses.
    addresses.changed().await.unwrap();
    assert_eq!(*addresses.borrow(), Some(Vec::new()));
    search.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn disabled_search_neither_polls_nor_registers() {
    let strategy = ScriptedStrategy::new([lookup_ok(&["a"])]);
    let search = start_search(&strategy, false);
    let mut registered = strategy.is_registered.subscribe();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*strategy.lookup_count.borrow(), 0);
    assert!(!*registered.borrow());
    search.set_enabled(true);
    registered.wait_for(|value| *value).await.unwrap();
    search.addresses().wait_for(Option::is_some).await.unwrap();
    search.set_enabled(false);
    registered.wait_for(|value| !*value).await.unwrap();
    search.addresses().wait_for(Option::is_none).await.unwrap();
    search.set_enabled(true);
    registered.wait_for(|value| *value).await.unwrap();
    search.shutdown().await;
    assert!(!*registered.borrow());
}

#[tokio::test(start_paused = true)]
async fn joined_node_polls_less_often_and_hung_lookup_times_out() {
    let strategy = ScriptedStrategy::new([lookup_ok(&["a"])]);
    let search = start_search(&strategy, true);
    tokio::time::sleep(Duration::from_secs(60)).await;
    // Lookups are about 1 s apart until the node has joined a cluster and 30 s afterwards. Jitter
    // shortens the interval by up to a quarter.
    let before_join = *strategy.lookup_count.borrow();
    assert!((60..=81).contains(&before_join), "{before_join}");
    search.set_joined(true);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let after_join = *strategy.lookup_count.borrow() - before_join;
    assert!((2..=4).contains(&after_join), "{after_join}");
    search.shutdown().await;
    // With an empty script, the lookup hangs until it times out.
    let strategy = ScriptedStrategy::new([]);
    let search = start_search(&strategy, true);
    tokio::time::sleep(REQUEST_TIMEOUT + Duration::from_millis(1)).await;
    let error = search.status().error.unwrap();
    assert_eq!(error.message, "scripted: no response within 10 s");
    search.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn excess_addresses_are_truncated() {
    let many = (0..10_000).map(|index| format!("10.0.{}.{}:1", index / 256, index % 256));
    let strategy =
        ScriptedStrategy::new([Ok(LookupResult::new(many.collect())), lookup_ok(&["a"])]);
    let search = start_search(&strategy, true);
    let mut addresses = search.addresses();
    addresses.changed().await.unwrap();
    let address_count = addresses.borrow_and_update().as_ref().map(Vec::len);
    assert_eq!(address_count, Some(MAX_ADDRESSES));
    assert!(search.is_truncated());
    assert_eq!(
        search.status().error.unwrap().message,
        "found 10000 addresses; only the first 1000 are used"
    );
    addresses.changed().await.unwrap();
    assert!(!search.is_truncated());
    search.shutdown().await;
}
