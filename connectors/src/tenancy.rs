//! The tenant of a connector, and the names of the tenants of its messages.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use quorate_model::access::{Cidr, TenantName, Tenants};
use quorate_model::ids::TenantId;
use quorate_outbound::{AllowList, Reach};

/// The user property or header in which a sink over all tenants names a message's tenant.
pub(crate) const TENANT_PROPERTY: &str = "mqtt-tenant";

/// What a connector depends on of its tenant. Its worker is restarted when this changes, so no
/// connection outlasts its permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tenancy {
    pub(crate) id: TenantId,
    name: String,
    pub(crate) is_active: bool,
    /// Does not apply to the default tenant.
    allowed_targets: Vec<Cidr>,
}

impl Tenancy {
    pub(crate) fn of_default() -> Self {
        Self::of(TenantId::DEFAULT, &Tenants::default())
    }

    /// An unknown tenant is not active, and reaches nothing.
    pub(crate) fn of(id: TenantId, tenants: &Tenants) -> Self {
        let settings = tenants.get(id).map(|tenant| &tenant.settings);
        let allowed_targets = settings.map(|settings| settings.allowed_targets.clone());
        Self {
            id,
            name: name_of(id, tenants).into_owned(),
            is_active: tenants.is_active(id),
            allowed_targets: allowed_targets.unwrap_or_default(),
        }
    }

    pub(crate) fn reach(&self) -> Reach {
        if self.id.is_default() {
            return Reach::Any;
        }
        Reach::Only(Arc::new(self.clone()))
    }

    /// For a client that chooses its addresses by itself. Fails unless all of them are allowed.
    pub(crate) fn check_unlimited(&self, system: &str) -> Result<(), String> {
        let allows = |range: &str| {
            let parsed = range.parse::<Cidr>();
            parsed.is_ok_and(|range| self.allowed_targets.contains(&range))
        };
        if self.id.is_default() || (allows("0.0.0.0/0") && allows("::/0")) {
            return Ok(());
        }
        Err(format!(
            "{system}'s servers tell the client where to connect, so a tenant can use it only if \
             it may reach every address; the cluster's operator can allow that with `quorate \
             tenant update {} --allow-target 0.0.0.0/0 --allow-target ::/0`",
            self.name
        ))
    }

    /// A connector's plain name as the node's log shows it.
    pub(crate) fn full_name(&self, name: &str) -> String {
        if self.id.is_default() {
            return name.to_owned();
        }
        format!("{}{}{name}", self.name, TenantName::SEPARATOR)
    }
}

impl AllowList for Tenancy {
    fn owner(&self) -> u32 {
        self.id.get()
    }

    fn allows(&self, address: IpAddr) -> bool {
        let mut ranges = self.allowed_targets.iter();
        ranges.any(|range| range.contains(address))
    }

    fn refusal(&self, host: &str) -> String {
        let name = &self.name;
        let range = match host.parse() {
            Ok(IpAddr::V4(_)) => format!("{host}/32"),
            Ok(IpAddr::V6(_)) => format!("{host}/128"),
            Err(_) => {
                return format!(
                    "{host} does not resolve to an address that the tenant `{name}` may connect \
                     to; the cluster's operator can allow one with `quorate tenant update {name} \
                     --allow-target CIDR`"
                );
            }
        };
        format!(
            "the tenant `{name}` may not connect to {host}; the cluster's operator can allow it \
             with `quorate tenant update {name} --allow-target {range}`"
        )
    }
}

/// What a deleted tenant has left in a sink gets a name that no tenant can have.
pub(crate) fn name_of(id: TenantId, tenants: &Tenants) -> Cow<'_, str> {
    match tenants.name_of(id) {
        Some(name) => name.into(),
        None => format!("(deleted-{})", id.get()).into(),
    }
}

#[cfg(test)]
impl Tenancy {
    pub(crate) fn of_acme(allowed_targets: &[&str]) -> Self {
        let ranges = allowed_targets.iter();
        Self {
            id: TenantId::new(7),
            name: String::from("acme"),
            is_active: true,
            allowed_targets: ranges.map(|range| range.parse().unwrap()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::object::{ObjectKind, ObjectSpec, Options};
    use quorate_model::topic::filter::TopicFilter;
    use tokio::net::TcpListener;

    use super::*;
    use crate::contract::{Opener, Unavailable};
    use crate::definition::{load, set_url};
    use crate::kinds::NetworkOpener;
    use crate::settings::Context;
    use crate::sockets::Sockets;

    async fn connect(kind: ObjectKind, url: &str, tenancy: Tenancy) -> Result<(), Unavailable> {
        let mut spec = ObjectSpec::new(kind, vec![TopicFilter::new("t").unwrap()]);
        set_url(spec.connector_mut().unwrap(), kind, url)?;
        let context = Context::for_connection_test(tenancy, Sockets::new(100));
        let settings = load(&spec, &Options::default(), context)?;
        if kind == ObjectKind::Source {
            let opening = NetworkOpener.open_source(&settings, String::new())?;
            return opening.await.map(drop);
        }
        let sink = NetworkOpener.open_sink(&settings)?;
        sink.connect().await
    }

    #[tokio::test]
    async fn no_kind_reaches_loopback_under_any_name() {
        for (kind, url) in [
            (ObjectKind::Sink, "http://HOST:1/hook"),
            (ObjectKind::Sink, "postgres://u@HOST:1,HOST:2/db"),
            (ObjectKind::Sink, "mqtt://HOST:1"),
            (ObjectKind::Source, "mqtt://HOST:1"),
            (ObjectKind::Sink, "kafka://HOST:1/t"),
        ] {
            for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "0.0.0.0"] {
                let url = url.replace("HOST", host);
                let tenancy = Tenancy::of_acme(&["0.0.0.0/8"]);
                let reason = connect(kind, &url, tenancy).await.unwrap_err().reason;
                let advice = "quorate tenant update acme --allow-target";
                assert!(reason.contains(advice), "{url}: {reason}");
            }
        }
    }

    #[tokio::test]
    async fn refusal_of_a_name_does_not_show_its_address() {
        for (kind, url) in [
            (ObjectKind::Sink, "http://localhost:1/hook"),
            (ObjectKind::Sink, "postgres://u@localhost:1/db"),
            (ObjectKind::Source, "mqtt://localhost:1"),
        ] {
            let tenancy = Tenancy::of_acme(&[]);
            let reason = connect(kind, url, tenancy).await.unwrap_err().reason;
            for address in ["127.0.0.1", "::1"] {
                assert!(!reason.contains(address), "{url}: {reason}");
            }
        }
    }

    #[tokio::test]
    async fn allowed_address_is_reached_by_its_name() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "localhost"] {
            let url = format!("http://{host}:{port}");
            let tenancy = Tenancy::of_acme(&["127.0.0.0/8"]);
            assert_eq!(connect(ObjectKind::Sink, &url, tenancy).await, Ok(()));
        }
    }
}
