//! The fields of Kubernetes API objects that discovery reads. Every field may be absent.

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct EndpointSliceList {
    pub(super) metadata: ListMeta,
    pub(super) items: Vec<EndpointSlice>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct ListMeta {
    /// Token for requesting the next page; empty on the last page.
    #[serde(rename = "continue")]
    pub(super) continue_token: String,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct EndpointSlice {
    pub(super) endpoints: Option<Vec<Endpoint>>,
    pub(super) ports: Option<Vec<Port>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Endpoint {
    pub(super) addresses: Vec<String>,
    pub(super) hostname: Option<String>,
    pub(super) conditions: Conditions,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Conditions {
    /// Whether the pod is being deleted. Readiness is deliberately ignored: a core may need to
    /// discover other cores before it can become ready.
    pub(super) terminating: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Port {
    pub(super) name: Option<String>,
    pub(super) port: Option<u16>,
    pub(super) protocol: Option<String>,
}

/// Lists all of a Service's pods in one object. This API is the predecessor of EndpointSlices.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Endpoints {
    pub(super) subsets: Option<Vec<Subset>>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Subset {
    pub(super) addresses: Option<Vec<Address>>,
    #[serde(rename = "notReadyAddresses")]
    pub(super) not_ready: Option<Vec<Address>>,
    pub(super) ports: Option<Vec<Port>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Address {
    pub(super) ip: String,
    pub(super) hostname: Option<String>,
}

/// A Lease object whose `holder` is the ID of the cluster that was formed. Its existence prevents a
/// second cluster from being formed.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Lease {
    pub(super) spec: LeaseSpec,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct LeaseSpec {
    #[serde(rename = "holderIdentity")]
    pub(super) holder: Option<String>,
}

/// The body of an error response.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) message: String,
}

impl From<Endpoints> for Vec<EndpointSlice> {
    fn from(endpoints: Endpoints) -> Self {
        let subsets = endpoints.subsets.into_iter().flatten();
        let slices = subsets.map(|subset| {
            let ready = subset.addresses.into_iter().flatten();
            let all = ready.chain(subset.not_ready.into_iter().flatten());
            let endpoints = all.map(|address| Endpoint {
                addresses: vec![address.ip],
                hostname: address.hostname,
                conditions: Conditions::default(),
            });
            EndpointSlice {
                endpoints: Some(endpoints.collect()),
                ports: subset.ports,
            }
        });
        slices.collect()
    }
}
