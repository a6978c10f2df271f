//! An invitation: the file with all that one host needs to join the cluster.
//!
//! It is a file so that its secrets appear in no output, command line or shell history. It has a
//! certificate for its own host only, and never the key of the CA or a key that the operator gave.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use quorate_admin::api::{Problem, Secret};
use quorate_conf::CoreAddress;
use quorate_core::{SystemClock, TimeSource};
use quorate_model::cluster::member::Roles;
use quorate_transport::JoinToken;
use serde::{Deserialize, Serialize};

use super::certificates::ServerCertificate;
use super::host::Host;

/// Far more than an invitation or a certificate chain has.
const MAX_INPUT_BYTES: u64 = 1 << 20;
const MB: u64 = 1_000_000;
/// The default of `sessions.min_free_disk`.
const DEFAULT_RESERVE_BYTES: u64 = 500 * MB;
/// For the cluster state and the first segments of the shards.
const EMPTY_CORE_BYTES: u64 = 64 * MB;
pub(super) const INVITE_HINT: &str = "create a new invitation on the first host: quorate setup invite --core NAME@HOST, or \
     --replicant NAME@HOST";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Invitation {
    /// `NAME@HOST[,ZONE]`
    pub(super) host: String,
    /// See `Host::moved_to`.
    pub(super) moved_to: Option<String>,
    pub(super) cluster_name: String,
    pub(super) cluster_id: String,
    /// The first is the core that wrote the invitation.
    pub(super) cores: Vec<String>,
    /// The size of the messages on the core that has the most, when the invitation was written.
    #[serde(default)]
    pub(super) stored_bytes: u64,
    pub(super) replicant_secret: Secret,
    /// `None` if the operator provides the certificates.
    pub(super) tls: Option<IssuedCertificate>,
    pub(super) admission: Admission,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct IssuedCertificate {
    pub(super) ca: String,
    pub(super) server: ServerCertificate,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "snake_case")]
pub(super) enum Admission {
    Core {
        serves_clients: bool,
        expires_ms: u64,
        token: Secret,
    },
    /// A replicant must be able to join again at any time, so it uses the replicant secret instead
    /// of a token that expires.
    Replicant,
}

impl Invitation {
    pub(super) fn to_text(&self) -> Result<String, Problem> {
        let body = toml::to_string(self).map_err(Problem::usage)?;
        Ok(format!(
            "# An invitation for `quorate setup join`. It contains secrets.\n{body}"
        ))
    }

    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        // The parser's error would quote a line, which may be a secret.
        let invitation: Self = toml::from_str(text).map_err(|_| damaged())?;
        let host = invitation.host()?;
        let is_core = |core: &String| core.parse::<CoreAddress>().is_ok();
        if invitation.cores.is_empty() || !invitation.cores.iter().all(is_core) {
            return Err(damaged());
        }
        if let Admission::Core { token, .. } = &invitation.admission {
            token.expose().parse::<JoinToken>().map_err(|_| damaged())?;
        }
        if let Some(tls) = &invitation.tls {
            let check = || {
                tls.server.validate()?;
                tls.server.verify(&tls.ca, host.name.host())
            };
            check().map_err(|problem| {
                problem.with_hint(format!("check this host's clock, or {INVITE_HINT}"))
            })?;
        }
        Ok(invitation)
    }

    pub(super) fn host(&self) -> Result<Host, Problem> {
        let mut host: Host = self.host.parse().map_err(|_| damaged())?;
        host.moved_to.clone_from(&self.moved_to);
        Ok(host)
    }

    pub(super) const fn roles(&self) -> Roles {
        match self.admission {
            Admission::Core {
                serves_clients: true,
                ..
            } => Roles::Both,
            Admission::Core { .. } => Roles::Core,
            Admission::Replicant => Roles::Replicant,
        }
    }

    /// Fails if a new core could not hold its copy. It would vote, but soon store nothing.
    pub(super) fn check_room(&self, free_bytes: u64) -> Result<(), Problem> {
        // A core keeps at most a quarter of its disk in reserve.
        let reserve = (self.stored_bytes / 3).min(DEFAULT_RESERVE_BYTES);
        let needed = self.stored_bytes.saturating_add(reserve + EMPTY_CORE_BYTES);
        if !self.roles().is_core() || free_bytes >= needed {
            return Ok(());
        }
        let error = format!(
            "a core of this cluster needs at least {} MB, but this host's data disk has {} MB \
             free; nothing was changed",
            needed.div_ceil(MB),
            free_bytes / MB
        );
        let hint = "give it as large a disk as the other cores have, or invite it as a replicant";
        Err(Problem::usage(error).with_hint(hint))
    }

    pub(super) fn token_id(&self) -> Option<String> {
        let Admission::Core { token, .. } = &self.admission else {
            return None;
        };
        let token = token.expose().parse::<JoinToken>().ok()?;
        Some(token.id.to_string())
    }

    pub(super) fn has_expired(&self) -> bool {
        let now_ms = SystemClock.now().get();
        matches!(self.admission, Admission::Core { expires_ms, .. } if expires_ms <= now_ms)
    }
}

/// Reads a file that the operator has named. `-` is stdin.
pub(super) fn read_input(path: &Path) -> Result<String, Problem> {
    let text = if path == Path::new("-") {
        io::read_to_string(io::stdin().take(MAX_INPUT_BYTES))
    } else {
        File::open(path).and_then(|file| io::read_to_string(file.take(MAX_INPUT_BYTES)))
    };
    text.map_err(|error| Problem::usage(format!("cannot read {}: {error}", path.display())))
}

fn damaged() -> Problem {
    Problem::usage("the invitation is empty, truncated or damaged")
        .with_hint(format!("copy it again, or {INVITE_HINT}"))
}
