//! The diagnosis of a client: `/api/v1/diagnosis`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a client cannot connect, publish or receive, as far as the cluster can tell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// MQTT client ID.
    pub client: String,
    /// Most urgent first. An empty list says nothing about what is `unchecked`.
    pub findings: Vec<Finding>,
    /// What was examined, such as `refused logins`.
    pub checked: Vec<String>,
    /// What could not be examined, each with the reason.
    pub unchecked: Vec<String>,
    /// When the last of the responding nodes started, in RFC 3339 format; null if none responded.
    /// Earlier failures may be missing, because nodes remember them only in memory.
    pub recorded_since: Option<String>,
}

/// A present condition or a past failure of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// The kind of finding, such as `publish_denied` or `window_full`.
    pub name: String,
    /// How likely it is to be the client's present problem.
    pub severity: FindingSeverity,
    /// What was found.
    pub summary: String,
    /// What to do about it. Commands and configuration keys are in backquotes.
    pub action: String,
    /// A few of the cases. They contain text that clients have chosen.
    pub examples: Vec<FindingExample>,
    /// When and how often it happened; null for a present condition.
    pub occurrences: Option<Occurrences>,
}

/// `critical` for a failure that is recent or still holds, `warning` for a possible cause, and
/// `info` for context and for failures that the client has since overcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FindingSeverity {
    Critical,
    Warning,
    Info,
}

/// One case of a finding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FindingExample {
    /// The topic or filter, possibly truncated; null if there is none.
    pub topic: Option<String>,
    /// The particulars, such as a size and its limit; null if there are none.
    pub detail: Option<String>,
}

/// When and how often a failure happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Occurrences {
    /// Number of affected connections, filters or messages since `first`.
    pub count: u64,
    /// Time of the first that is counted, in RFC 3339 format.
    pub first: String,
    /// Time of the last, in RFC 3339 format.
    pub last: String,
    /// Name of the node that recorded the last.
    pub node: String,
    /// The remote IP address at that time; null if it is unknown.
    pub address: Option<String>,
}
