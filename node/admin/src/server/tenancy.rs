//! Decides on which tenant a request may act.
//!
//! An operation is *scoped* if the OpenAPI document lists [`TenantParam`] for it. Any other
//! concerns the whole cluster, so a new operation is closed to tenants until it is declared.
//!
//! A request may have only the query parameters that the document lists. Otherwise a misspelt
//! `tenant` would redirect it to the default tenant, and a misspelt filter would select everything.

use std::collections::BTreeMap;

use axum::http::request::Parts;
use axum::http::{Method, Uri};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::api::{Code, Identity, Problem, TenantParam};

pub(super) const PARAMETER: &str = "tenant";

/// Every operation accepts these, because clients add them without regard to the operation.
const COMMON_PARAMETERS: [&str; 2] = [PARAMETER, "force"];

/// Every read accepts this, because the console also sends it for some lists that have no pages.
const COMMON_READ_PARAMETER: &str = "limit";

/// Knows the query parameters of each operation, and so which operations are scoped.
#[derive(Debug)]
pub(super) struct Tenancy {
    /// All routes, because one that is not scoped can take precedence over one that is.
    routes: Vec<Route>,
}

#[derive(Debug)]
struct Route {
    /// `None` for a path parameter.
    segments: Vec<Option<String>>,
    /// The names of the query parameters, by method in upper case.
    parameters: BTreeMap<String, Vec<String>>,
}

impl Route {
    fn new(template: &str, operations: &Value) -> Self {
        let literal = |segment: &str| (!segment.starts_with('{')).then(|| segment.to_owned());
        let mut parameters = BTreeMap::new();
        for (method, operation) in operations.as_object().into_iter().flatten() {
            parameters.insert(method.to_uppercase(), query_parameters(operation));
        }
        Self {
            segments: template.split('/').map(literal).collect(),
            parameters,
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

fn query_parameters(operation: &Value) -> Vec<String> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let in_query = parameters.filter(|parameter| parameter["in"] == "query");
    let names = in_query.filter_map(|parameter| parameter["name"].as_str());
    names.map(str::to_owned).collect()
}

pub(super) fn lists_parameter(operation: &Value) -> bool {
    let names = query_parameters(operation);
    names.iter().any(|name| name == PARAMETER)
}

impl Tenancy {
    pub(super) fn new(openapi: &Value) -> Self {
        let paths = openapi["paths"].as_object().into_iter().flatten();
        let routes = paths.map(|(template, operations)| Route::new(template, operations));
        Self {
            routes: routes.collect(),
        }
    }

    /// The query parameters of the request's operation, or `None` if there is no such operation.
    fn parameters(&self, head: &Parts) -> Option<&[String]> {
        // The handler of GET also serves HEAD.
        let method = if head.method == Method::HEAD {
            "GET"
        } else {
            head.method.as_str()
        };
        let path: Vec<&str> = head.uri.path().split('/').collect();
        let candidates = self.routes.iter().filter(|route| route.matches(&path));
        let route = candidates.max_by_key(|route| route.precedence())?;
        route.parameters.get(method).map(Vec::as_slice)
    }

    fn is_scoped(&self, head: &Parts) -> bool {
        let listed = self.parameters(head).unwrap_or_default();
        listed.iter().any(|name| name == PARAMETER)
    }

    /// Refuses a request that has an unknown query parameter. Like [`named_tenant`], it does not
    /// decode names.
    pub(super) fn check_query(&self, head: &Parts) -> Result<(), Problem> {
        let Some(listed) = self.parameters(head) else {
            // The router responds with 404 or 405.
            return Ok(());
        };
        let pairs = head.uri.query().unwrap_or_default().split('&');
        for pair in pairs.filter(|pair| !pair.is_empty()) {
            let name = pair.split_once('=').map_or(pair, |(name, _)| name);
            let is_listed = listed.iter().any(|known| known == name);
            let is_common = COMMON_PARAMETERS.contains(&name)
                || (head.method.is_safe() && name == COMMON_READ_PARAMETER);
            if !is_listed && !is_common {
                let hint = if listed.is_empty() {
                    String::from("this operation takes no query parameters")
                } else {
                    format!("this operation takes: {}", listed.join(", "))
                };
                let error = format!("unknown query parameter `{name}`");
                return Err(Problem::usage(error).with_hint(hint));
            }
        }
        Ok(())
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
        tenancy.check_query(&head).map_err(|problem| problem.code)?;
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
    fn request_with_an_unknown_parameter_is_refused() {
        for line in [
            "POST /users?Tenant=b",
            "POST /users?%74enant=b",
            "POST /users?name=a",
            "DELETE /users?name=a&tenant_id=b",
            "DELETE /users/a?dry_run",
            "DELETE /users?limit=1",
            "GET /users/a?tennant=b",
            "HEAD /users/all?name=a",
        ] {
            assert_eq!(select(None, line), Err(Code::Usage), "{line}");
        }
        for line in [
            "POST /users?",
            "DELETE /users?name=a=b&tenant=b&",
            "DELETE /users/a?force=true&tenant=default",
            "GET /users/a?force=true&tenant=b",
            "GET /users/all?limit=50",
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
