//! Integration tests of the model crate, linked as one binary: frozen formats (`golden`), property
//! tests of the state machine (`laws`) and the absence of mutants in release builds (`mutants`).

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod golden;
mod laws;
mod mutants;
