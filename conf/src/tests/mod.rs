//! Tests of what an operator gets from the configuration: values, origins, errors and examples.

mod auth;
mod checks;
mod client_checks;
mod example;
mod fixture;
mod listeners;
mod live;
mod load;
mod mqtt;
mod show;
