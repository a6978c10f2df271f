//! State shared by the operators of all machines: the desired and actual membership, pending admin
//! requests, and the join tokens issued so far.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::ClusterId;
use quorate_transport::JoinToken;

use crate::scenarios::membership::plan::Goal;

#[derive(Debug, Default)]
pub struct AdminState {
    /// The cluster that all machines are meant to join.
    pub target_cluster: Option<ClusterId>,
    /// The desired membership of each machine.
    pub goals: BTreeMap<u64, Goal>,
    /// The address of each running member of the target cluster, by machine.
    pub members: BTreeMap<u64, String>,
    /// Names of nodes waiting to be force-removed.
    pub pending_removals: Vec<NodeName>,
    /// The next step of the CA rotation in progress, if any.
    pub rotation: Option<RotationStep>,
    /// Keys of the acknowledged writes to the cluster's replicated key-value settings. Each
    /// setting's value equals its key.
    pub acked_keys: Vec<String>,
    /// Machines that aborted a join whose outcome was unknown. The cluster may still list a member
    /// under their name.
    aborted_joins: BTreeSet<u64>,
    /// Requests that their issuer has not picked up yet.
    token_requests: Vec<TokenRequest>,
    /// Issued tokens, by request ID.
    tokens: BTreeMap<u64, JoinToken>,
    /// For machines that share their next token with another machine, the ID of that token request.
    shared_requests: BTreeMap<u64, u64>,
    last_request_id: u64,
}

/// A CA rotation begins by adding a new CA and finishes by removing the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationStep {
    Begin,
    Finish,
}

/// A request for the member on machine `issuer` to create a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenRequest {
    pub id: u64,
    pub issuer: u64,
}

impl AdminState {
    pub fn goal(&self, machine: u64) -> Goal {
        self.goals
            .get(&machine)
            .copied()
            .unwrap_or(Goal::NonMember {
                forms_own_cluster: false,
            })
    }

    /// Makes both machines use the same token for their next join.
    pub fn share_token(&mut self, machines: [u64; 2]) {
        self.last_request_id += 1;
        for machine in machines {
            self.shared_requests.insert(machine, self.last_request_id);
        }
    }

    /// Asks `issuer` to create a token for `machine`, unless a shared one was already requested.
    /// Returns the request ID.
    pub fn request_token(&mut self, machine: u64, issuer: u64) -> u64 {
        let request_id = self.shared_requests.remove(&machine).unwrap_or_else(|| {
            self.last_request_id += 1;
            self.last_request_id
        });
        let is_issued = self.tokens.contains_key(&request_id);
        if !is_issued
            && !self
                .token_requests
                .iter()
                .any(|request| request.id == request_id)
        {
            self.token_requests.push(TokenRequest {
                id: request_id,
                issuer,
            });
        }
        request_id
    }

    /// The rotation step that `machine` should perform. Only the lowest-numbered member gets one.
    pub fn rotation_step_for(&self, machine: u64) -> Option<RotationStep> {
        let is_first = self.members.keys().next() == Some(&machine);
        self.rotation.filter(|_| is_first)
    }

    pub fn record_aborted_join(&mut self, machine: u64, name: NodeName) {
        self.aborted_joins.insert(machine);
        self.pending_removals.push(name);
    }

    /// Handles a "name taken" refusal: if the machine aborted an earlier join, that attempt holds
    /// the name, so its removal is queued.
    pub fn handle_name_taken(&mut self, machine: u64, name: NodeName) {
        if self.aborted_joins.contains(&machine) && !self.pending_removals.contains(&name) {
            self.pending_removals.push(name);
        }
    }

    pub fn take_token_request(&mut self, issuer: u64) -> Option<TokenRequest> {
        let index = self
            .token_requests
            .iter()
            .position(|request| request.issuer == issuer)?;
        Some(self.token_requests.remove(index))
    }

    pub fn store_token(&mut self, request_id: u64, token: JoinToken) {
        self.tokens.insert(request_id, token);
    }

    pub fn token(&self, request_id: u64) -> Option<JoinToken> {
        self.tokens.get(&request_id).cloned()
    }
}
