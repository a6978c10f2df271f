//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod golden;
mod laws;
mod planted;
