//! The parts that all reactors of a broker share. Each part owns and synchronises its own state;
//! this module only connects them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, RwLock};
use quorate_auth::Authenticator;
use quorate_conf::AuthConfig;
use quorate_listener::{Listener, ListenerError};
use quorate_model::ids::{Revision, Timestamp};
use quorate_model::quota::Quotas;
use quorate_mqtt::time::MonotonicTime;
use quorate_sync::ShardedLock;

use crate::cluster::{
    Lease, LivePolicy, LogClient, PeerContext, Peers, PendingRetained, Proposer, RecentRoutes,
};
use crate::config::{BrokerConfig, LiveLimits};
use crate::internode::control_plane::ControlPlane;
use crate::internode::proposals::Proposals;
use crate::state::connection::{NodeContention, Occupancy, PartialPacketTotals};
use crate::state::listeners::Listeners;
use crate::state::mailbox::{Mailbox, Mailboxes, ReactorEvent};
use crate::state::quotas::LocalQuotas;
use crate::state::routing::Router;
use crate::state::session::SessionNumbers;
use crate::state::tenant_traffic::TenantTraffic;
use crate::telemetry::disconnects::RecentDisconnects;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::scanners::Scanners;
use crate::telemetry::statistics::Statistics;
use crate::telemetry::trace::Tracer;
use crate::telemetry::traffic::TopicWatches;
use crate::util::{Clock, Contention, Debts, LogThrottle};

pub(crate) struct Shared {
    /// As of startup. See `limits`, `auth` and `listeners` for the keys that can change.
    pub(crate) config: BrokerConfig,
    pub(crate) limits: LiveLimits,
    pub(crate) auth: RwLock<AuthConfig>,
    pub(crate) quotas: LocalQuotas,
    pub(crate) tenant_traffic: TenantTraffic,
    pub(crate) clock: Clock,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tracer: Arc<Tracer>,
    pub(crate) topic_watches: TopicWatches,
    pub(crate) disconnects: RecentDisconnects,
    pub(crate) statistics: Statistics,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) listeners: Arc<Listeners>,
    pub(crate) occupancy: Arc<Occupancy>,
    pub(crate) contention: Arc<NodeContention>,
    pub(crate) authenticator: Authenticator,
    pub(crate) partial_packets: PartialPacketTotals,
    pub(crate) session_numbers: SessionNumbers,
    pub(crate) router: ShardedLock<Router>,
    pub(crate) control: Arc<dyn ControlPlane>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) log: Arc<LogClient>,
    pub(crate) peers: Peers,
    pub(crate) peer_context: Arc<PeerContext>,
    pub(crate) lease: Arc<Lease>,
    pub(crate) policy: Arc<LivePolicy>,
    pub(crate) pending_retained: PendingRetained,
    pub(crate) recent_routes: RecentRoutes,
    pub(crate) not_retained_warning: LogThrottle,
    pub(crate) byte_order_mark_warning: LogThrottle,
    /// An object has captured a client event of this node at some time.
    pub(crate) has_captured_events: AtomicBool,
    pub(crate) max_sessions_warning: LogThrottle,
    pub(crate) denial_notice: LogThrottle,
    pub(crate) reserved_prefix_warning: LogThrottle,
    pub(crate) stream_gap_warning: LogThrottle,
    /// Pace the scans of streams, and the seeks in them.
    pub(crate) scan_debts: Debts,
    pub(crate) scanners: Scanners,
    pub(crate) seek_debts: Debts,
    /// Between the principals that replay or scan streams, on all reactors.
    pub(crate) read_contention: Mutex<Contention>,
}

impl Shared {
    /// The quotas in force, or the default ones while this node has no view. Locks the view.
    pub(crate) fn cluster_quotas(&self) -> Quotas {
        let mut quotas = Quotas::DEFAULT;
        self.control.view(&mut |view| quotas = *view.quotas());
        quotas
    }

    pub(crate) fn new(
        config: BrokerConfig,
        control: Arc<dyn ControlPlane>,
        mailboxes: Vec<Mailbox>,
        peers: Peers,
        clock: Clock,
    ) -> Self {
        let mailboxes = Arc::new(Mailboxes::new(mailboxes, config.hash_seed));
        let reactors = Arc::clone(&mailboxes);
        let authenticator =
            Authenticator::new(move || reactors.broadcast(|| ReactorEvent::AccessChanged));
        let metrics = Arc::new(Metrics {
            logins: Arc::clone(authenticator.stats()),
            ..Metrics::default()
        });
        if let Some(limit) = config.max_descriptors {
            metrics.descriptors.set_limit(limit);
        }
        let proposals = Arc::new(Proposals::default());
        let proposer = Proposer::new(&proposals, &control, &mailboxes, &peers);
        let log = Arc::new(LogClient::new(&control, &mailboxes, clock));
        let lease = Arc::new(Lease::new(clock, &mailboxes));
        let policy = Arc::new(LivePolicy::new());
        let peer_context = PeerContext::new(
            &control,
            &mailboxes,
            &lease,
            &policy,
            &log,
            &metrics,
            (clock, config.timing),
        );
        let strategy = config.mqtt.shared_subscription_strategy;
        let router = Router::new(
            config.hash_seed,
            strategy,
            config.mqtt.keep_qos_0,
            config.slices.direct_targets.get(),
        );
        Self {
            limits: LiveLimits::new(&config.mqtt),
            auth: RwLock::new(config.auth.clone()),
            quotas: LocalQuotas::new(&metrics),
            tenant_traffic: TenantTraffic::default(),
            config,
            clock,
            metrics,
            tracer: Arc::new(Tracer::new(clock)),
            topic_watches: TopicWatches::default(),
            disconnects: RecentDisconnects::default(),
            statistics: Statistics::default(),
            mailboxes,
            listeners: Arc::default(),
            occupancy: Arc::default(),
            contention: Arc::default(),
            authenticator,
            partial_packets: PartialPacketTotals::default(),
            session_numbers: SessionNumbers::default(),
            router: ShardedLock::new(router),
            control,
            proposals,
            proposer: Arc::new(proposer),
            log,
            peers,
            peer_context: Arc::new(peer_context),
            lease,
            policy,
            pending_retained: PendingRetained::default(),
            recent_routes: RecentRoutes::default(),
            has_captured_events: AtomicBool::new(false),
            not_retained_warning: LogThrottle::default(),
            byte_order_mark_warning: LogThrottle::default(),
            max_sessions_warning: LogThrottle::default(),
            denial_notice: LogThrottle::default(),
            reserved_prefix_warning: LogThrottle::default(),
            stream_gap_warning: LogThrottle::default(),
            scan_debts: Debts::default(),
            scanners: Scanners::default(),
            seek_debts: Debts::default(),
            read_contention: Mutex::default(),
        }
    }

    /// Converts a stored expiry to monotonic time.
    pub(crate) fn monotonic_expiry(
        &self,
        expires: Option<Timestamp>,
        now: MonotonicTime,
    ) -> MonotonicTime {
        expires.map_or(MonotonicTime::NEVER, |expires| {
            now.plus_millis(expires.millis_since(self.control.cluster_time()))
        })
    }

    /// When the cluster's clocks will show `time_of_day`. Locks the view.
    pub(crate) fn monotonic_at(&self, time_of_day: Timestamp) -> MonotonicTime {
        let remaining_ms = time_of_day.millis_since(self.control.time_of_day());
        self.clock.now().plus_millis(remaining_ms)
    }

    /// A closed listener that checks certificates by the cluster's time of day.
    pub(crate) fn new_listener(
        &self,
        config: &quorate_conf::Listener,
    ) -> Result<Listener, ListenerError> {
        let control = Arc::clone(&self.control);
        Listener::with_clock(config.clone(), move || control.time_of_day())
    }

    /// Converts an expiry to cluster time, so that it can be stored.
    pub(crate) fn stored_expiry(
        &self,
        expires: MonotonicTime,
        now: MonotonicTime,
    ) -> Option<Timestamp> {
        if expires == MonotonicTime::NEVER {
            return None;
        }
        let remaining_ms = now.millis_until(expires);
        Some(self.control.cluster_time().plus_millis(remaining_ms))
    }

    /// Whether the cluster, the peers and the log have acknowledged all that was sent to them.
    pub(crate) fn is_flushed(&self) -> bool {
        !self.proposals.has_in_flight() && self.peers.is_flushed() && self.log.is_flushed()
    }

    /// The visibility watermark, for comparison with revisions that the view includes. If the view
    /// has no other serving node, those are all visible: a node applies them before it serves.
    pub(crate) fn watermark(&self) -> Revision {
        if self.peers.has_peers() {
            self.control.watermark()
        } else {
            Revision::new(u64::MAX)
        }
    }
}
