//! The `k8s` discovery strategy: asks the Kubernetes API server for the pods behind a Service.
//!
//! Before new cores form a cluster, they *claim* it by writing its ID to a Kubernetes Lease object
//! named `SERVICE-formed`. Only the first claim succeeds, so the pods cannot form two clusters.
//! The `objects` submodule declares the API types.

mod objects;

use std::net::IpAddr;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_conf::{K8sConfig, PodAddress};
use serde::de::DeserializeOwned;
use serde_json::json;

use self::objects::{Endpoint, EndpointSlice, EndpointSliceList, Endpoints, Lease, Port, Status};
use crate::error::DiscoveryError;
use crate::server::{HttpRequest, HttpResponse, RequestError, Server, file_error};
use crate::strategy::{LookupResult, Strategy};

const PAGE_SIZE: u32 = 500;
/// Name of the Service port for the node-to-node transport.
const TRANSPORT_PORT_NAME: &str = "transport";
/// Bounds a listing. A Service has at most a few thousand pods.
const MAX_PAGES: usize = 50;

pub struct K8s {
    config: K8sConfig,
    apiserver: Server,
    default_port: u16,
}

/// An RBAC rule that the service account needs, quoted in error hints.
struct RbacRule {
    group: &'static str,
    resource: &'static str,
    verbs: &'static str,
}

const ENDPOINT_SLICES_RULE: RbacRule = RbacRule {
    group: "discovery.k8s.io",
    resource: "endpointslices",
    verbs: "list",
};
const LEASES_RULE: RbacRule = RbacRule {
    group: "coordination.k8s.io",
    resource: "leases",
    verbs: "get, create",
};

impl K8s {
    /// `default_port` is the transport port of the cores if the Service has no suitable UDP port.
    pub fn new(config: K8sConfig, default_port: u16) -> Self {
        let apiserver = Server {
            url: config.apiserver.clone(),
            ca: Some(config.ca.clone()),
            identity: None,
        };
        Self {
            config,
            apiserver,
            default_port,
        }
    }

    /// Returns the `host:port` of each pod behind the Service. Pods that are not ready yet are
    /// included; terminating pods are not.
    async fn list_cores(&self) -> Result<LookupResult, DiscoveryError> {
        let slices = match self.list_slices().await? {
            Ok(slices) => slices,
            // Fall back to Endpoints: the Role or the API server may predate EndpointSlices.
            Err(rejection) => match self.get_endpoints().await? {
                Ok(endpoints) => endpoints.into(),
                Err(_) => return Err(self.rejection_error(&rejection, &ENDPOINT_SLICES_RULE)),
            },
        };
        let mut discovered = LookupResult::default();
        for slice in &slices {
            let port = transport_port(slice.ports.as_deref()).unwrap_or(self.default_port);
            let endpoints = slice.endpoints.iter().flatten();
            for endpoint in
                endpoints.filter(|endpoint| endpoint.conditions.terminating != Some(true))
            {
                let hosts = self.hosts(endpoint);
                if hosts.is_empty() {
                    discovered.warning = Some(
                        DiscoveryError::new("a pod behind the service has no hostname").with_hint(
                            "set cluster.k8s.address_type to \"ip\", or run the cores \
                                        as a StatefulSet",
                        ),
                    );
                }
                let addresses = hosts.into_iter().map(|host| format!("{host}:{port}"));
                discovered.addresses.extend(addresses);
            }
        }
        if discovered.addresses.is_empty() && discovered.warning.is_none() {
            discovered.warning = Some(self.no_pods_warning());
        }
        Ok(discovered)
    }

    /// Fetches all pages of the Service's EndpointSlices. The inner error is the response with
    /// which the API server rejected a request.
    async fn list_slices(
        &self,
    ) -> Result<Result<Vec<EndpointSlice>, HttpResponse>, DiscoveryError> {
        let namespace = &self.config.namespace;
        let service_name = &self.config.service_name;
        let path = format!(
            "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices\
             ?labelSelector=kubernetes.io%2Fservice-name%3D{service_name}&limit={PAGE_SIZE}"
        );
        let mut slices = Vec::new();
        let mut continue_token = String::new();
        for _ in 0..MAX_PAGES {
            let page_path = match continue_token.as_str() {
                "" => path.clone(),
                continue_token => {
                    let token = utf8_percent_encode(continue_token, NON_ALPHANUMERIC);
                    format!("{path}&continue={token}")
                }
            };
            let response = self.send(Method::GET, &page_path, Vec::new()).await?;
            if response.status == StatusCode::GONE {
                // The continue token has expired; restart the listing.
                slices.clear();
                continue_token.clear();
                continue;
            }
            if response.status != StatusCode::OK {
                return Ok(Err(response));
            }
            let list: EndpointSliceList = self.parse(&response)?;
            slices.extend(list.items);
            continue_token = list.metadata.continue_token;
            if continue_token.is_empty() {
                return Ok(Ok(slices));
            }
        }
        Err(DiscoveryError::new(format!(
            "listing the endpoints of service {service_name} exceeded the page limit"
        )))
    }

    /// Fetches the Service's legacy Endpoints object. The inner error is the API server's
    /// rejection.
    async fn get_endpoints(&self) -> Result<Result<Endpoints, HttpResponse>, DiscoveryError> {
        let namespace = &self.config.namespace;
        let service_name = &self.config.service_name;
        let path = format!("/api/v1/namespaces/{namespace}/endpoints/{service_name}");
        let response = self.send(Method::GET, &path, Vec::new()).await?;
        match response.status {
            StatusCode::OK => self.parse(&response).map(Ok),
            _ => Ok(Err(response)),
        }
    }

    /// Returns a pod's addresses in the form that `address_type` selects. With `Hostname`, the
    /// result is empty if the pod has no hostname.
    fn hosts(&self, endpoint: &Endpoint) -> Vec<String> {
        let namespace = &self.config.namespace;
        let service_name = &self.config.service_name;
        let suffix = &self.config.suffix;
        let addresses = endpoint.addresses.iter();
        match self.config.address_type {
            PodAddress::Ip => addresses.map(|address| bracket_ipv6(address)).collect(),
            PodAddress::Dns => {
                let dashed = addresses.map(|address| address.replace(['.', ':'], "-"));
                dashed
                    .map(|address| format!("{address}.{namespace}.{suffix}"))
                    .collect()
            }
            PodAddress::Hostname => {
                let hostname = endpoint.hostname.iter();
                hostname
                    .map(|name| format!("{name}.{service_name}.{namespace}.{suffix}"))
                    .collect()
            }
        }
    }

    /// Creates the `SERVICE-formed` Lease with the cluster ID `cluster` as its holder. Also
    /// succeeds if the Lease already exists with that holder.
    async fn create_formed_lease(&self, cluster: &str) -> Result<(), DiscoveryError> {
        let namespace = &self.config.namespace;
        let service_name = &self.config.service_name;
        let name = format!("{service_name}-formed");
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": { "name": name, "namespace": namespace },
            "spec": { "holderIdentity": cluster },
        });
        let body = lease.to_string().into_bytes();
        let create_response = self.send(Method::POST, &path, body).await?;
        let get_response = match create_response.status {
            StatusCode::CREATED | StatusCode::OK => return Ok(()),
            StatusCode::CONFLICT => {
                let path = format!("{path}/{name}");
                self.send(Method::GET, &path, Vec::new()).await?
            }
            _ => return Err(self.rejection_error(&create_response, &LEASES_RULE)),
        };
        if get_response.status != StatusCode::OK {
            return Err(self.rejection_error(&get_response, &LEASES_RULE));
        }
        let holder = self.parse::<Lease>(&get_response)?.spec.holder;
        let holder = holder.unwrap_or_default();
        if holder == cluster {
            return Ok(());
        }
        Err(DiscoveryError::new(format!(
            "the Lease {name} records that cluster {holder} has already been formed"
        ))
        .with_hint(format!(
            "start a core of that cluster; if it no longer exists, run: kubectl -n {namespace} \
             delete lease {name}"
        )))
    }

    /// Sends a request to the API server. A 5xx or 429 status becomes an error; the caller must
    /// check for any other status.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<HttpResponse, DiscoveryError> {
        // Reread for every request, because the kubelet rotates the token.
        let file = &self.config.token;
        let token = std::fs::read_to_string(file);
        let token = token.map_err(|error| self.to_discovery_error(&file_error(file, error)))?;
        let authorization = Some(format!("Bearer {}", token.trim()));
        let request = HttpRequest {
            method,
            path,
            authorization,
            body,
        };
        let response = self.apiserver.request(request).await;
        let response = response.map_err(|error| self.to_discovery_error(&error))?;
        if response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS {
            let server = &self.apiserver;
            let status = response.status;
            let message = format!(
                "{server} is unavailable: {status}{}",
                status_message_suffix(&response)
            );
            return Err(DiscoveryError::new(message)
                .with_hint("previously discovered addresses stay in use"));
        }
        Ok(response)
    }

    fn parse<T: DeserializeOwned>(&self, response: &HttpResponse) -> Result<T, DiscoveryError> {
        serde_json::from_slice(&response.body)
            .map_err(|error| self.to_discovery_error(&self.apiserver.invalid_response(error)))
    }

    fn rejection_error(&self, response: &HttpResponse, rule: &RbacRule) -> DiscoveryError {
        let server = &self.apiserver;
        let namespace = &self.config.namespace;
        let status = response.status;
        let base_error = DiscoveryError::new(format!(
            "{server} rejected the request: {status}{}",
            status_message_suffix(response)
        ));
        match status {
            StatusCode::UNAUTHORIZED => base_error.with_hint(
                "the service account token was rejected: check cluster.k8s.token, and that the \
                 pod has automountServiceAccountToken",
            ),
            StatusCode::FORBIDDEN => base_error.with_hint(format!(
                "in the namespace {namespace} (cluster.k8s.namespace), bind a Role to the service \
                 account of this pod with apiGroups: [\"{}\"], resources: [\"{}\"], verbs: [{}]",
                rule.group, rule.resource, rule.verbs
            )),
            _ => base_error.with_hint("check cluster.k8s.apiserver and cluster.k8s.namespace"),
        }
    }

    fn to_discovery_error(&self, error: &RequestError) -> DiscoveryError {
        DiscoveryError::new(error.to_string()).with_hint(match error {
            RequestError::File(_) => {
                "outside of a pod, set cluster.k8s.ca and cluster.k8s.token to files"
            }
            RequestError::Tls(_) => "check that cluster.k8s.ca is the API server's CA certificate",
            RequestError::Server(_) => "check cluster.k8s.apiserver and any network policies",
        })
    }

    fn no_pods_warning(&self) -> DiscoveryError {
        let namespace = &self.config.namespace;
        let service_name = &self.config.service_name;
        DiscoveryError::new(format!(
            "no pods found behind the service {service_name} in the namespace {namespace}"
        ))
        .with_hint(
            "check cluster.k8s.service_name and namespace, the selector of the service, and that it \
             has publishNotReadyAddresses: true",
        )
    }
}

/// Picks the UDP port named `transport`, or else the only UDP port. There may be several, because
/// MQTT over QUIC also uses UDP.
fn transport_port(ports: Option<&[Port]>) -> Option<u16> {
    let is_udp = |port: &&Port| port.protocol.as_deref() == Some("UDP");
    let udp: Vec<&Port> = ports?.iter().filter(is_udp).collect();
    let is_named = |port: &&&Port| port.name.as_deref() == Some(TRANSPORT_PORT_NAME);
    match (udp.iter().find(is_named), udp.as_slice()) {
        (Some(port), _) | (None, [port]) => port.port,
        _ => None,
    }
}

fn bracket_ipv6(address: &str) -> String {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) => format!("[{address}]"),
        _ => address.to_owned(),
    }
}

/// The message of the `Status` object in an error response as `, MESSAGE`, or an empty string.
fn status_message_suffix(response: &HttpResponse) -> String {
    let status: Status = serde_json::from_slice(&response.body).unwrap_or_default();
    match status.message.as_str() {
        "" => String::new(),
        message => format!(", {message}"),
    }
}

impl Strategy for K8s {
    fn name(&self) -> &'static str {
        "k8s"
    }

    fn find(&self) -> BoxFuture<'_, Result<LookupResult, DiscoveryError>> {
        self.list_cores().boxed()
    }

    /// The Lease durably records which cluster was formed; see `claim_cluster`.
    fn stores_claims(&self) -> bool {
        true
    }

    fn claim_cluster(&self, cluster: String) -> BoxFuture<'_, Result<(), DiscoveryError>> {
        async move { self.create_formed_lease(&cluster).await }.boxed()
    }
}
