//! Authentication, authorisation and the protection of the admin API, on real processes.

mod mosquitto;
mod replicant_secret;
