"""Adjusts the requests that schemathesis generates."""

import os

import requests
import schemathesis


@schemathesis.hook
def before_call(_context, case, _kwargs):
    method = case.method.upper()
    # The API requires this header even without a body, which OpenAPI cannot express.
    if method == "POST" and case.media_type is None:
        case.headers["Content-Type"] = "application/json"
    # The fuzzer learns the ID of its own key from the list of keys, and must not revoke it.
    if method == "DELETE" and "/api-keys/" in case.path:
        for name, value in case.path_parameters.items():
            if str(value) == os.environ["FUZZ_KEY_ID"]:
                case.path_parameters[name] = "0"


@schemathesis.hook
def after_call(_context, case, response):
    # A draining node fails its readiness probe on purpose, so end each drain at once.
    is_drain = case.method.upper() == "POST" and case.path.endswith("/drain")
    if is_drain and response.status_code < 300:
        authorization = {"Authorization": response.request.headers["Authorization"]}
        requests.delete(response.request.url, headers=authorization, timeout=30).raise_for_status()
