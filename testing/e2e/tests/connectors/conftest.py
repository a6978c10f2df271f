"""The tests of a module share one node."""

import pytest

from quorate_e2e.rig import Rig, single_node
from quorate_e2e.servers import Pki, Webhook


@pytest.fixture(scope="module")
def overrides():
    """The settings of the module's nodes."""
    return []


@pytest.fixture(scope="module")
def cluster(binary, overrides):
    with single_node(binary, overrides) as node:
        yield node.cluster


@pytest.fixture
def rig(cluster, cleanup):
    [node] = cluster.nodes
    return Rig(node, cleanup)


@pytest.fixture
def webhook(cleanup):
    return cleanup.enter_context(Webhook())


@pytest.fixture(scope="session")
def wrong_ca():
    with Pki() as pki:
        yield pki.ca


@pytest.fixture
def mutual_tls(pki):
    """The options of a connector with a client certificate."""
    return {"tls_ca": pki.ca, "tls_cert": pki.client_cert, "tls_key": pki.client_key}
