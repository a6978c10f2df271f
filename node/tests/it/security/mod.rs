//! Authentication, authorisation and the protection of the admin API, on real processes.

mod access_file;
mod admin_api;
mod console_login;
mod credentials;
mod mosquitto;
mod mosquitto_conf;
mod oidc;
mod replicant_secret;
mod revocation;
mod tenant_admin;
mod users_and_rules;
