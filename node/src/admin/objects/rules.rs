//! Helps to write a sink or source: `/api/v1/rule-test` and `/api/v1/connector-kinds`.

use axum::Json;
use axum::extract::State;
use quorate_admin::JsonBody;
use quorate_admin::api::{
    ConnectorKind, OptionInfo, Problem, RuleTest, RuleTestResult, TenantParam,
};
use quorate_connectors::{Input, KINDS, OptionSpec, RuleOutcome, Sample};
use quorate_core::{SystemClock, TimeSource};
use quorate_model::ids::TenantId;
use quorate_model::message_log::Author;
use quorate_model::object::SchemaRegistry;
use quorate_model::retained::QoS;
use quorate_model::topic::name::TopicName;
use utoipa_axum::routes;

use super::audience::local_tenants;
use super::catalog;
use super::settings::kind_info;
use crate::admin::access::blocking;
use crate::admin::local_node::{HandlerState, Router};
use crate::admin::scope::Scope;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(test_rule))
        .routes(routes!(list_connector_kinds))
}

/// Evaluate a rule on a sample message. Nothing is stored or sent.
#[utoipa::path(
    post, path = "/api/v1/rule-test", tag = "sinks and sources",
    params(TenantParam),
    request_body = RuleTest,
    responses((status = OK, body = RuleTestResult), Problem)
)]
async fn test_rule(
    State(node): HandlerState,
    scope: Scope,
    JsonBody(test): JsonBody<RuleTest>,
) -> Result<Json<RuleTestResult>, Problem> {
    let turn = node.rule_tests.acquire(scope.tenant).await?;
    let catalog = catalog::local(&node).unwrap_or_default();
    let tenants = local_tenants(&node).unwrap_or_default();
    let result = blocking(move || {
        let _turn = turn;
        let tenant_name = tenants.name_of(scope.tenant).unwrap_or_default();
        let node_name = node.config.node.name.as_str();
        evaluate(
            &test,
            scope.tenant,
            tenant_name,
            node_name,
            catalog.schemas(),
        )
    })
    .await?;
    Ok(Json(result))
}

/// The command line calls this directly, unless the rule needs the schemas of a cluster.
pub(crate) fn evaluate(
    test: &RuleTest,
    tenant: TenantId,
    tenant_name: &str,
    node: &str,
    schemas: &SchemaRegistry,
) -> Result<RuleTestResult, Problem> {
    let topic = TopicName::new(test.topic.as_str());
    let topic = topic.map_err(|error| Problem::usage(format!("invalid topic: {error}")))?;
    let sample = Sample {
        tenant,
        tenant_name,
        topic: topic.as_str(),
        payload: &test.payload_encoding.decode(&test.payload)?,
        qos: match test.qos {
            Some(0) => QoS::AtMostOnce,
            Some(1) | None => QoS::AtLeastOnce,
            Some(2) => QoS::ExactlyOnce,
            Some(_) => return Err(Problem::usage("the QoS must be 0, 1 or 2")),
        },
        author: Author {
            client_id: test.client.as_deref().or(Some("test-client")),
            principal: test.user.as_deref(),
        },
        time: SystemClock.now(),
        node,
    };
    let outcome = quorate_connectors::test_rule(&test.sql, sample, schemas);
    let outcome = outcome.map_err(|error| Problem::usage(format!("invalid rule: {error}")))?;
    Ok(result_info(outcome))
}

pub(super) fn result_info(outcome: RuleOutcome) -> RuleTestResult {
    let (outcome, output, reason) = match outcome {
        RuleOutcome::Output(json) => ("output", Some(json), None),
        RuleOutcome::OtherTopic => (
            "other_topic",
            None,
            Some("the topic matches no filter in FROM".into()),
        ),
        RuleOutcome::Filtered => (
            "filtered",
            None,
            Some("the WHERE condition is false".into()),
        ),
        RuleOutcome::NoElements => (
            "filtered",
            None,
            Some("the WHERE condition is false, or no element is selected".into()),
        ),
        RuleOutcome::DeadLetter(reason) => ("dead_letter", None, Some(reason)),
    };
    RuleTestResult {
        outcome: outcome.to_owned(),
        output,
        reason,
    }
}

/// List the kinds of sink and source, with their options.
#[utoipa::path(
    get, path = "/api/v1/connector-kinds", tag = "sinks and sources",
    params(TenantParam),
    responses((status = OK, body = Vec<ConnectorKind>), Problem)
)]
async fn list_connector_kinds() -> Json<Vec<ConnectorKind>> {
    let kinds = KINDS.iter().map(|kind| ConnectorKind {
        name: kind.name.to_owned(),
        direction: kind_info(kind.direction()),
        schemes: kind.schemes.iter().map(ToString::to_string).collect(),
        example_url: kind.example_url.to_owned(),
        options: kind.options().map(option_info).collect(),
    });
    Json(kinds.collect())
}

fn option_info(option: OptionSpec) -> OptionInfo {
    let input = match option.input {
        Input::Text => "text",
        Input::Switch => "switch",
        Input::List => "list",
        Input::File => "file",
    };
    OptionInfo {
        name: option.name.to_owned(),
        help: option.help.to_owned(),
        default: option.default.map(str::to_owned),
        secret: option.is_secret,
        input: input.to_owned(),
    }
}
