//! Users for authentication tests, stored in the test broker's cluster state.

use std::num::NonZeroU32;
use std::sync::Arc;

use data_encoding::BASE64;
use quorate_model::access::command::{AccessCommand, Edit};
use quorate_model::access::{PasswordHash, UserName};
use quorate_model::ids::TenantId;
use quorate_model::state::command::Command;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use ring::pbkdf2;

use super::{LocalControlPlane, TestBroker};

/// User names and passwords.
pub(crate) const USERS: [(&str, &str); 2] = [("alice", "pencil"), ("bob", "rubber")];

pub(crate) fn connect_as<'a>(
    version: Version,
    id: &'a str,
    user: &'a str,
    password: &'a str,
) -> Connect<'a> {
    Connect {
        user_name: Some(user),
        password: Some(password.as_bytes()),
        ..Connect::new(version, id)
    }
}

/// Starts a broker that knows `USERS`.
pub(crate) fn broker_with_users(allow_anonymous: bool) -> (TestBroker, Users) {
    let allow_anonymous = Some(allow_anonymous);
    let broker = TestBroker::with_config(|config| config.auth.allow_anonymous = allow_anonymous);
    let users = Users::add_to(&broker);
    (broker, users)
}

/// Like `broker_with_users(true)`, for tests of the shares of principals. These stay in the default
/// tenant, because any other counts as one principal.
pub(crate) fn broker_with_principals() -> (TestBroker, Users) {
    let broker = TestBroker::in_default_tenant(|config| config.auth.allow_anonymous = Some(true));
    let users = Users::add_to(&broker);
    (broker, users)
}

/// A hash in mosquitto's format. The time to check it is proportional to `iterations`.
pub(crate) fn mosquitto_hash(password: &str, iterations: u32) -> PasswordHash {
    let salt = b"twelve bytes";
    let mut key = [0; 64];
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA512;
    let count = NonZeroU32::new(iterations);
    pbkdf2::derive(
        algorithm,
        count.unwrap(),
        salt,
        password.as_bytes(),
        &mut key,
    );
    let salt = BASE64.encode(salt);
    let key = BASE64.encode(&key);
    PasswordHash::new(format!("$7${iterations}${salt}${key}"))
}

/// Changes the users of one broker.
pub(crate) struct Users {
    control_plane: Arc<LocalControlPlane>,
    tenant: TenantId,
}

impl Users {
    /// Adds `USERS`.
    pub(crate) fn add_to(broker: &TestBroker) -> Self {
        let users = Self {
            control_plane: Arc::clone(&broker.control_plane),
            tenant: broker.tenant,
        };
        for (name, password) in USERS {
            let hash = quorate_auth::password::hash(password.as_bytes());
            users.set(name, hash.unwrap());
        }
        users
    }

    /// Adds or replaces a user.
    pub(crate) fn set(&self, name: &str, password: PasswordHash) {
        self.edit(Edit::AddUser {
            name: UserName::in_tenant(self.tenant, name).unwrap(),
            password,
            is_superuser: false,
            replace: true,
        });
    }

    pub(crate) fn remove(&self, name: &str) {
        let name = UserName::in_tenant(self.tenant, name).unwrap();
        self.edit(Edit::RemoveUser { name });
    }

    fn edit(&self, edit: Edit) {
        let command = Command::Access(Box::new(AccessCommand::Edit(edit)));
        self.control_plane.commit(command);
    }
}
