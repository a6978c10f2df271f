//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod first_starts;
mod mesh_mutants;
mod mesh_seeds;
mod mutants;
mod seeds;
mod tier_seeds;
