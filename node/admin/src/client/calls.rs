//! The calls of [`AdminClient`]: one method per endpoint.

use hyper::{Method, StatusCode};

use super::{
    AdminClient, ClientError, IMPORT_TIMEOUT, JSON, Sink, Target, WRITE_TIMEOUT, escape,
    with_parameters,
};
use crate::api::*;

#[derive(serde::Serialize)]
struct NoParameters {}

/// Returns the path and query that request `page` of `list`.
fn paged(list: &str, page: &PageRequest) -> String {
    let path = format!("{list}?limit={}", page.limit);
    with_parameters(path, &[("from", page.from.as_deref())])
}

fn drain_path(node: Option<&str>) -> String {
    match node {
        Some(node) => format!("/api/v1/cluster/nodes/{}/drain", escape(node)),
        None => String::from("/api/v1/node/drain"),
    }
}

fn object_path(kind: ObjectType, name: &str) -> String {
    format!("/api/v1/{kind}s/{}", escape(name))
}

fn schema_path(name: &str) -> String {
    format!("/api/v1/schemas/{}", escape(name))
}

fn tenant_path(name: &str) -> String {
    format!("/api/v1/tenants/{}", escape(name))
}

fn with_test_options(path: String, test: TestOptions) -> String {
    with_parameters(path, &[("no_test", test.no_test.then_some("true"))])
}

fn dead_letters_path(kind: ObjectType, name: &str, id: Option<u64>) -> String {
    let object = object_path(kind, name);
    match id {
        Some(id) => format!("{object}/dead-letters/{id}"),
        None => format!("{object}/dead-letters"),
    }
}

fn with_selector(path: String, selector: &MessageSelector) -> String {
    let parameters = [
        ("user", selector.user.as_deref()),
        ("client", selector.client.as_deref()),
        ("reason", selector.reason.as_deref()),
    ];
    with_parameters(path, &parameters)
}

fn with_bulk_query(path: String, query: &BulkQuery) -> String {
    let parameters = [
        ("user", query.user.as_deref()),
        ("client", query.client.as_deref()),
        ("reason", query.reason.as_deref()),
        ("from", query.from.as_deref()),
    ];
    with_parameters(path, &parameters)
}

impl AdminClient {
    pub async fn find_rules(
        &self,
        filter: &RuleFilter,
        page: &PageRequest,
    ) -> Result<RulePage, ClientError> {
        let parameters = [
            ("user", filter.user.as_deref()),
            ("client", filter.client.as_deref()),
            ("group", filter.group.as_deref()),
        ];
        let path = with_parameters(paged("/api/v1/acl", page), &parameters);
        self.get(&path).await
    }

    pub async fn add_rule(&self, rule: &NewRule) -> Result<RuleCreated, ClientError> {
        self.post("/api/v1/acl", rule).await
    }

    pub async fn update_rule(
        &self,
        id: u64,
        update: &RuleUpdate,
    ) -> Result<RuleUpdated, ClientError> {
        let body = serde_json::to_vec(update).map_err(|error| self.invalid_response(error))?;
        let path = format!("/api/v1/acl/{id}");
        self.call(Method::PATCH, &path, body, WRITE_TIMEOUT).await
    }

    pub async fn remove_rule(&self, id: u64) -> Result<RuleRemoved, ClientError> {
        self.delete(&format!("/api/v1/acl/{id}")).await
    }

    /// Imports all rules in `text`, or none.
    pub async fn import_rules(
        &self,
        options: &RuleImport,
        text: String,
    ) -> Result<RulesImported, ClientError> {
        let format = options.format.as_str();
        let replace = options.replace;
        let path = format!("/api/v1/acl/import?format={format}&replace={replace}");
        self.post_text(&path, text).await
    }

    pub async fn check_acl(&self, check: &AclCheck) -> Result<AclCheckResult, ClientError> {
        let action = match check.action {
            CheckedAction::Publish => "publish",
            CheckedAction::Subscribe => "subscribe",
        };
        let qos = check.qos;
        let retain = check.retain;
        let path = with_parameters(
            format!("/api/v1/acl/check?action={action}&qos={qos}&retain={retain}"),
            &[
                ("topic", Some(check.topic.as_str())),
                ("group", check.group.as_deref()),
                ("user", check.user.as_deref()),
                ("client", check.client.as_deref()),
                ("address", check.address.as_deref()),
            ],
        );
        self.get(&path).await
    }

    pub async fn create_api_key(
        &self,
        request: &CreateApiKeyRequest,
    ) -> Result<NewApiKey, ClientError> {
        self.post("/api/v1/api-keys", request).await
    }

    pub async fn list_api_keys(&self) -> Result<Vec<ApiKeyInfo>, ClientError> {
        self.get("/api/v1/api-keys").await
    }

    pub async fn revoke_api_key(&self, id: &str) -> Result<(), ClientError> {
        // A secret pasted by mistake must not end up in a URL, which proxies log.
        if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let problem = Problem::usage("invalid API key ID")
                .with_hint("run `quorate api-key list` to see the IDs");
            return Err(ClientError::Problem(problem));
        }
        self.delete(&format!("/api/v1/api-keys/{id}")).await
    }

    pub async fn list_audit(&self, page: &PageRequest) -> Result<AuditPage, ClientError> {
        self.get(&paged("/api/v1/audit", page)).await
    }

    pub async fn list_bans(&self, page: &PageRequest) -> Result<BanPage, ClientError> {
        self.get(&paged("/api/v1/bans", page)).await
    }

    pub async fn ban(&self, request: &BanRequest) -> Result<(), ClientError> {
        self.post("/api/v1/bans", request).await
    }

    /// Lifts the ban on `subject`, which is `client:ID`, `user:NAME` or `address:IP`.
    pub async fn unban(&self, subject: &str) -> Result<(), ClientError> {
        let escaped = escape(subject);
        let path = format!("/api/v1/bans?subject={escaped}");
        let exchange = self.exchange(Method::DELETE, &path, JSON, Vec::new(), WRITE_TIMEOUT, None);
        let response = exchange.await?;
        // Release 0.3 takes the subject only in the path. A proxy may resolve a `..` there, and so
        // delete another object.
        let has_parent_segment = subject.split(['/', '\\']).any(|segment| segment == "..");
        let is_safe_in_path = !has_parent_segment || matches!(self.target, Target::Unix(_));
        if response.status == StatusCode::METHOD_NOT_ALLOWED && is_safe_in_path {
            return self.delete(&format!("/api/v1/bans/{escaped}")).await;
        }
        self.decode(&response)
    }

    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, ClientError> {
        self.get("/api/v1/cluster/upgrade").await
    }

    pub async fn session_shards(&self) -> Result<SessionShards, ClientError> {
        self.get("/api/v1/cluster/shards").await
    }

    pub async fn resize_log(&self, request: &ResizeRequest) -> Result<SessionShards, ClientError> {
        self.post("/api/v1/cluster/shards/resize", request).await
    }

    pub async fn scrub_report(&self) -> Result<ScrubReport, ClientError> {
        self.get("/api/v1/cluster/scrub").await
    }

    /// Returns the report from before the start.
    pub async fn start_scrub(&self) -> Result<ScrubReport, ClientError> {
        self.post("/api/v1/cluster/scrub", &NoParameters {}).await
    }

    pub async fn discard_lost(
        &self,
        request: &DiscardLostRequest,
    ) -> Result<LostMessages, ClientError> {
        self.post("/api/v1/cluster/scrub/discard", request).await
    }

    pub async fn finalize_upgrade(&self) -> Result<UpgradeStatus, ClientError> {
        self.post("/api/v1/cluster/upgrade/finalize", &NoParameters {})
            .await
    }

    /// Passes the consecutive parts of a backup file to `sink`. The caller must check that the file
    /// is complete.
    pub async fn backup(&self, sink: Sink<'_>) -> Result<(), ClientError> {
        self.post_long("/api/v1/backup", &NoParameters {}, Some(sink))
            .await
    }

    pub async fn backup_status(&self) -> Result<BackupStatus, ClientError> {
        self.get(LAST_BACKUP_PATH).await
    }

    pub async fn record_backup(&self) -> Result<BackupStatus, ClientError> {
        self.post(LAST_BACKUP_PATH, &NoParameters {}).await
    }

    pub async fn recovery_status(&self) -> Result<RecoveryStatus, ClientError> {
        self.call(Method::GET, RECOVERY_PATH, Vec::new(), WRITE_TIMEOUT)
            .await
    }

    pub async fn recover(&self, request: &RecoveryRequest) -> Result<DataSummary, ClientError> {
        self.post_long(RECOVERY_PATH, request, None).await
    }

    /// In this and the next two calls, `node` defaults to the responding node.
    pub async fn drain(
        &self,
        node: Option<&str>,
        request: &DrainRequest,
    ) -> Result<DrainStatus, ClientError> {
        self.post(&drain_path(node), request).await
    }

    pub async fn drain_status(&self, node: Option<&str>) -> Result<DrainStatus, ClientError> {
        self.get(&drain_path(node)).await
    }

    pub async fn stop_safety(&self, node: Option<&str>) -> Result<StopSafety, ClientError> {
        let path = String::from("/api/v1/node/safe-to-stop");
        self.get(&with_parameters(path, &[("node", node)])).await
    }

    pub async fn undrain(&self, node: Option<&str>) -> Result<DrainStatus, ClientError> {
        self.delete(&drain_path(node)).await
    }

    pub async fn rebalance(
        &self,
        request: &RebalanceRequest,
    ) -> Result<RebalanceStatus, ClientError> {
        self.post("/api/v1/cluster/rebalance", request).await
    }

    pub async fn rebalance_status(&self) -> Result<RebalanceStatus, ClientError> {
        self.get("/api/v1/cluster/rebalance").await
    }

    pub async fn cancel_rebalance(&self) -> Result<RebalanceStatus, ClientError> {
        self.delete("/api/v1/cluster/rebalance").await
    }

    pub async fn cluster_config(&self) -> Result<ClusterConfig, ClientError> {
        self.get("/api/v1/cluster/config").await
    }

    pub async fn set_config(&self, values: &ClusterConfig) -> Result<ConfigApplied, ClientError> {
        self.post("/api/v1/cluster/config", values).await
    }

    pub async fn unset_config(&self, key: &str) -> Result<ConfigApplied, ClientError> {
        self.delete(&format!("/api/v1/cluster/config/{}", escape(key)))
            .await
    }

    pub async fn reload_config(&self) -> Result<ConfigReloaded, ClientError> {
        self.post("/api/v1/node/reload", &NoParameters {}).await
    }

    /// Starts replacing the certificate authority (CA) that signs node certificates.
    pub async fn rotate_ca(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/cluster/ca/rotate").await
    }

    /// Completes the replacement that `rotate_ca` started: the cluster stops trusting the old CA.
    pub async fn finish_ca_rotation(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/cluster/ca/finish").await
    }

    pub async fn list_clients(&self, page: &PageRequest) -> Result<ClientPage, ClientError> {
        self.get(&paged("/api/v1/clients", page)).await
    }

    pub async fn show_client(&self, id: &str) -> Result<ClientInfo, ClientError> {
        self.get(&format!("/api/v1/clients/{}", escape(id))).await
    }

    /// Disconnects the client, and keeps its session.
    pub async fn kick_client(&self, id: &str) -> Result<ClientKicked, ClientError> {
        let path = format!("/api/v1/client/kick?id={}", escape(id));
        self.post(&path, &NoParameters {}).await
    }

    /// Deletes the client's session, and disconnects it.
    pub async fn drop_session(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/session?client={}", escape(id)))
            .await
    }

    pub async fn transfer_session(
        &self,
        request: &SessionTransfer,
    ) -> Result<Applied, ClientError> {
        self.post("/api/v1/session/transfer", request).await
    }

    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        self.get("/api/v1/cluster/status").await
    }

    /// Returns the last `limit` membership events, oldest first.
    pub async fn history(&self, limit: u32) -> Result<Vec<HistoryEvent>, ClientError> {
        self.get(&format!("/api/v1/cluster/history?limit={limit}"))
            .await
    }

    /// Removes a node that is down from the cluster.
    pub async fn force_leave(&self, name: &str) -> Result<(), ClientError> {
        let request = ForceLeaveRequest {
            name: name.to_owned(),
        };
        self.post("/api/v1/cluster/force-leave", &request).await
    }

    /// Returns the status of the node's automatic search for a cluster, or `None` if it is
    /// configured to join manually.
    pub async fn discovery(&self) -> Result<Option<DiscoveryStatus>, ClientError> {
        self.get("/api/v1/node/discovery").await
    }

    pub async fn set_discovery(&self, enabled: bool) -> Result<(), ClientError> {
        self.post("/api/v1/node/discovery", &DiscoveryRequest { enabled })
            .await
    }

    pub async fn login(&self, request: &LoginRequest) -> Result<NewApiKey, ClientError> {
        self.post("/api/v1/login", request).await
    }

    /// Revokes this client's key, which must come from [`AdminClient::login`].
    pub async fn logout(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/logout").await
    }

    pub async fn whoami(&self) -> Result<Identity, ClientError> {
        self.get("/api/v1/whoami").await
    }

    /// Creates a new cluster with the node as its only member.
    pub async fn init(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/node/init").await
    }

    /// Starts joining a cluster. Poll [`AdminClient::operation`] for progress.
    pub async fn join(&self, request: &JoinRequest) -> Result<(), ClientError> {
        self.post("/api/v1/node/join", request).await
    }

    /// Starts leaving the cluster. Poll [`AdminClient::operation`] for progress.
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.post_empty("/api/v1/node/leave").await
    }

    /// Returns the running or most recent `join` or `leave`, if any.
    pub async fn operation(&self) -> Result<Option<Operation>, ClientError> {
        self.get("/api/v1/node/operation").await
    }

    pub async fn create_tenant(&self, request: &TenantRequest) -> Result<TenantInfo, ClientError> {
        self.post("/api/v1/tenants", request).await
    }

    pub async fn list_tenants(&self, page: &PageRequest) -> Result<TenantPage, ClientError> {
        self.get(&paged("/api/v1/tenants", page)).await
    }

    pub async fn tenant(&self, name: &str) -> Result<TenantInfo, ClientError> {
        self.get(&tenant_path(name)).await
    }

    pub async fn list_former_cas(&self, page: &PageRequest) -> Result<FormerCaPage, ClientError> {
        self.get(&paged("/api/v1/former-cas", page)).await
    }

    pub async fn release_cas(&self, request: &ReleaseCasRequest) -> Result<Applied, ClientError> {
        self.post("/api/v1/former-cas/release", request).await
    }

    pub async fn update_tenant(
        &self,
        name: &str,
        request: &TenantRequest,
    ) -> Result<TenantInfo, ClientError> {
        let body = serde_json::to_vec(request).map_err(|error| self.invalid_response(error))?;
        self.call(Method::PATCH, &tenant_path(name), body, WRITE_TIMEOUT)
            .await
    }

    /// Returns when the deletion has begun. It has ended when the tenant is no longer found.
    pub async fn delete_tenant(&self, name: &str) -> Result<TenantInfo, ClientError> {
        self.delete(&tenant_path(name)).await
    }

    pub async fn add_operator(&self, request: &NewOperator) -> Result<OperatorInfo, ClientError> {
        self.post("/api/v1/operators", request).await
    }

    pub async fn list_operators(&self) -> Result<Vec<OperatorInfo>, ClientError> {
        self.get("/api/v1/operators").await
    }

    /// Also ends the operator's logins.
    pub async fn set_operator_password(
        &self,
        name: &str,
        password: Secret,
    ) -> Result<(), ClientError> {
        let path = format!("/api/v1/operators/{}/password", escape(name));
        self.post(&path, &OperatorPassword { password }).await
    }

    /// Also ends the operator's logins.
    pub async fn remove_operator(&self, name: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/operators/{}", escape(name)))
            .await
    }

    /// Returns whether the liveness probe succeeds.
    pub async fn is_alive(&self) -> Result<bool, ClientError> {
        let (is_alive, _) = self.probe("/livez").await?;
        Ok(is_alive)
    }

    /// Returns whether the node is ready, and a report with one line per health check.
    pub async fn readiness(&self) -> Result<(bool, String), ClientError> {
        self.probe("/readyz?verbose").await
    }

    pub async fn list_routes(&self, page: &PageRequest) -> Result<RoutePage, ClientError> {
        self.get(&paged("/api/v1/routes", page)).await
    }

    /// Lists the routes whose filter matches `topic`.
    pub async fn match_routes(
        &self,
        topic: &str,
        page: &PageRequest,
    ) -> Result<RoutePage, ClientError> {
        let path = paged("/api/v1/routes/match", page);
        self.get(&format!("{path}&topic={}", escape(topic))).await
    }

    pub async fn list_sessions(
        &self,
        page: &PageRequest,
    ) -> Result<PersistentSessionPage, ClientError> {
        self.get(&paged("/api/v1/sessions", page)).await
    }

    /// Lists the `limit` persistent sessions with the largest backlog of undelivered messages.
    pub async fn list_sessions_by_backlog(
        &self,
        limit: u32,
    ) -> Result<PersistentSessionPage, ClientError> {
        self.get(&format!("/api/v1/sessions/backlog?limit={limit}"))
            .await
    }

    pub async fn show_session(&self, client: &str) -> Result<PersistentSessionInfo, ClientError> {
        self.get(&format!("/api/v1/sessions/by-client/{}", escape(client)))
            .await
    }

    /// Deletes all persistent sessions of a principal.
    pub async fn drop_sessions(&self, user: &str) -> Result<SessionsDropped, ClientError> {
        self.delete(&format!("/api/v1/sessions?user={}", escape(user)))
            .await
    }

    /// Creates a join token, with which a new node can enter the cluster.
    pub async fn create_token(&self, request: CreateTokenRequest) -> Result<NewToken, ClientError> {
        self.post("/api/v1/tokens", &request).await
    }

    pub async fn list_tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        self.get("/api/v1/tokens").await
    }

    pub async fn revoke_token(&self, id: &str) -> Result<(), ClientError> {
        // The ID goes into the URL path, so it must not contain separators.
        let is_id_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if id.is_empty() || !id.bytes().all(is_id_byte) {
            let problem = Problem::usage("invalid token ID")
                .with_hint("run `quorate token list` to see the IDs");
            return Err(ClientError::Problem(problem));
        }
        self.delete(&format!("/api/v1/tokens/{id}")).await
    }

    pub async fn add_user(&self, user: &NewUser) -> Result<UserCreated, ClientError> {
        self.post("/api/v1/users", user).await
    }

    pub async fn update_user(&self, update: &UserUpdate) -> Result<Applied, ClientError> {
        self.post("/api/v1/users/update", update).await
    }

    pub async fn remove_user(&self, name: &str) -> Result<Applied, ClientError> {
        self.delete(&format!("/api/v1/users?name={}", escape(name)))
            .await
    }

    /// A purge can take as long as an import.
    pub async fn revoke_user(&self, request: &RevokeRequest) -> Result<UserRevoked, ClientError> {
        let body = serde_json::to_vec(request).map_err(|error| self.invalid_response(error))?;
        self.call(Method::POST, REVOCATIONS_PATH, body, IMPORT_TIMEOUT)
            .await
    }

    pub async fn reinstate_user(&self, request: &ReinstateRequest) -> Result<Applied, ClientError> {
        self.post("/api/v1/revocations/reinstate", request).await
    }

    pub async fn list_revocations(
        &self,
        page: &PageRequest,
    ) -> Result<RevocationPage, ClientError> {
        self.get(&paged(REVOCATIONS_PATH, page)).await
    }

    pub async fn release_delayed(
        &self,
        request: &ReleaseRequest,
    ) -> Result<DelayedReleased, ClientError> {
        self.post("/api/v1/delayed/release", request).await
    }

    /// Imports all users in `text`, or none.
    pub async fn import_users(
        &self,
        options: &UserImport,
        text: String,
    ) -> Result<UsersImported, ClientError> {
        let iterations = options.iterations.map(|count| count.to_string());
        let path = with_parameters(
            format!("/api/v1/users/import?format={}", options.format.as_str()),
            &[
                ("algorithm", options.algorithm.as_deref()),
                ("salt_position", options.salt_position.as_deref()),
                ("mac", options.mac.as_deref()),
                ("iterations", iterations.as_deref()),
            ],
        );
        self.post_text(&path, text).await
    }

    pub async fn find_clients(
        &self,
        filter: &ClientFilter,
        page: &PageRequest,
    ) -> Result<ClientPage, ClientError> {
        let connected = filter.connected.map(|connected| connected.to_string());
        let parameters = [
            ("search", filter.search.as_deref()),
            ("node", filter.node.as_deref()),
            ("connected", connected.as_deref()),
        ];
        let path = with_parameters(paged("/api/v1/clients", page), &parameters);
        self.get(&path).await
    }

    pub async fn list_disconnects(
        &self,
        client: Option<&str>,
        limit: u32,
    ) -> Result<DisconnectList, ClientError> {
        let path = format!("/api/v1/disconnects?limit={limit}");
        self.get(&with_parameters(path, &[("client", client)]))
            .await
    }

    pub async fn diagnose_client(
        &self,
        id: &str,
        address: Option<&str>,
    ) -> Result<Diagnosis, ClientError> {
        let parameters = [("client", Some(id)), ("address", address)];
        self.get(&with_parameters("/api/v1/diagnosis", &parameters))
            .await
    }

    pub async fn find_sessions(
        &self,
        search: Option<&str>,
        page: &PageRequest,
    ) -> Result<PersistentSessionPage, ClientError> {
        let path = paged("/api/v1/sessions", page);
        self.get(&with_parameters(path, &[("search", search)]))
            .await
    }

    pub async fn find_routes(
        &self,
        search: Option<&str>,
        page: &PageRequest,
    ) -> Result<RoutePage, ClientError> {
        let path = paged("/api/v1/routes", page);
        self.get(&with_parameters(path, &[("search", search)]))
            .await
    }

    pub async fn list_groups(
        &self,
        search: Option<&str>,
        page: &PageRequest,
    ) -> Result<GroupPage, ClientError> {
        let path = paged("/api/v1/groups", page);
        self.get(&with_parameters(path, &[("search", search)]))
            .await
    }

    pub async fn list_subscribers(
        &self,
        query: &SubscriberQuery,
    ) -> Result<SubscriberList, ClientError> {
        let limit = query.limit.map(|limit| limit.to_string());
        let parameters = [
            ("topic", query.topic.as_deref()),
            ("filter", query.filter.as_deref()),
            ("limit", limit.as_deref()),
        ];
        let path = with_parameters("/api/v1/subscribers", &parameters);
        self.get(&path).await
    }

    pub async fn list_retained(
        &self,
        filter: &RetainedFilter,
        page: &PageRequest,
    ) -> Result<RetainedPage, ClientError> {
        let parameters = [
            ("filter", filter.filter.as_deref()),
            ("search", filter.search.as_deref()),
        ];
        let path = with_parameters(paged("/api/v1/retained", page), &parameters);
        self.get(&path).await
    }

    pub async fn show_retained(&self, topic: &str) -> Result<RetainedMessage, ClientError> {
        let path = format!("/api/v1/retained/message?topic={}", escape(topic));
        self.get(&path).await
    }

    pub async fn show_retained_by_short_topic(
        &self,
        short_topic: &str,
    ) -> Result<RetainedMessage, ClientError> {
        let path = format!(
            "/api/v1/retained/message?short_topic={}",
            escape(short_topic)
        );
        self.get(&path).await
    }

    /// Deletes matching messages up to a time and count limit. Repeat while some are `remaining`.
    pub async fn delete_retained(&self, filter: &str) -> Result<RetainedDeleted, ClientError> {
        let path = format!("/api/v1/retained?filter={}", escape(filter));
        self.delete(&path).await
    }

    /// Deletes the message that has this `short_topic`.
    pub async fn delete_retained_by_short_topic(
        &self,
        short_topic: &str,
    ) -> Result<RetainedDeleted, ClientError> {
        let path = format!("/api/v1/retained?short_topic={}", escape(short_topic));
        self.delete(&path).await
    }

    pub async fn list_objects(
        &self,
        kind: ObjectType,
        search: Option<&str>,
        page: &PageRequest,
    ) -> Result<ObjectPage, ClientError> {
        let path = paged(&format!("/api/v1/{kind}s"), page);
        self.get(&with_parameters(path, &[("search", search)]))
            .await
    }

    pub async fn create_object(
        &self,
        kind: ObjectType,
        settings: &ObjectSettings,
        test: TestOptions,
    ) -> Result<ObjectInfo, ClientError> {
        let path = with_test_options(format!("/api/v1/{kind}s"), test);
        self.post(&path, settings).await
    }

    pub async fn show_object(
        &self,
        kind: ObjectType,
        name: &str,
    ) -> Result<ObjectInfo, ClientError> {
        self.get(&object_path(kind, name)).await
    }

    pub async fn update_object(
        &self,
        kind: ObjectType,
        name: &str,
        settings: &ObjectSettings,
        options: UpdateOptions,
    ) -> Result<ObjectInfo, ClientError> {
        let body = serde_json::to_vec(settings).map_err(|error| self.invalid_response(error))?;
        let parameters = [
            ("no_test", options.no_test.then_some("true")),
            ("reprocess", options.reprocess.then_some("true")),
        ];
        let path = with_parameters(object_path(kind, name), &parameters);
        self.call(Method::PATCH, &path, body, WRITE_TIMEOUT).await
    }

    pub async fn preview_sink_update(
        &self,
        name: &str,
        settings: &ObjectSettings,
    ) -> Result<EditPreview, ClientError> {
        let body = serde_json::to_vec(settings).map_err(|error| self.invalid_response(error))?;
        let path = format!("{}/preview", object_path(ObjectType::Sink, name));
        self.call(Method::POST, &path, body, WRITE_TIMEOUT).await
    }

    pub async fn test_rule(&self, test: &RuleTest) -> Result<RuleTestResult, ClientError> {
        self.post("/api/v1/rule-test", test).await
    }

    pub async fn list_schemas(&self) -> Result<Vec<SchemaInfo>, ClientError> {
        self.get("/api/v1/schemas").await
    }

    pub async fn create_schema(&self, schema: &NewSchema) -> Result<SchemaDetails, ClientError> {
        self.post("/api/v1/schemas", schema).await
    }

    pub async fn show_schema(&self, name: &str) -> Result<SchemaDetails, ClientError> {
        self.get(&schema_path(name)).await
    }

    pub async fn update_schema(
        &self,
        name: &str,
        update: &SchemaUpdate,
    ) -> Result<SchemaDetails, ClientError> {
        let body = serde_json::to_vec(update).map_err(|error| self.invalid_response(error))?;
        self.call(Method::PATCH, &schema_path(name), body, IMPORT_TIMEOUT)
            .await
    }

    pub async fn delete_schema(&self, name: &str) -> Result<(), ClientError> {
        self.delete(&schema_path(name)).await
    }

    pub async fn delete_object(&self, kind: ObjectType, name: &str) -> Result<(), ClientError> {
        self.delete(&object_path(kind, name)).await
    }

    /// Pauses or resumes a sink or source.
    pub async fn set_paused(
        &self,
        kind: ObjectType,
        name: &str,
        is_paused: bool,
    ) -> Result<ObjectInfo, ClientError> {
        let action = if is_paused { "pause" } else { "resume" };
        let path = format!("{}/{action}", object_path(kind, name));
        self.post(&path, &NoParameters {}).await
    }

    pub async fn rewind_sink(
        &self,
        name: &str,
        request: &RewindRequest,
    ) -> Result<ObjectInfo, ClientError> {
        let path = format!("{}/rewind", object_path(ObjectType::Sink, name));
        self.post(&path, request).await
    }

    pub async fn read_stream(
        &self,
        name: &str,
        query: &StreamQuery,
    ) -> Result<StreamPage, ClientError> {
        let limit = query.limit.map(|limit| limit.to_string());
        let parameters = [
            ("from", query.from.as_deref()),
            ("topic", query.topic.as_deref()),
            ("limit", limit.as_deref()),
            ("wait", query.wait.then_some("true")),
            ("skip_removed", query.skip_removed.then_some("true")),
        ];
        let path = format!("{}/messages", object_path(ObjectType::Stream, name));
        self.get(&with_parameters(path, &parameters)).await
    }

    pub async fn list_waiting_messages(
        &self,
        kind: ObjectType,
        name: &str,
        selector: &MessageSelector,
        page: &PageRequest,
    ) -> Result<StoredMessagePage, ClientError> {
        let path = format!("{}/messages", object_path(kind, name));
        self.get(&with_selector(paged(&path, page), selector)).await
    }

    /// Deletes messages of a stream, or waiting messages of a queue or sink.
    pub async fn purge_messages(
        &self,
        kind: ObjectType,
        name: &str,
        query: &BulkQuery,
    ) -> Result<BulkResult, ClientError> {
        let path = format!("{}/messages", object_path(kind, name));
        self.delete(&with_bulk_query(path, query)).await
    }

    pub async fn list_dead_letters(
        &self,
        kind: ObjectType,
        name: &str,
        selector: &MessageSelector,
        page: &PageRequest,
    ) -> Result<StoredMessagePage, ClientError> {
        let path = paged(&dead_letters_path(kind, name, None), page);
        self.get(&with_selector(path, selector)).await
    }

    pub async fn retry_matching_dead_letters(
        &self,
        kind: ObjectType,
        name: &str,
        query: &BulkQuery,
    ) -> Result<BulkResult, ClientError> {
        let path = format!("{}/matching/retry", dead_letters_path(kind, name, None));
        self.post(&with_bulk_query(path, query), &NoParameters {})
            .await
    }

    pub async fn purge_matching_dead_letters(
        &self,
        kind: ObjectType,
        name: &str,
        query: &BulkQuery,
    ) -> Result<BulkResult, ClientError> {
        let path = format!("{}/matching", dead_letters_path(kind, name, None));
        self.delete(&with_bulk_query(path, query)).await
    }

    /// `query` may have only `from`.
    pub async fn retry_all_dead_letters(
        &self,
        kind: ObjectType,
        name: &str,
        query: &BulkQuery,
    ) -> Result<BulkResult, ClientError> {
        let path = format!("{}/retry", dead_letters_path(kind, name, None));
        self.post(&with_bulk_query(path, query), &NoParameters {})
            .await
    }

    pub async fn retry_dead_letter(
        &self,
        kind: ObjectType,
        name: &str,
        id: u64,
    ) -> Result<MessageCount, ClientError> {
        let path = format!("{}/retry", dead_letters_path(kind, name, Some(id)));
        self.post(&path, &NoParameters {}).await
    }

    /// Deletes the dead letter `id`, or else all.
    pub async fn purge_dead_letters(
        &self,
        kind: ObjectType,
        name: &str,
        id: Option<u64>,
    ) -> Result<MessageCount, ClientError> {
        self.delete(&dead_letters_path(kind, name, id)).await
    }

    pub async fn list_delayed(
        &self,
        selector: &MessageSelector,
        page: &PageRequest,
    ) -> Result<StoredMessagePage, ClientError> {
        let path = paged("/api/v1/delayed", page);
        self.get(&with_selector(path, selector)).await
    }

    pub async fn cancel_matching_delayed(
        &self,
        query: &BulkQuery,
    ) -> Result<BulkResult, ClientError> {
        let path = String::from("/api/v1/delayed/matching");
        self.delete(&with_bulk_query(path, query)).await
    }

    /// `query` may have only `from`.
    pub async fn cancel_all_delayed(&self, query: &BulkQuery) -> Result<BulkResult, ClientError> {
        let path = String::from("/api/v1/delayed");
        self.delete(&with_bulk_query(path, query)).await
    }

    pub async fn cancel_delayed(&self, id: u64) -> Result<MessageCount, ClientError> {
        self.delete(&format!("/api/v1/delayed/{id}")).await
    }

    pub async fn export_declarations(&self) -> Result<Declarations, ClientError> {
        self.get("/api/v1/declarations").await
    }

    pub async fn apply_declarations(
        &self,
        text: String,
        options: ApplyOptions,
    ) -> Result<ApplyPlan, ClientError> {
        let path = format!(
            "/api/v1/declarations/import?dry_run={}&prune={}",
            options.dry_run, options.prune
        );
        self.post_text(&path, text).await
    }

    pub async fn publish(&self, request: &PublishRequest) -> Result<Published, ClientError> {
        self.post("/api/v1/publish", request).await
    }

    /// Starts or continues a trace, and returns its new events.
    pub async fn poll_trace(&self, request: &TraceRequest) -> Result<TraceBatch, ClientError> {
        self.post("/api/v1/trace", request).await
    }

    pub async fn stop_trace(&self, id: &str) -> Result<(), ClientError> {
        self.delete(&format!("/api/v1/trace/{}", escape(id))).await
    }

    pub async fn topology(&self) -> Result<Topology, ClientError> {
        self.get("/api/v1/cluster/topology").await
    }

    pub async fn alarms(&self) -> Result<Vec<Alarm>, ClientError> {
        self.get("/api/v1/cluster/alarms").await
    }

    pub async fn production_check(&self) -> Result<ProductionCheck, ClientError> {
        self.get(CHECK_PATH).await
    }

    pub async fn alarm_history(&self) -> Result<AlarmHistory, ClientError> {
        self.get("/api/v1/cluster/alarms/history").await
    }

    pub async fn search(&self, text: &str) -> Result<SearchResults, ClientError> {
        let path = with_parameters("/api/v1/search", &[("search", Some(text))]);
        self.get(&path).await
    }

    pub async fn rank_clients(
        &self,
        by: ClientMeasure,
        limit: u32,
    ) -> Result<ClientRanking, ClientError> {
        let by = match by {
            ClientMeasure::PublishedMessages => "published_messages",
            ClientMeasure::PublishedBytes => "published_bytes",
            ClientMeasure::DeliveredMessages => "delivered_messages",
            ClientMeasure::DeliveredBytes => "delivered_bytes",
            ClientMeasure::Queued => "queued",
        };
        let path = format!("/api/v1/traffic/clients?by={by}&limit={limit}");
        self.get(&path).await
    }

    pub async fn rank_topics(&self, limit: u32) -> Result<TopicRanking, ClientError> {
        let path = format!("/api/v1/traffic/topics?limit={limit}");
        self.get(&path).await
    }

    pub async fn poll_topic_tree(
        &self,
        request: &TopicTreeRequest,
    ) -> Result<TopicTree, ClientError> {
        self.post(TOPIC_TREE_PATH, request).await
    }

    /// Returns the samples that were taken after the Unix time `after_ms`.
    pub async fn stats(&self, after_ms: u64) -> Result<Stats, ClientError> {
        let path = format!("/api/v1/cluster/stats?after_ms={after_ms}");
        self.get(&path).await
    }

    /// Returns the configuration of the named node, or else of the responding one.
    pub async fn config(&self, node: Option<&str>) -> Result<NodeConfig, ClientError> {
        let path = with_parameters("/api/v1/config", &[("node", node)]);
        self.get(&path).await
    }

    pub async fn find_users(
        &self,
        search: Option<&str>,
        page: &PageRequest,
    ) -> Result<UserPage, ClientError> {
        let path = paged("/api/v1/users", page);
        self.get(&with_parameters(path, &[("search", search)]))
            .await
    }
}
