//! The fields of Kubernetes API objects that are read to discover the cluster's cores (its Raft
//! members) among the pods of a Service. Every field may be absent.

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
pub(super) struct EndpointSliceList {
    #[serde(default)]
    pub(super) metadata: ListMeta,
    #[serde(default)]
    pub(super) items: Vec<EndpointSlice>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct ListMeta {
    /// Token for requesting the next page; empty on the last page.
    #[serde(rename = "continue", default)]
    pub(super) continue_token: String,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct EndpointSlice {
    #[serde(default)]
    pub(super) endpoints: Option<Vec<Endpoint>>,
    #[serde(default)]
    pub(super) ports: Option<Vec<Port>>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Endpoint {
    #[serde(default)]
    pub(super) addresses: Vec<String>,
    #[serde(default)]
    pub(super) hostname: Option<String>,
    #[serde(default)]
    pub(super) conditions: Conditions,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Conditions {
    /// Whether the pod is being deleted. Readiness is deliberately ignored: a core may need to
    /// discover other cores before it can become ready.
    #[serde(default)]
    pub(super) terminating: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Port {
    #[serde(default)]
    pub(super) name: Option<String>,
    #[serde(default)]
    pub(super) port: Option<u16>,
    #[serde(default)]
    pub(super) protocol: Option<String>,
}

/// Lists all of a Service's pods in one object. This API is the predecessor of EndpointSlices.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Endpoints {
    #[serde(default)]
    pub(super) subsets: Option<Vec<Subset>>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Subset {
    #[serde(default)]
    pub(super) addresses: Option<Vec<Address>>,
    #[serde(rename = "notReadyAddresses", default)]
    pub(super) not_ready: Option<Vec<Address>>,
    #[serde(default)]
    pub(super) ports: Option<Vec<Port>>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Address {
    #[serde(default)]
    pub(super) ip: String,
    #[serde(default)]
    pub(super) hostname: Option<String>,
}

/// A Lease object whose `holder` is the ID of the cluster that was formed. Its existence prevents a
/// second cluster from being formed.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Lease {
    #[serde(default)]
    pub(super) spec: LeaseSpec,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct LeaseSpec {
    #[serde(rename = "holderIdentity", default)]
    pub(super) holder: Option<String>,
}

/// The body of an error response.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Status {
    #[serde(default)]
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
