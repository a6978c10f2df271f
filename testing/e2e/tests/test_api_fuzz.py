"""Fuzzes the admin API with schemathesis, from its OpenAPI description. CI_SEED is the seed."""

import os
import subprocess

import pytest

from quorate_e2e.cluster import local_cluster

SECONDS = 60
CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_schema_conformance",
    "ignored_auth",
]


@pytest.fixture
def cluster(binary, private_network):
    """The node cannot reach the addresses that it is asked to join. A sole core cannot leave."""
    with local_cluster(binary, 1, 0) as cluster:
        cluster.start()
        yield cluster


def test_api_conforms_to_its_description(binary, cluster, scale):
    [node] = cluster.nodes
    seed = os.environ.get("CI_SEED", "1")
    created = node.query("api-key", "create", "--role=admin")
    command = [
        "schemathesis",
        "run",
        f"{node.url}/api/v1/openapi.json",
        f"--header=Authorization: Bearer {created['key']}",
        f"--checks={','.join(CHECKS)}",
        f"--seed={seed}",
        f"--max-time={round(SECONDS * scale)}",
        "--request-timeout=30",
        "--generation-database=none",
        "--suppress-health-check=all",
        "--continue-on-failure",
        "--no-color",
    ]
    environment = os.environ | {
        "FUZZ_KEY_ID": str(created["id"]),
        "QUORATE_API_KEY": created["key"],
        "SCHEMATHESIS_HOOKS": "quorate_e2e.api_fuzz_hooks",
        "no_proxy": "*",
    }
    status = subprocess.call(command, cwd=cluster.directory, env=environment)

    _, panic, details = node.log_file.read_text(errors="replace").partition("panicked")
    assert not panic, details[:1000]
    assert node.is_ready()
    # If the key no longer works, most requests may not have reached their handler.
    subprocess.check_output([binary, "--admin", node.url, "token", "list"], env=environment)
    assert status == 0, f"schemathesis failed; repeat the run with CI_SEED={seed}"
