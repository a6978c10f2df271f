//! The `etcd` discovery strategy. Each core registers its address under an etcd lease, which it
//! renews while it runs. A core that is about to form a cluster first *claims* it by writing the
//! `formed` key, which prevents a second cluster from being formed. `api` is the etcd client.
//!
//! ```text
//! PREFIX/CLUSTER/cores/NAME@HOST = HOST:PORT     expires with the lease
//! PREFIX/CLUSTER/formed          = cluster ID    permanent, written once
//! ```

mod api;

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_conf::EtcdConfig;
use tokio::sync::Mutex;

use self::api::{EtcdClient, EtcdError, LeaseId};
use crate::error::DiscoveryError;
use crate::strategy::{LocalCore, LookupResult, Strategy};

/// Delay before retrying a failed registration; doubles with each failure.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

pub struct Etcd {
    client: EtcdClient,
    cluster_name: String,
    local_core: Option<LocalCore>,
    /// The etcd lease to which the local core's key is attached, once one has been granted.
    lease: Mutex<Option<LeaseId>>,
    /// Why the last attempt to register the local core failed.
    registration_error: parking_lot::Mutex<Option<DiscoveryError>>,
}

impl Etcd {
    /// `local_core` is the core to register, or `None` on a node that only looks up cores.
    pub fn new(config: EtcdConfig, cluster_name: &str, local_core: Option<LocalCore>) -> Self {
        Self {
            client: EtcdClient::new(config),
            cluster_name: cluster_name.to_owned(),
            local_core,
            lease: Mutex::default(),
            registration_error: parking_lot::Mutex::default(),
        }
    }

    fn key(&self, suffix: &str) -> String {
        let prefix = &self.client.config.prefix;
        let cluster_name = &self.cluster_name;
        format!("{prefix}/{cluster_name}/{suffix}")
    }

    /// Keeps the local core registered, and never returns. Renews three times per TTL, so that the
    /// lease survives one failed renewal.
    async fn keep_registered(&self, local_core: &LocalCore) {
        let ttl = self.client.config.node_ttl.get();
        let mut retry_delay = INITIAL_RETRY_DELAY;
        loop {
            let result = self.renew(local_core).await;
            *self.registration_error.lock() = result.as_ref().err().map(|error| {
                let error = self.to_discovery_error(error);
                DiscoveryError {
                    message: format!("cannot register this core: {error}"),
                    ..error
                }
            });
            if result.is_ok() {
                retry_delay = INITIAL_RETRY_DELAY;
                tokio::time::sleep(ttl / 3).await;
            } else {
                tokio::time::sleep(retry_delay.min(ttl / 3)).await;
                retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
            }
        }
    }

    /// Renews the lease, or obtains a new one if it has expired, and writes the core's key.
    async fn renew(&self, local_core: &LocalCore) -> Result<(), EtcdError> {
        let mut lease = self.lease.lock().await;
        if let Some(current_lease) = lease.as_ref() {
            match self.client.keep_alive(current_lease).await {
                Ok(true) => {}
                // `false` means that the lease has expired. If etcd rejects the renewal, the lease
                // is treated as expired too.
                Ok(false) | Err(EtcdError::Rejected(_)) => {
                    tracing::info!("etcd lease expired; requesting a new one");
                    *lease = None;
                }
                Err(error) => return Err(error),
            }
        }
        let current_lease = match lease.as_ref() {
            Some(current_lease) => current_lease,
            None => {
                let seconds = self.client.config.node_ttl.get().as_secs().max(1);
                lease.insert(self.client.grant(seconds).await?)
            }
        };
        // Write the key on every renewal in case it was deleted.
        let key = self.key(&format!("cores/{}", local_core.name));
        self.client
            .put(&key, &local_core.address, current_lease)
            .await
    }

    /// Returns the addresses of the registered cores, with a warning if the local core is failing
    /// to register.
    async fn list_cores(&self) -> Result<LookupResult, DiscoveryError> {
        let result = self.client.list(&self.key("cores/")).await;
        let addresses = result.map_err(|error| self.to_discovery_error(&error))?;
        let warning = self.registration_error.lock().clone();
        Ok(LookupResult { addresses, warning })
    }

    /// Records `cluster` as the ID of the formed cluster. Fails if another ID was recorded first.
    async fn create_formed_key(&self, cluster: &str) -> Result<(), DiscoveryError> {
        let key = self.key("formed");
        let stored_cluster = self.client.put_if_absent(&key, cluster).await;
        let stored_cluster = stored_cluster.map_err(|error| self.to_discovery_error(&error))?;
        if stored_cluster == cluster {
            return Ok(());
        }
        Err(DiscoveryError::new(format!(
            "etcd records that cluster {stored_cluster} has already been formed"
        ))
        .with_hint(format!(
            "start a core of that cluster; if it no longer exists, run: etcdctl del {key}"
        )))
    }

    fn to_discovery_error(&self, error: &EtcdError) -> DiscoveryError {
        let base_error = DiscoveryError::new(error.to_string());
        let prefix = &self.client.config.prefix;
        match error {
            EtcdError::Unreachable(_) => base_error
                .with_hint("check cluster.etcd.server, and that the etcd cluster has a quorum"),
            EtcdError::Tls(_) => base_error.with_hint(
                "set cluster.etcd.ca to the CA that signed the server's certificate, and cert \
                 and key if the server requires a client certificate",
            ),
            EtcdError::Denied(_) => base_error.with_hint(format!(
                "check cluster.etcd.user, password, ca, cert and key; the user needs to read and \
                 write the keys that begin with {prefix}/"
            )),
            EtcdError::Rejected(_) => base_error.with_hint(
                "check that etcd 3.4 or later is at cluster.etcd.server, and that the scheme \
                 (http or https) is correct",
            ),
        }
    }
}

impl Strategy for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>> {
        self.list_cores().boxed()
    }

    fn register(&self) -> BoxFuture<'_, ()> {
        match &self.local_core {
            Some(local_core) => self.keep_registered(local_core).boxed(),
            None => std::future::pending().boxed(),
        }
    }

    fn deregister(&self) -> BoxFuture<'_, ()> {
        async {
            let lease = self.lease.lock().await.take();
            if let Some(lease) = lease
                && let Err(error) = self.client.revoke(&lease).await
            {
                tracing::debug!(%error, "failed to revoke etcd lease; leaving it to expire");
            }
        }
        .boxed()
    }

    fn stores_claims(&self) -> bool {
        true
    }

    fn claim_cluster(&self, cluster: String) -> BoxFuture<'_, Result<(), DiscoveryError>> {
        async move { self.create_formed_key(&cluster).await }.boxed()
    }
}
