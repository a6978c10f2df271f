//! Integration tests of the admin API server and client, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod api;
mod common;
mod hostile;
mod socket;
