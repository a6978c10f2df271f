//! Integration tests, linked as one binary.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod calls;
mod cancellation;
mod detours;
mod flows;
mod hostile;
mod refusals;
mod support;
