//! The client side of OpenID Connect's authorisation code flow, with PKCE and a nonce. It keeps no
//! state for a login, so one node can start it and another finish it. See
//! `docs/design/console-login.md`.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `provider` | The entry point: the URL that starts a login, and the exchange that ends it. |
//! | `metadata` | Fetches and caches the provider's endpoints and keys. |
//! | `claims` | Decides from an ID token's claims who logs in, and with which role. |
//! | `ticket` | The browser's secret, and the values that are derived from it. |
//! | `error` | Why a login fails. |

mod claims;
mod error;
mod metadata;
mod provider;
mod ticket;

pub use claims::{Entitlement, Verified};
pub use error::OidcError;
pub use provider::Provider;
pub use ticket::Ticket;
