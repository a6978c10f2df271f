//! Integration tests of the model crate, linked as one binary: frozen formats (`golden`), property
//! tests of the cluster state machine (`laws`), and a check that the deliberate bugs used for
//! mutation testing are absent from release builds (`mutants`).

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod golden;
mod laws;
mod mutants;
