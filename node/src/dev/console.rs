//! Creates the link with which `quorate dev` logs its user in to the console.

use quorate_admin::api::{AdminRole, CreateApiKeyRequest, Secret};
use quorate_admin::{AdminClient, ClientError};

use super::plan::Plan;
use crate::terminal::{Output, one_line};

const KEY_NAME: &str = "quorate dev";
const KEY_TTL_S: u64 = 7 * 24 * 60 * 60;

/// Returns the console's URL, with a new admin key unless `core` fails to create one.
pub(super) async fn link(plan: &Plan, core: &AdminClient, output: &Output) -> Option<String> {
    // Prefer a replicant, whose console stays up when the user kills the leader.
    let url = plan.admin_url(plan.replicants.first().or(plan.cores.first())?);
    match replace_key(core).await {
        // Browsers do not send the fragment, so the key appears in no request line.
        Ok(key) => Some(format!("{url}/#key={}", one_line(key.expose()))),
        Err(error) => {
            output.warning(&format!("cannot create a key for the console: {error}"));
            output.hint("create one with `quorate api-key create --role admin`");
            Some(format!("{url}/"))
        }
    }
}

/// Revokes the keys of earlier runs in the same directory, and creates a new one.
async fn replace_key(core: &AdminClient) -> Result<Secret, ClientError> {
    for key in core.list_api_keys().await? {
        if key.name.as_deref() == Some(KEY_NAME) {
            core.revoke_api_key(&key.id).await?;
        }
    }
    let request = CreateApiKeyRequest {
        role: AdminRole::Admin,
        name: Some(KEY_NAME.to_owned()),
        ttl_s: Some(KEY_TTL_S),
    };
    Ok(core.create_api_key(&request).await?.key)
}
