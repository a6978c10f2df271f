//! Decides on which tenant a request may act.
//!
//! An operation is *scoped* if the OpenAPI document lists [`TenantParam`] for it. Any other
//! concerns the whole cluster, so a new operation is closed to tenants until it is declared.

use axum::http::request::Parts;
use axum::http::{Method, Uri};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::api::{Code, Identity, Problem, TenantParam};

pub(super) const PARAMETER: &str = "tenant";

/// Knows which operations are scoped.
#[derive(Debug)]
pub(super) struct Tenancy {
    /// All routes, because one that is not scoped can take precedence over one that is.
    routes: Vec<Route>,
}

#[derive(Debug)]
struct Route {
    /// `None` for a path parameter.
    segments: Vec<Option<String>>,
    scoped_methods: Vec<String>,
}

impl Route {
    fn new(template: &str, operations: &Value) -> Self {
        let literal = |segment: &str| (!segment.starts_with('{')).then(|| segment.to_owned());
        let operations = operations.as_object().into_iter().flatten();
        let scoped = operations.filter(|(_, operation)| lists_parameter(operation));
        Self {
            segments: template.split('/').map(literal).collect(),
            scoped_methods: scoped.map(|(method, _)| method.to_uppercase()).collect(),
        }
    }

    fn matches(&self, path: &[&str]) -> bool {
        let mut pairs = self.segments.iter().zip(path);
        self.segments.len() == path.len()
            && pairs.all(|(expected, found)| expected.as_ref().is_none_or(|text| text == found))
    }

    /// As in axum, a literal segment beats a parameter, from left to right.
    fn precedence(&self) -> Vec<bool> {
        self.segments.iter().map(Option::is_some).collect()
    }
}

pub(super) fn lists_parameter(operation: &Value) -> bool {
    let mut parameters = operation["parameters"].as_array().into_iter().flatten();
    parameters.any(|parameter| parameter["name"] == PARAMETER && parameter["in"] == "query")
}

impl Tenancy {
    pub(super) fn new(openapi: &Value) -> Self {
        let paths = openapi["paths"].as_object().into_iter().flatten();
        let routes = paths.map(|(template, operations)| Route::new(template, operations));
        Self {
            routes: routes.collect(),
        }
    }

    fn is_scoped(&self, head: &Parts) -> bool {
        // The handler of GET also serves HEAD.
        let method = if head.method == Method::HEAD {
            "GET"
        } else {
            head.method.as_str()
        };
        let path: Vec<&str> = head.uri.path().split('/').collect();
        let candidates = self.routes.iter().filter(|route| route.matches(&path));
        let route = candidates.max_by_key(|route| route.precedence());
        route.is_some_and(|route| route.scoped_methods.iter().any(|scoped| scoped == method))
    }

    /// Returns the name of the request's tenant, if its key or its query gives one. No refusal
    /// depends on whether a tenant exists. `is_public` means that the path needs no key.
    pub(super) fn select(&self, head: &Parts, is_public: bool) -> Result<TenantParam, Problem> {
        let named = named_tenant(&head.uri)?;
        let identity = head.extensions.get::<Identity>();
        let Some(own) = identity.and_then(|identity| identity.tenant.clone()) else {
            let is_default = (named.as_deref()).is_none_or(|name| name == TenantParam::DEFAULT);
            if !is_default && !self.is_scoped(head) {
                let error = "this operation concerns the whole cluster, and takes no tenant";
                return Err(
                    Problem::usage(error).with_hint("omit --tenant, and unset QUORATE_TENANT")
                );
            }
            return Ok(TenantParam { tenant: named });
        };
        if named.is_some_and(|named| named != own) {
            let error = format!("the caller is confined to the tenant `{own}`");
            return Err(Problem::new(Code::NotAllowed, error));
        }
        if !is_public && !self.is_scoped(head) {
            let error = format!("this operation is not available within the tenant `{own}`");
            return Err(
                Problem::new(Code::NotAllowed, error).with_hint("ask the cluster's operator")
            );
        }
        Ok(TenantParam { tenant: Some(own) })
    }
}

pub(super) fn named_tenant(uri: &Uri) -> Result<Option<String>, Problem> {
    let pairs = uri.query().unwrap_or_default().split('&');
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let own = pairs.filter(|(name, _)| *name == PARAMETER);
    let values: Vec<&str> = own.map(|(_, value)| value).collect();
    match values[..] {
        [] => Ok(None),
        [""] => Err(Problem::usage("`tenant` must not be empty")),
        [value] => Ok(Some(percent_decode_str(value).decode_utf8_lossy().into())),
        _ => Err(Problem::usage("`tenant` must be given only once")),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use serde_json::json;

    use super::*;
    use crate::api::AdminRole;

    /// `own` is the tenant to which the key is confined.
    fn select(own: Option<&str>, line: &str) -> Result<Option<String>, Code> {
        let scoped = json!({"parameters": [{"name": "tenant", "in": "query"}]});
        let tenancy = Tenancy::new(&json!({"paths": {
            "/users/{name}": {"get": scoped, "delete": {}},
            "/users/all": {"get": {}},
            "/users": {
                "delete": {"parameters": [
                    {"name": "name", "in": "query"},
                    {"name": "tenant", "in": "query"},
                ]},
                "post": scoped,
            },
            "/tenants/{tenant}": {"get": {"parameters": [{"name": "tenant", "in": "path"}]}},
        }}));
        let (method, uri) = line.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(uri);
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        head.extensions.insert(Identity {
            actor: String::from("test"),
            role: AdminRole::Admin,
            key_id: None,
            operator: None,
            expires: None,
            tenant: own.map(str::to_owned),
        });
        let selected = tenancy.select(&head, false);
        let selected = selected.map_err(|problem| problem.code)?;
        Ok(selected.tenant)
    }

    #[test]
    fn confined_key_reaches_only_declared_operations_of_its_tenant() {
        for line in ["GET /users/a", "HEAD /users/a", "GET /users/a?tenant=a%2Db"] {
            assert_eq!(select(Some("a-b"), line), Ok(Some("a-b".into())), "{line}");
        }
        for line in [
            "DELETE /users/a",
            "GET /users/all",
            "GET /users/a/more",
            "GET /tenants/a-b",
            "GET /unknown",
            "GET /users/a?tenant=other",
            "GET /users/a?tenant=default",
        ] {
            assert_eq!(select(Some("a-b"), line), Err(Code::NotAllowed), "{line}");
        }
    }

    #[test]
    fn change_with_an_unknown_parameter_is_refused() {
        for line in [
            "POST /users?Tenant=b",
            "POST /users?%74enant=b",
            "POST /users?name=a",
            "DELETE /users?name=a&tenant_id=b",
            "DELETE /users/a?dry_run",
        ] {
            assert_eq!(select(None, line), Err(Code::Usage), "{line}");
        }
        for line in [
            "POST /users?",
            "DELETE /users?name=a=b&tenant=b&",
            "DELETE /users/a?force=true&tenant=default",
            "GET /users/a?cache=1",
        ] {
            assert!(select(None, line).is_ok(), "{line}");
        }
    }

    #[test]
    fn operator_names_a_tenant_only_for_declared_operations() {
        assert_eq!(select(None, "GET /users/a"), Ok(None));
        assert_eq!(select(None, "GET /users/a?tenant=b"), Ok(Some("b".into())));
        assert!(select(None, "GET /users/all?tenant=default").is_ok());
        for line in [
            "GET /users/all?tenant=b",
            "GET /users/a?tenant",
            "GET /users/a?tenant=b&tenant=c",
        ] {
            assert_eq!(select(None, line), Err(Code::Usage), "{line}");
        }
    }
}
