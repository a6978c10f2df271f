//! Checks that a broken internal invariant stops the broker and that `Broker::drain`, the graceful
//! shutdown that joins its threads, propagates the panic.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_broker::{Broker, Committed, ControlPlane, LogCall, LogDriver, ProposalCallback};
use quorate_model::ids::{Revision, Timestamp};
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::view::ClusterView;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::version::Version;

use crate::support::{TestBroker, open_client, wait_until};

/// The result of a proposal that was committed at Raft index 1, but without any replies.
const NO_REPLIES: Committed = Committed {
    revision: Revision::new(1),
    replies: Vec::new(),
};

/// A stand-in for the cluster that violates the `ControlPlane` contract: it returns fewer replies
/// than there were commands. The methods that read the cluster state are stubs.
struct FaultyControlPlane {
    /// Whether `propose` calls `done` on a detached thread, where a panic would go unnoticed,
    /// instead of on the caller's.
    replies_on_other_thread: bool,
}

impl ControlPlane for FaultyControlPlane {
    fn propose(&self, _: Vec<Command>, done: ProposalCallback) {
        if self.replies_on_other_thread {
            drop(std::thread::spawn(|| done(Ok(NO_REPLIES))));
        } else {
            done(Ok(NO_REPLIES));
        }
    }

    fn view(&self, read: &mut dyn FnMut(&ClusterView)) {
        read(ClusterState::new(0).view());
    }

    fn cluster_time(&self) -> Timestamp {
        Timestamp::default()
    }

    fn time_of_day(&self) -> Timestamp {
        Timestamp::default()
    }

    fn watermark(&self) -> Revision {
        Revision::new(u64::MAX)
    }

    fn when_visible(&self, _: Revision, done: Box<dyn FnOnce() + Send>) {
        done();
    }

    fn log_driver(self: Arc<Self>) -> Arc<dyn LogDriver> {
        self
    }
}

impl LogDriver for FaultyControlPlane {
    fn submit(&self, _: LogCall) {
        panic!("unexpected request to the message log");
    }
}

#[test]
fn missing_replies_stop_the_broker_with_a_panic() {
    for replies_on_other_thread in [false, true] {
        assert_broker_panics(FaultyControlPlane {
            replies_on_other_thread,
        });
    }
}

fn assert_broker_panics(control_plane: FaultyControlPlane) {
    // This ignores `TEST_IN_TENANT`, because the stub's view has no tenants.
    let broker = Broker::start(TestBroker::default_config(), Arc::new(control_plane)).unwrap();
    assert!(broker.is_serving());
    let mut client = open_client(broker.addresses()[0], Version::V5);
    // A CONNECT makes the broker propose a command, to take ownership of the client ID.
    client.send(&Packet::Connect(Connect::new(Version::V5, "client")));
    wait_until(|| !broker.is_serving());
    let drain_result = catch_unwind(AssertUnwindSafe(|| broker.drain()));
    let panic = drain_result.expect_err("drain should propagate the panic");
    let panic_message = panic.downcast_ref::<String>().unwrap();
    assert!(
        panic_message.contains("a reply for each command"),
        "{panic_message}"
    );
}
