//! Abusive MQTT clients, for testing that one client cannot hurt the others. The harness's `abuse`
//! nemesis and `quorate-bench abuse` both run them, and each judges the effect on its own clients.
//!
//! An [`Attack`] runs one of the [`ABUSES`] until it is stopped, and then removes its sessions and
//! retained messages. Its clients reconnect whenever they are refused or disconnected.
//!
//! - `abuses`: the list of abuses, and the clients that each consists of.
//! - `abuser`: what those clients do, and the clean-up.
//! - `attack`: runs an abuse on its own thread.
//! - `client`: a minimal MQTT client that pipelines its requests.

mod abuser;
mod abuses;
mod attack;
mod client;

pub use self::abuser::TOPIC_ROOT;
pub use self::abuses::{ABUSES, Abuse, SILENT_CONNECTIONS};
pub use self::attack::{Attack, Counts};
pub use self::client::{Client, Endpoint, Event, Session};
