//! Authentication, authorisation and the protection of the admin API, on real processes.

mod access_file;
mod users_and_rules;
