//! Integration tests of the model crate, linked as one binary: frozen formats (`golden`,
//! `golden_v4`) and property tests of the cluster state machine (`laws`).

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod golden;
mod golden_v4;
mod laws;
mod samples;
