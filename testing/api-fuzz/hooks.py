"""Adjusts the requests that schemathesis generates."""

import os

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
