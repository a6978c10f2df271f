//! How a replicant is let into the cluster: it asks core after core, for as long as it takes.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_model::cluster::ClusterName;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::ids::NodeId;
use quorate_transport::admission::{
    AdmissionClient, AdmissionError, AdmissionRefusal, Applicant, ProbeError, ProbeRefusal, Prober,
    places,
};
use quorate_transport::{Backoff, JoinConnectionError, NodeKey};
use tokio::time::Instant;

use crate::identity::{Membership, ReplicantIdentity};
use crate::inner::{Inner, locked};

const MOST_TOLD: usize = 100;
/// A cluster that is there lets a node in sooner.
const LONG: Duration = Duration::from_secs(15);

/// Why no core has let this replicant in yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Asking(#[from] AdmissionError),
    #[error("{core} is of the cluster {found}, and this node's configuration says {configured}")]
    OtherCluster {
        core: String,
        found: ClusterName,
        configured: ClusterName,
    },
    #[error("no core was found yet")]
    NoCore,
}

impl JoinError {
    /// Whether it may go on without anybody's doing: all begin at some time.
    fn is_passing(&self) -> bool {
        match self {
            Self::Asking(error) => error.is_passing(),
            Self::NoCore => true,
            Self::OtherCluster { .. } => false,
        }
    }
}

/// Asks until some core lets this node in, or the node stops.
pub(crate) async fn enter(inner: &Inner) -> Membership {
    let (began, mut is_long) = (Instant::now(), false);
    let mut turn = 0;
    let mut told = BTreeSet::new();
    let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
    loop {
        let error = match attempt(inner, turn).await {
            Ok(membership) => return membership,
            Err(error) => error,
        };
        // Once for each core and reason, not at each attempt.
        if told.len() < MOST_TOLD && told.insert(error.to_string()) {
            match error.is_passing() {
                true => tracing::info!("this replicant is not in its cluster yet: {error}"),
                false => tracing::warn!(%error, "this replicant is not in its cluster yet"),
            }
        }
        if !is_long && began.elapsed() >= LONG {
            is_long = true;
            let seconds = LONG.as_secs();
            tracing::warn!("no core has let this replicant in for {seconds} s; it goes on asking");
        }
        *locked(&inner.obstacle) = Some(error);
        turn += 1;
        backoff.wait().await;
    }
}

pub(crate) async fn attempt(inner: &Inner, turn: usize) -> Result<Membership, JoinError> {
    let settings = &inner.settings;
    let identity = inner.identity();
    let known = identity.membership.as_ref();
    let cores = known.map_or(&[][..], |membership| &membership.cores);
    let found = settings.places.borrow().clone().unwrap_or_default();
    let mut places = places(&found, cores, &settings.transport.dial);
    if places.is_empty() {
        return Err(JoinError::NoCore);
    }
    let place = places.swap_remove(turn % places.len());
    let core = place.name.clone();
    let socket = inner.surroundings.bind_for_visit();
    let socket = socket.map_err(|error| AdmissionError::Visit {
        core: core.clone(),
        error: JoinConnectionError::Endpoint(error.to_string()),
    })?;
    let candidate = candidate(inner, &identity)?;
    let applicant = Applicant {
        environment: &settings.environment,
        transport: &settings.transport,
        cookie: settings.cookie.as_ref(),
        pki: settings.pki.as_ref(),
        token: settings.token.as_ref(),
        candidate: &candidate,
        key: &identity.key,
        own: Some(identity.node),
        cluster: known.map(|membership| membership.cluster),
        now: inner.surroundings.now(),
    };
    let addresses = place.addresses.clone();
    let asking = AdmissionClient::begin(applicant, place, socket).await?;
    let found = match asking.cores().await {
        Ok(known) => known.cluster_name,
        Err(error) => return Err(explained(inner, error, &addresses).await),
    };
    // Before it is let in: nobody needs a member that does not want to be one.
    if found != settings.cluster_name {
        return Err(JoinError::OtherCluster {
            core,
            found,
            configured: settings.cluster_name.clone(),
        });
    }
    let admission = asking.admit().await?;
    Ok(Membership {
        cluster: admission.cluster,
        cluster_name: admission.cluster_name,
        credentials: admission.credentials,
        cores: admission.peers,
    })
}

/// The cookie of a cluster with another name is wrong like any other; the name says more.
async fn explained(inner: &Inner, error: AdmissionError, addresses: &[String]) -> JoinError {
    let settings = &inner.settings;
    let is_about_cookie = matches!(
        &error,
        AdmissionError::Refused {
            refusal: AdmissionRefusal::WrongCookie,
            ..
        }
    );
    let (true, Some(cookie), Some(address)) =
        (is_about_cookie, &settings.cookie, addresses.first())
    else {
        return error.into();
    };
    let seeker = Prober {
        environment: &settings.environment,
        transport: &settings.transport,
        cookie,
        pki: settings.pki.as_ref(),
        cluster_name: &settings.cluster_name,
        expects: None,
        now: inner.surroundings.now(),
    };
    let Ok(socket) = inner.surroundings.bind_for_visit() else {
        return error.into();
    };
    match seeker.meet(address, socket, None).await {
        Err(ProbeError::Refused(ProbeRefusal::OtherCluster { name })) => JoinError::OtherCluster {
            core: address.clone(),
            found: name,
            configured: settings.cluster_name.clone(),
        },
        _ => error.into(),
    }
}

fn candidate(inner: &Inner, identity: &ReplicantIdentity) -> Result<Candidate, AdmissionError> {
    let settings = &inner.settings;
    let key = NodeKey::restore(identity.key.as_bytes())?;
    Ok(Candidate {
        id: identity.node,
        name: identity.name.clone(),
        roles: Roles::Replicant,
        key: *key.public().bytes(),
        addresses: settings.advertise.clone(),
        version: settings.version.clone(),
    })
}

/// An id and a key that no cluster has seen.
pub(crate) fn new_key(random: u128) -> Result<(NodeId, SecretKey), AdmissionError> {
    let key = NodeKey::generate()?;
    Ok((
        NodeId::drawn(random as u64),
        SecretKey::new(key.bytes().to_vec()),
    ))
}
