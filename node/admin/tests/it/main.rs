//! Integration tests of the admin API server and client, linked as one binary.
//!
//! - `access`: keys, roles, public paths and imports.
//! - `api`: arguments and errors on their way between the client and a handler.
//! - `hostile`: malformed input, connection floods and cross-site requests from browsers.
//! - `socket`: the Unix socket's permissions and cleanup.
//! - `common`: a test server backed by a fake node.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod access;
mod api;
mod common;
mod hostile;
mod socket;
