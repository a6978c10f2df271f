//! What authentication has established about a connection.

use std::net::IpAddr;

use quorate_auth::Voucher;
use quorate_conf::CertificateName;
use quorate_model::access::{Client, Principal, Tenants, UserName, WillAuthor};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will as StoredWill;
use quorate_mqtt::message::Message;
use quorate_mqtt::session::Will;

use crate::util::content_hash;

#[derive(Debug)]
pub(crate) struct Identity {
    /// `None` for an anonymous client.
    pub(crate) principal: Option<Box<Principal>>,
    /// `None` unless a token or a backend has admitted the client.
    pub(crate) voucher: Option<Voucher>,
    /// Until the login has succeeded, the one that it claims, for diagnoses only.
    pub(crate) tenant: TenantId,
    /// `None` unless the client has presented a certificate while tenants were in use.
    pub(crate) authorities: Option<Box<Authorities>>,
    /// The listener's `certificate_name` at the login. `None` if it had no bearing on the principal.
    pub(crate) certificate_name: Option<CertificateName>,
    pub(crate) address: IpAddr,
    /// The listener's index in `Listeners`.
    pub(crate) listener: u16,
}

/// The CAs above a client's certificate, which an operator can move between tenants.
#[derive(Debug)]
pub(crate) struct Authorities {
    /// From the root down.
    key_hashes: Vec<[u8; 32]>,
    /// The tenant to which they bound the login.
    owner: Option<TenantId>,
}

impl Authorities {
    pub(crate) fn new(key_hashes: Vec<[u8; 32]>, tenants: &Tenants) -> Self {
        let owner = tenants.find_by_path(&key_hashes).map(|tenant| tenant.id);
        Self { key_hashes, owner }
    }

    pub(crate) fn have_owner(&self, tenants: &Tenants) -> bool {
        tenants.find_by_path(&self.key_hashes).is_some()
    }

    /// Whether they have changed hands since the login, other than to the client's own `tenant`.
    pub(crate) fn have_left(&self, tenant: TenantId, tenants: &Tenants) -> bool {
        let owner = tenants.find_by_path(&self.key_hashes).map(|owner| owner.id);
        owner != self.owner && owner != Some(tenant)
    }
}

impl Identity {
    pub(crate) const fn anonymous(address: IpAddr, listener: u16) -> Self {
        Self {
            principal: None,
            voucher: None,
            tenant: TenantId::DEFAULT,
            authorities: None,
            certificate_name: None,
            // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
            address: address.to_canonical(),
            listener,
        }
    }

    pub(crate) fn user(&self) -> Option<&UserName> {
        self.principal.as_ref().map(|principal| &principal.name)
    }

    /// Identifies the principal where the largest holder pays. All anonymous clients are one holder,
    /// because their number costs an attacker nothing. So are all clients of a tenant other than
    /// the default one.
    pub(crate) fn holder(&self) -> u64 {
        if let Some(key) = self.tenant.holder_key() {
            return key;
        }
        let name = self.user().map_or("", UserName::as_str);
        content_hash(name.as_bytes())
    }

    /// When the client's token or login expires, or its `certificate` if that is sooner.
    pub(crate) fn expires(&self, certificate: Option<Timestamp>) -> Option<Timestamp> {
        let grant = self.principal.as_deref().and_then(Principal::grant);
        let login = grant.and_then(|grant| grant.expires);
        login.into_iter().chain(certificate).min()
    }

    #[inline]
    pub(crate) fn client<'a>(&'a self, id: &'a ClientId) -> Client<'a> {
        Client {
            principal: self.principal.as_deref(),
            id: id.as_str(),
            address: self.address,
        }
    }

    pub(crate) fn will_author(&self, id: &ClientId, will: &Message) -> Box<WillAuthor> {
        let request = (will.topic(), will.meta().qos, will.meta().retain);
        Box::new(self.client(id).will_author(request))
    }

    /// The form in which the cluster stores this client's will.
    pub(crate) fn stored_will(&self, id: &ClientId, will: &Will, expiry_s: u32) -> StoredWill {
        StoredWill {
            author: Some(self.will_author(id, will.message())),
            ..will.to_stored(expiry_s)
        }
    }
}
