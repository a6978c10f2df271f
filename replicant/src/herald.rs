//! Tells the cluster of each life of this node, and of what its clients want.

use std::sync::atomic::Ordering::Relaxed;

use quorate_model::ids::Incarnation;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply, RequestRejection};
use quorate_transport::{Backoff, Transport};

use crate::inner::{Inner, locked};
use crate::proposer::ProposeError;

pub(crate) async fn run(inner: &Inner, transport: &Transport) {
    let mut applied = inner.applied.subscribe();
    // Whoever is up has to be waited for with each subscription, and a snapshot may take long.
    while inner.lacks_view() {
        if applied.changed().await.is_err() {
            return;
        }
    }
    loop {
        if !say_up(inner, transport).await {
            return;
        }
        inner.is_announced.send_replace(true);
        while !is_given_up(inner) {
            let snapshots = inner.snapshots();
            tokio::select! {
                () = inner.settings.heed.announce() => {}
                // What a life that is over announces, nobody takes.
                () = given_up(inner) => break,
            }
            // Each snapshot has to be followed by an announcement.
            if snapshots == inner.snapshots() {
                inner.is_settled.send_replace(true);
                inner.judge();
            }
            while !is_given_up(inner) && snapshots == inner.snapshots() {
                if applied.changed().await.is_err() {
                    return;
                }
            }
        }
        if inner.is_parting.load(Relaxed) {
            return std::future::pending().await;
        }
        tracing::warn!("the cluster has taken this node for dead; it begins anew");
        inner.is_settled.send_replace(false);
        inner.is_announced.send_replace(false);
        locked(&inner.lease).end();
        inner.judge();
        let ended = inner.origin().incarnation;
        if !outlive(inner, transport, ended) {
            return;
        }
    }
}

/// Returns when the cluster knows of this life; false if that cannot be.
async fn say_up(inner: &Inner, transport: &Transport) -> bool {
    let mut backoff = Backoff::default();
    loop {
        let up = Command::MemberUp {
            incarnation: inner.origin().incarnation,
            addresses: inner.settings.advertise.clone(),
            version: inner.settings.version.clone(),
        };
        let known = match inner.propose(vec![up]).await {
            Ok(committed) => match committed.replies.first() {
                Some(Reply::Rejected(Rejection::OtherIncarnation { current, .. })) => {
                    Some(*current)
                }
                Some(Reply::Rejected(rejection)) => {
                    tracing::error!(%rejection, "the cluster does not take the announcement");
                    None
                }
                _ => return true,
            },
            Err(ProposeError::Rejected(
                RequestRejection::Down {
                    incarnation: known, ..
                }
                | RequestRejection::OldIncarnation { current: known, .. },
            )) => Some(known),
            Err(error) => {
                tracing::debug!(%error, "this life is not announced yet");
                None
            }
        };
        if let Some(known) = known
            && !outlive(inner, transport, known)
        {
            return false;
        }
        backoff.wait().await;
    }
}

/// Begins a life after the one that the cluster knows of.
fn outlive(inner: &Inner, transport: &Transport, known: Incarnation) -> bool {
    let is_counted = inner.change(|identity| {
        identity.incarnation = identity.incarnation.max(known).next();
    });
    if is_counted {
        transport.begin_life(inner.origin().incarnation);
    }
    is_counted
}

async fn given_up(inner: &Inner) {
    let mut applied = inner.applied.subscribe();
    // The sender lives as long as the node.
    while !is_given_up(inner) && applied.changed().await.is_ok() {}
}

fn is_given_up(inner: &Inner) -> bool {
    let origin = inner.origin();
    let following = inner.following();
    let view = following.as_ref().map(|following| following.view());
    let member = view.and_then(|view| view.member(origin.node));
    member.is_some_and(|member| !member.is_up() && member.incarnation == origin.incarnation)
}
