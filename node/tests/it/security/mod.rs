//! Authentication, authorisation and the protection of the admin API, on real processes.

mod admin_api;
