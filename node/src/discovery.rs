//! This node's search for cores: from the configuration to a running one.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_admin::Check;
use quorate_admin::api::{DiscoveredAddress, DiscoveryStatus};
use quorate_conf::{Config, CoreAddress, DnsRecord, PodAddress, ServerUrl};
use quorate_core::Platform;
use quorate_core::{BootstrapDiscovery, BootstrapStatus, DiskError, Phase, ProbeOutcome};
use quorate_discovery::{
    AddressType, Dns, DnsConfig, Etcd, EtcdConfig, Files, Fixed, K8s, K8sConfig, Mcast,
    McastConfig, Own, RecordType, Search, SearchStatus, Server, Strategy,
};
use quorate_model::cluster::member::Roles;
use quorate_model::ids::ClusterId;
use quorate_transport::admission::ProbeError;
use quorate_transport::{CookieKey, JoinConnectionError};
use quorate_wiring::ClusterHandle;
use tokio::sync::watch;

use crate::machine::Machine;

/// How often it is looked whether the node still needs it.
const LOOK: Duration = Duration::from_millis(500);

pub(crate) struct Discovery {
    search: Search,
    expects: Option<u16>,
    machine: Arc<Machine>,
    /// What somebody has said last.
    may_look: AtomicBool,
}

impl Discovery {
    /// None if the configuration says so.
    pub(crate) fn start(
        config: &Config,
        cookie: Option<&CookieKey>,
        machine: &Arc<Machine>,
    ) -> Option<Arc<Self>> {
        let strategy = strategy(config, cookie)?;
        let may_look = machine.dir().may_discover();
        let lots = Arc::clone(machine);
        let search = Search::start(strategy, false, move || Platform::random(&*lots) as u64);
        Some(Arc::new(Self {
            search,
            expects: config.cluster.bootstrap_expect,
            machine: Arc::clone(machine),
            may_look: AtomicBool::new(may_look),
        }))
    }

    /// Host and port of each core that there may be.
    pub(crate) fn places(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.search.places()
    }

    /// Looks while the node wants it to, and in a hurry while it is in no cluster.
    pub(crate) async fn follow(self: Arc<Self>, member: ClusterHandle) {
        loop {
            let (is_inside, is_out) = match &member {
                ClusterHandle::Core(node) => {
                    let phase = node.phase();
                    let is_inside = phase == Phase::Member
                        && node
                            .core()
                            .is_some_and(|core| core.metrics().leader.is_some());
                    (is_inside, phase == Phase::Removed)
                }
                ClusterHandle::Replicant(node) => (node.followed().is_some(), false),
            };
            self.search.set_settled(is_inside);
            self.search
                .set_enabled(self.may_look.load(Relaxed) && !is_out);
            tokio::time::sleep(LOOK).await;
        }
    }

    /// What somebody says holds for later starts as well.
    pub(crate) fn allow(&self, may_look: bool) -> Result<(), DiskError> {
        self.machine.dir().set_may_discover(may_look)?;
        self.may_look.store(may_look, Relaxed);
        self.search.set_enabled(may_look);
        Ok(())
    }

    pub(crate) async fn shutdown(&self) {
        self.search.shutdown().await;
    }

    pub(crate) fn status(&self, sought: &BootstrapStatus) -> DiscoveryStatus {
        let status = self.search.status();
        let (problem, hint) = match status.fault {
            Some(fault) => (Some(fault.what), fault.hint),
            None => (None, None),
        };
        let places = status.places.into_iter().flatten();
        DiscoveryStatus {
            strategy: status.strategy.to_owned(),
            enabled: status.is_enabled,
            answered_s: status.answered_before.map(|before| before.as_secs()),
            found: places.map(|address| found(address, &sought.met)).collect(),
            problem,
            hint,
            waits_for: sought.waits_for.clone(),
        }
    }

    /// Of a node that is in its cluster, nothing depends on it.
    pub(crate) fn check(&self, is_inside: bool) -> Check {
        let status = self.search.status();
        Check {
            name: String::from("discovery"),
            ok: is_inside || (status.is_enabled && status.fault.is_none()),
            detail: Some(in_words(&status)),
        }
    }

    /// Why it has led to nothing, if that is why.
    pub(crate) fn problem(&self) -> Option<String> {
        let status = self.search.status();
        let is_off = (!status.is_enabled).then(|| in_words(&status));
        is_off.or_else(|| status.fault.map(|fault| fault.what))
    }
}

fn in_words(status: &SearchStatus) -> String {
    let strategy = status.strategy;
    match (&status.fault, &status.places) {
        _ if !status.is_enabled => format!("{strategy} is disabled"),
        (Some(fault), _) => format!("{strategy}: {fault}"),
        (None, None) => format!("{strategy} has not answered yet"),
        (None, Some(places)) => {
            let before = status.answered_before.unwrap_or_default().as_secs();
            format!("{strategy} found {}, {before} s ago", places.len())
        }
    }
}

fn found(address: String, met: &[ProbeOutcome]) -> DiscoveredAddress {
    let met = met.iter().find(|(place, _)| *place == address);
    let answer = met.map(|(_, met)| match met {
        Ok(sighting) => {
            let name = &sighting.name;
            match (sighting.cluster, sighting.is_joining) {
                (Some(cluster), _) => format!("{name}, in the cluster {cluster}"),
                (None, true) => format!("{name}, joining a cluster"),
                (None, false) => format!("{name}, in no cluster yet"),
            }
        }
        Err(ProbeError::Visit(JoinConnectionError::NobodyAnswers { tried })) => {
            let why = tried.strip_prefix(&format!("{address}: "));
            why.unwrap_or(tried).to_owned()
        }
        Err(error) => error.to_string(),
    });
    DiscoveredAddress { address, answer }
}

impl BootstrapDiscovery for Discovery {
    fn places(&self) -> watch::Receiver<Option<Vec<String>>> {
        self.search.places()
    }

    /// A cluster may be where nobody has looked.
    fn expects(&self) -> Option<u16> {
        self.expects.filter(|_| !self.search.has_surplus())
    }

    fn remembers(&self) -> bool {
        self.search.remembers()
    }

    fn claim(&self, cluster: ClusterId) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let claimed = self.search.claim(cluster.to_string()).await;
            claimed.map_err(|fault| match fault.hint {
                Some(hint) => format!("{}; {hint}", fault.what),
                None => fault.what,
            })
        }
        .boxed()
    }
}

fn strategy(config: &Config, cookie: Option<&CookieKey>) -> Option<Arc<dyn Strategy>> {
    let own = || {
        let is_core = config.node.roles != Roles::Replicant;
        is_core.then(|| Own {
            name: config.node.name.clone(),
            address: config.transport.advertise.to_string(),
        })
    };
    Some(match &config.cluster.discovery {
        quorate_conf::Discovery::Manual => return None,
        quorate_conf::Discovery::Static { seeds } => {
            Arc::new(Fixed::new(seeds.iter().map(CoreAddress::dial).collect()))
        }
        quorate_conf::Discovery::Dns(dns) => Arc::new(Dns::new(DnsConfig {
            name: dns.name.clone(),
            record_type: match dns.record_type {
                DnsRecord::A => RecordType::A,
                DnsRecord::Aaaa => RecordType::Aaaa,
                DnsRecord::Srv => RecordType::Srv,
            },
            port: dns.port,
            servers: dns.servers.clone(),
        })),
        quorate_conf::Discovery::Mcast(mcast) => {
            let config = McastConfig {
                group: mcast.group,
                ports: mcast.ports.clone(),
                interface: mcast.interface,
                ttl: u32::from(mcast.ttl),
                loops: mcast.loops,
                // There is one: the configuration was checked.
                secret: cookie?.secret_for(b"quorate multicast discovery v1"),
            };
            Arc::new(Mcast::new(config, own()))
        }
        quorate_conf::Discovery::Etcd(etcd) => {
            let password = etcd.password.as_ref().map(|it| it.reveal().to_owned());
            let etcd_config = EtcdConfig {
                servers: etcd.servers.iter().map(server).collect(),
                prefix: etcd.prefix.clone(),
                cluster_name: config.cluster.name.to_string(),
                node_ttl: etcd.node_ttl.get(),
                user: etcd.user.clone().zip(password),
                files: Files {
                    ca: etcd.ca.clone(),
                    own: etcd.cert.clone().zip(etcd.key.clone()),
                },
            };
            Arc::new(Etcd::new(etcd_config, own()))
        }
        quorate_conf::Discovery::K8s(k8s) => Arc::new(K8s::new(K8sConfig {
            apiserver: server(&k8s.apiserver),
            service_name: k8s.service_name.clone(),
            namespace: k8s.namespace.clone(),
            address_type: match k8s.address_type {
                PodAddress::Ip => AddressType::Ip,
                PodAddress::Dns => AddressType::Dns,
                PodAddress::Hostname => AddressType::Hostname,
            },
            suffix: k8s.suffix.clone(),
            port: config.transport.advertise.port(),
            files: Files {
                ca: k8s.apiserver.is_tls.then(|| k8s.ca.clone()),
                own: None,
            },
            token: Some(k8s.token.clone()),
        })),
    })
}

fn server(url: &ServerUrl) -> Server {
    Server {
        is_tls: url.is_tls,
        host: url.address.host().to_owned(),
        port: url.address.port(),
    }
}
