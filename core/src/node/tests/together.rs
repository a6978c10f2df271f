//! Cores that start for the first time, and find each other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::ids::ClusterId;
use tokio::sync::watch;

use super::home::{Home, Node, free_address, until};
use crate::{BootstrapDiscovery, FaultPoint, InitError, MembershipState, Phase, ProbeOutcome};

/// All places are known from the start.
struct Known {
    places: watch::Sender<Option<Vec<String>>>,
    expects: Option<u16>,
    /// The cluster that is to be the one; none if nothing remembers it.
    claimed: Option<Arc<watch::Sender<Option<ClusterId>>>>,
    /// Of the next claim.
    loses_answer: AtomicBool,
}

impl BootstrapDiscovery for Known {
    fn places(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.places.subscribe()
    }

    fn expects(&self) -> Option<u16> {
        self.expects
    }

    fn remembers(&self) -> bool {
        self.claimed.is_some()
    }

    fn claim(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), String>> {
        let first = self.claimed.as_ref().is_none_or(|claimed| {
            claimed.send_if_modified(|it| it.is_none() && it.replace(cluster).is_none());
            *claimed.borrow() == Some(cluster)
        });
        let claimed = match self.loses_answer.swap(false, Relaxed) {
            true => Err("no answer"),
            false => first.then_some(()).ok_or("another cluster was formed"),
        };
        std::future::ready(claimed.map_err(String::from)).boxed()
    }
}

fn known(homes: &[Arc<Home>], expects: Option<u16>) -> Known {
    let places = homes.iter().map(|home| home.address()).collect();
    Known {
        places: watch::Sender::new(Some(places)),
        expects,
        claimed: None,
        loses_answer: AtomicBool::new(false),
    }
}

fn homes(count: usize) -> Vec<Arc<Home>> {
    let homes: Vec<_> = (1..=count).map(|it| Home::new(&format!("c{it}"))).collect();
    for home in &homes {
        home.configure_cluster("many");
        home.share_cookie();
    }
    homes
}

fn clusters(nodes: &[Node]) -> BTreeSet<Option<ClusterId>> {
    let cluster = |node: &Node| node.identity().membership().map(|it| it.cluster);
    nodes.iter().map(cluster).collect()
}

fn are_one(nodes: &[Node]) -> bool {
    let voters = |node: &Node| node.core().map_or(0, |core| core.metrics().voters.len());
    let all = nodes.len();
    let has_all = |node: &Node| node.phase() == Phase::Member && voters(node) == all;
    clusters(nodes).len() == 1 && nodes.iter().all(has_all)
}

async fn start(homes: &[Arc<Home>]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for home in homes {
        nodes.push(home.start().await);
    }
    nodes
}

async fn stop(nodes: Vec<Node>) {
    for node in nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn as_many_as_expected_form_one_cluster() {
    let homes = homes(3);
    for home in &homes {
        home.look_out(Arc::new(known(&homes, Some(3))));
    }
    let two = start(&homes[..2]).await;
    until("they miss the third", || {
        let waits_for = two[0].sought().waits_for;
        waits_for.is_some_and(|it| it.contains(&homes[2].address()))
    })
    .await;
    let three = homes[2].start().await;
    let nodes = [two, vec![three]].concat();
    until("the three are one cluster", || are_one(&nodes)).await;
    until("who asks sees the others inside", || {
        let met = nodes[0].sought().met;
        let is_inside = |(_, met): &ProbeOutcome| met.as_ref().is_ok_and(|it| it.cluster.is_some());
        met.len() == 2 && met.iter().all(is_inside)
    })
    .await;
    stop(nodes).await;
    // They go on as who they are, without looking for anybody.
    let nodes = start(&homes).await;
    until("they are one again", || are_one(&nodes)).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_core_that_expects_nobody_joins_what_it_finds() {
    let homes = homes(2);
    let first = homes[0].start().await;
    homes[1].look_out(Arc::new(known(&homes, None)));
    let second = homes[1].start().await;
    let nodes = vec![first, second];
    until("it has joined", || are_one(&nodes)).await;
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_that_was_claimed_is_formed() {
    let homes = homes(2);
    let taken = Arc::new(watch::Sender::new(Some(ClusterId::new(7))));
    for home in &homes {
        home.look_out(Arc::new(Known {
            claimed: Some(Arc::clone(&taken)),
            ..known(&homes, Some(2))
        }));
    }
    let nodes = start(&homes).await;
    until("the founder has asked", || {
        let waits_for = nodes[0].sought().waits_for;
        waits_for.is_some_and(|it| it == "another cluster was formed")
    })
    .await;
    assert_eq!(clusters(&nodes), BTreeSet::from([None]));
    let refused = nodes[1].init().await;
    assert!(
        matches!(&refused, Err(InitError::Promised { founder }) if *founder == homes[0].name()),
        "{refused:?}"
    );
    taken.send_replace(None);
    until("they are one cluster", || are_one(&nodes)).await;
    stop(nodes).await;
}

/// It may be remembered outside that this is to be the cluster. Then there must be no other.
#[tokio::test(flavor = "multi_thread")]
async fn who_has_claimed_a_cluster_forms_it_whoever_is_still_found() {
    let homes = homes(2);
    let founder = Arc::new(Known {
        claimed: Some(Arc::default()),
        loses_answer: AtomicBool::new(true),
        ..known(&homes, Some(2))
    });
    homes[0].look_out(Arc::clone(&founder) as _);
    homes[1].look_out(Arc::new(known(&homes, Some(2))));
    let mut nodes = start(&homes).await;
    until("the answer was lost", || {
        nodes[0].sought().waits_for == Some(String::from("no answer"))
    })
    .await;
    founder.places.send_replace(Some(Vec::new()));
    nodes.remove(0).shutdown().await;
    nodes.insert(0, homes[0].start().await);
    until("they are one cluster", || are_one(&nodes)).await;
    stop(nodes).await;
}

/// Otherwise nobody could ever form one: what is remembered would never have been.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_may_have_been_claimed_is_claimed_again() {
    let homes = homes(1);
    let claimed = Arc::new(watch::Sender::default());
    homes[0].look_out(Arc::new(Known {
        claimed: Some(Arc::clone(&claimed)),
        loses_answer: AtomicBool::new(true),
        ..known(&homes, None)
    }));
    let node = homes[0].start().await;
    let lost = node.init().await;
    assert!(
        matches!(&lost, Err(InitError::Claimed(why)) if why == "no answer"),
        "{lost:?}"
    );
    node.shutdown().await;
    let node = homes[0].start().await;
    node.init().await.unwrap();
    assert_eq!(
        clusters(std::slice::from_ref(&node)),
        BTreeSet::from([*claimed.borrow()])
    );
    node.shutdown().await;
}

/// It is not to find its way back into the cluster that it has left.
#[tokio::test(flavor = "multi_thread")]
async fn who_has_left_and_may_form_none_stays_outside() {
    let homes = homes(2);
    let first = homes[0].start().await;
    let claimed = Arc::new(watch::Sender::new(Some(ClusterId::new(7))));
    homes[1].look_out(Arc::new(Known {
        claimed: Some(Arc::clone(&claimed)),
        ..known(&homes, None)
    }));
    let second = homes[1].start().await;
    let nodes = vec![first.clone(), second.clone()];
    until("it has joined", || are_one(&nodes)).await;
    second.leave().await.unwrap();
    until("it has left", || second.phase() == Phase::Removed).await;
    let refused = second.init().await;
    assert!(matches!(refused, Err(InitError::Claimed(_))), "{refused:?}");
    assert_eq!(second.phase(), Phase::Removed);
    claimed.send_replace(None);
    second.init().await.unwrap();
    let formed = second.identity().membership().map(|it| it.cluster);
    assert_eq!(formed, *claimed.borrow());
    stop(vec![first, second]).await;
}

/// The promise that was given is on the disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_promise_outlives_the_process() {
    let homes = homes(2);
    for home in &homes {
        home.look_out(Arc::new(known(&homes, Some(2))));
    }
    let (reached, go_on) = homes[0].hold_up(FaultPoint::FormingAgreed);
    let nodes = start(&homes).await;
    reached.await;
    let promised = |home: &Home| match home.stored().standing {
        MembershipState::Waiting(candidacy) => candidacy.promise,
        other => panic!("{other:?}"),
    };
    let promise = promised(&homes[1]).expect("it has promised");
    assert_eq!(Some(&promise), promised(&homes[0]).as_ref());
    assert_eq!(promise.founder_name, homes[0].name());
    nodes[1].shutdown().await;
    let again = homes[1].start().await;
    assert_eq!(promised(&homes[1]), Some(promise.clone()));
    go_on.send(()).unwrap();
    let nodes = vec![nodes[0].clone(), again];
    until("they are one cluster", || are_one(&nodes)).await;
    assert_eq!(clusters(&nodes), BTreeSet::from([Some(promise.cluster)]));
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_is_taken_for_a_core_that_is_none() {
    let mut homes = homes(3);
    homes[2].configure_cluster("others");
    homes[2].share_cookie();
    let foreign = homes.pop().unwrap();
    let foreigner = foreign.start().await;
    let nowhere = free_address().to_string();
    let places = [foreign.address(), nowhere.clone()];
    let lookout = known(&homes, Some(2));
    lookout.places.send_modify(|known| {
        let known = known.get_or_insert_default();
        known.extend(places);
    });
    let lookout = Arc::new(lookout);
    for home in &homes {
        home.look_out(Arc::clone(&lookout) as _);
    }
    let nodes = start(&homes).await;
    // Somebody may be there who does not answer: then there may be a cluster already.
    until("they wait for who is silent", || {
        let sought = nodes[0].sought();
        let mut met = sought.met.iter().filter_map(|(_, met)| met.as_ref().err());
        met.any(|error| error.to_string().contains("of the cluster others"))
            && sought.waits_for.is_some_and(|it| it.contains(&nowhere))
    })
    .await;
    assert_eq!(clusters(&nodes), BTreeSet::from([None]));
    lookout.places.send_modify(|known| {
        let known = known.get_or_insert_default();
        known.retain(|place| *place != nowhere);
    });
    until("they are one cluster", || are_one(&nodes)).await;
    assert_eq!(
        foreigner
            .identity()
            .membership()
            .unwrap()
            .cluster_name
            .as_str(),
        "others"
    );
    stop(nodes).await;
    foreigner.shutdown().await;
}
