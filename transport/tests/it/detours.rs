//! Flows that a core carries between two nodes that do not know of each other.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::{Incarnation, NodeId, Origin};
use quorate_model::protocol::control::ClientReport;
use quorate_model::session::client_id::ClientId;
use quorate_transport::{
    Caller, ForwardHandler, KnownPeer, OneWayReceiver, OneWaySender, Serve, Service, StreamRoute,
    Transport, hand_over,
};
use tokio::sync::mpsc;

use crate::support::{Blueprint, PATIENCE, SECOND, authority};

/// A core: carries whatever comes.
#[derive(Default)]
struct Carrier(OnceLock<Transport>);

impl Serve for Carrier {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(&self, from: KnownPeer, _: Service, flow: OneWayReceiver) -> BoxFuture<'static, ()> {
        let transport = self.0.get().unwrap().clone();
        transport.carry(from, flow).boxed()
    }
}

/// Tells what has come, and from whom.
struct Receiver(mpsc::Sender<(Origin, Bytes)>);

impl ForwardHandler for Receiver {
    fn begin(&self, _: &Transport) {}

    fn describe(&self, _: Vec<ClientId>) -> BoxFuture<'static, Vec<ClientReport>> {
        std::future::ready(Vec::new()).boxed()
    }

    fn receive(
        &self,
        from: Origin,
        way: StreamRoute,
        mut flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        assert_eq!(way, StreamRoute::ByCore);
        let sender = self.0.clone();
        async move {
            let mut frames = Vec::new();
            while matches!(flow.receive(&mut frames).await, Ok(1..)) {
                for frame in frames.drain(..) {
                    sender.send((from, frame)).await.unwrap();
                }
            }
        }
        .boxed()
    }
}

struct Host(Arc<Receiver>);

impl Serve for Host {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }

    fn receive(
        &self,
        from: KnownPeer,
        service: Service,
        flow: OneWayReceiver,
    ) -> BoxFuture<'static, ()> {
        hand_over(Arc::clone(&self.0) as _, from, service, flow).boxed()
    }
}

async fn is_lost(flow: &OneWaySender) {
    tokio::time::timeout(PATIENCE, flow.lost())
        .await
        .expect("the flow ends");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_comes_by_way_of_a_core_is_as_if_it_had_come_directly() {
    let authority = authority(1);
    let (sender, mut arrived) = mpsc::channel(100);
    let one = Blueprint {
        roles: Roles::Replicant,
        incarnation: 7,
        ..Blueprint::new(1, &authority)
    };
    let one = one.start();
    let carrier = Arc::<Carrier>::default();
    let core = Blueprint {
        serve: Arc::clone(&carrier) as _,
        ..Blueprint::new(2, &authority)
    };
    let core = core.start();
    carrier.0.set(core.transport.clone()).unwrap();
    let two = Blueprint {
        roles: Roles::Replicant,
        serve: Arc::new(Host(Arc::new(Receiver(sender)))),
        ..Blueprint::new(3, &authority)
    };
    let two = two.start();
    one.knows(&core);
    core.knows(&one);
    core.knows(&two);
    let detour = one.transport.open_detour(core.id, two.id, PATIENCE);
    let mut flow = detour.await.unwrap();
    let frames: Vec<Bytes> = (0..50_u8).map(|number| vec![number; 100].into()).collect();
    flow.send(&frames[..20]).await.unwrap();
    flow.send(&frames[20..]).await.unwrap();
    for frame in frames {
        let expected = Origin {
            node: one.id,
            incarnation: Incarnation::new(7),
        };
        assert_eq!(arrived.recv().await, Some((expected, frame)));
    }
    // Nobody has to find out by himself that the other half is gone.
    two.transport.shutdown(SECOND).await;
    is_lost(&flow).await;
    let nowhere = one.transport.open_detour(core.id, NodeId::new(9), PATIENCE);
    is_lost(&nowhere.await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replicant_is_not_believed_whose_messages_it_has() {
    let authority = authority(1);
    let (sender, mut arrived) = mpsc::channel(100);
    let one = Blueprint {
        roles: Roles::Replicant,
        ..Blueprint::new(1, &authority)
    };
    let one = one.start();
    let two = Blueprint {
        serve: Arc::new(Host(Arc::new(Receiver(sender)))),
        ..Blueprint::new(2, &authority)
    };
    let two = two.start();
    one.knows(&two);
    let opened = one.transport.open_flow(two.id, Service::Carried, PATIENCE);
    let mut flow = opened.await.unwrap();
    let _ = flow.send(&[vec![1; 16].into(), vec![2].into()]).await;
    is_lost(&flow).await;
    assert!(arrived.try_recv().is_err());
}
