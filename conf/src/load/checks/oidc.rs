//! Checks of `[admin.oidc]`.

use super::Findings;
use crate::diagnostics::Problem;
use crate::load::secrets::read_secret;
use crate::sections::admin::OidcConfig;

pub(super) fn check(oidc: &OidcConfig, findings: &mut Findings<'_>) {
    if oidc.issuer.is_none() {
        if *oidc != OidcConfig::default() {
            let problem = Problem::new("there is no provider to log in with").for_key("admin.oidc");
            findings
                .errors
                .push(problem.with_hint("set admin.oidc.issuer"));
        }
        return;
    }
    for (key, is_missing, hint) in [
        (
            "admin.oidc.client_id",
            oidc.client_id.is_none(),
            "register the console with the provider, and set the ID that it has there",
        ),
        (
            "admin.oidc.console_url",
            oidc.console_url.is_none(),
            "set it to the URL at which people open the console",
        ),
        (
            "admin.oidc.roles",
            oidc.roles.is_empty(),
            "give a role to at least one value of admin.oidc.role_claim",
        ),
    ] {
        if is_missing {
            findings.reject("admin.oidc.issuer", &format!("also requires {key}"), hint);
        }
    }
    findings.warn_of_plain_http(
        "admin.oidc.issuer",
        oidc.issuer.as_deref(),
        "anyone on the network path can read the client secret and forge a login",
    );
}

pub(super) fn check_files(oidc: &OidcConfig, findings: &mut Findings<'_>) {
    if let Some(ca) = &oidc.ca {
        findings.require_readable("admin.oidc.ca", ca);
    }
    let Some(secret) = &oidc.client_secret else {
        return;
    };
    match read_secret("secret", secret.reveal()) {
        Ok((_, warning)) => findings.warnings.extend(warning),
        Err(problem) => {
            let problem = problem.at("admin.oidc.client_secret", findings.origins);
            findings.errors.push(problem);
        }
    }
}
