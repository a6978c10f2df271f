"""MQTT users and rules in EMQX's tables, in a real PostgreSQL, directly and behind PgBouncer."""

import hashlib
import socket
import statistics
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager

import pytest

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, wait_until
from quorate_e2e.distant import delaying_proxy
from quorate_e2e.rig import single_node
from quorate_e2e.scenarios import Background
from quorate_e2e.servers import PgBouncer, Pki, Postgres, run
from quorate_e2e.storm import Storm

ACCEPTED, BAD_CREDENTIALS, NOT_AUTHORIZED, UNAVAILABLE = 0, 0x86, 0x87, 0x88
ERRORS = 'quorate_authentication_backend_errors_total{backend="postgres"}'
DEVICES = 10_000
FLOOD_ADDRESS = "127.2.0.1"

USER_QUERY = "SELECT password_hash, salt, is_superuser FROM mqtt_user WHERE username = ${username}"
ACL_QUERY = "SELECT * FROM mqtt_acl WHERE username = ${username} ORDER BY id;"
SCHEMA = f"""
CREATE EXTENSION pgcrypto;
CREATE TABLE mqtt_user (
    username text PRIMARY KEY, password_hash text, salt text, is_superuser boolean DEFAULT false
);
CREATE TYPE action AS ENUM ('publish', 'subscribe', 'all');
CREATE TYPE permission AS ENUM ('allow', 'deny');
CREATE TABLE mqtt_acl (
    id serial PRIMARY KEY, username varchar(255) NOT NULL, permission permission, action action,
    topic varchar(255) NOT NULL, qos text, retain smallint
);
CREATE INDEX ON mqtt_acl (username);

INSERT INTO mqtt_user (username)
SELECT 'device-' || n FROM generate_series(0, {DEVICES}) n
UNION VALUES ('alice'), ('root'), ('ruleless'), ('bad-rule');
UPDATE mqtt_user SET salt = md5(username), is_superuser = (username = 'root');
UPDATE mqtt_user SET password_hash = encode(digest('{mqtt.PASSWORD}' || salt, 'sha256'), 'hex');
INSERT INTO mqtt_user (username, password_hash) VALUES ('locked', NULL), ('bad-hash', 'xyz');

INSERT INTO mqtt_acl (username, permission, action, topic)
SELECT username, 'allow', 'all', 'devices/${{username}}/#' FROM mqtt_user
WHERE username LIKE 'device-%';
INSERT INTO mqtt_acl (username, permission, action, topic, qos, retain) VALUES
    ('alice', 'deny', 'all', 'own/+/secret', NULL, NULL),
    ('alice', 'deny', 'subscribe', 'eq own/#', NULL, NULL),
    ('alice', 'allow', 'all', 'own/${{username}}/#', NULL, NULL),
    ('alice', 'allow', 'publish', 'qos/low', '0,1', NULL),
    ('alice', 'allow', 'publish', 'qos/high', '2', NULL),
    ('alice', 'allow', 'publish', 'retain/no', NULL, 0),
    ('alice', 'allow', 'publish', 'retain/yes', NULL, 1),
    ('bad-rule', NULL, 'all', '#', NULL, NULL);
ANALYZE;
"""


@pytest.fixture(scope="module")
def postgres(pki):
    with Postgres(pki) as postgres:
        postgres.query(SCHEMA)
        yield postgres


@pytest.fixture(params=["direct", "pgbouncer"])
def server(request, postgres, cleanup):
    if request.param == "direct":
        return postgres
    return cleanup.enter_context(PgBouncer(postgres))


@pytest.fixture
def node(binary, cleanup):
    return cleanup.enter_context(single_node(binary, []))


def configure(node, **keys):
    pairs = [(f"auth.postgres.{key}", str(value)) for key, value in keys.items()]
    node.cli("config", "set", *(item for pair in pairs for item in pair))


def use(node, server, **keys):
    """Turns the authenticator on, in a running node."""
    defaults = {
        "servers": f"{HOST}:{server.port}",
        "database": "postgres",
        "password": server.password,
        "user_query": USER_QUERY,
        "acl_query": ACL_QUERY,
        "algorithm": "sha256",
        "salt_position": "suffix",
    }
    configure(node, **(defaults | keys))


def begin_login(node, user, password=mqtt.PASSWORD, source=HOST, client_id=""):
    stream = socket.create_connection((HOST, node.mqtt_port), mqtt.TIMEOUT, (source, 0))
    return mqtt.Client(node, client_id, user, password=password, stream=stream)


def reason_code(client):
    with client:
        return client.response(mqtt.CONNACK)[1]


def login(node, user, password=mqtt.PASSWORD, **options):
    return reason_code(begin_login(node, user, password, **options))


def log_in_at_once(node, count):
    """Returns the distinct reason codes."""
    clients = [begin_login(node, f"device-{n}") for n in range(count)]
    return {reason_code(client) for client in clients}


def wait_for_log(node, text):
    """A node writes its log in the background."""
    wait_until(f"the log has {text!r}", lambda: text in node.log_file.read_text())


def may_publish(client, topic):
    client.send_publish(topic, b"")
    return client.puback() != NOT_AUTHORIZED


def connections(postgres):
    sql = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'quorate'"
    return int(postgres.query(sql)[0][0])


@contextmanager
def locked_table(postgres):
    command = [postgres.programs / "psql", "--no-psqlrc", "--quiet", postgres.url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as psql:
        print("BEGIN; LOCK mqtt_user;", file=psql.stdin, flush=True)
        sql = "SELECT 1 FROM pg_locks WHERE relation = 'mqtt_user'::regclass AND mode LIKE '%Excl%'"
        wait_until("the table is locked", lambda: postgres.query(sql))
        yield


def test_users_and_rules_of_emqx_tables(node, server):
    use(node, server)
    for user, password, expected in [
        ("alice", mqtt.PASSWORD, ACCEPTED),
        ("alice", "wrong", BAD_CREDENTIALS),
        ("alice", "", BAD_CREDENTIALS),
        ("nobody", mqtt.PASSWORD, BAD_CREDENTIALS),
        ("locked", mqtt.PASSWORD, BAD_CREDENTIALS),
        ("' OR username = 'alice", mqtt.PASSWORD, BAD_CREDENTIALS),
        ("bad-rule", "wrong", BAD_CREDENTIALS),
        (None, None, NOT_AUTHORIZED),
    ]:
        assert login(node, user, password) == expected, (user, password)

    with mqtt.connect(node, "phone", user="alice") as alice:
        for topic in ["own/alice/a", "qos/low", "retain/no"]:
            assert may_publish(alice, topic), topic
        for topic in ["own/alice/secret", "own/bob/a", "qos/high", "retain/yes", "other"]:
            assert not may_publish(alice, topic), topic
        alice.subscribe("own/alice/#")
        with pytest.raises(mqtt.Refused):
            alice.subscribe("own/#")
    with mqtt.connect(node, "console", user="root") as root:
        assert may_publish(root, "own/alice/secret")
    with mqtt.connect(node, "sensor", user="ruleless") as ruleless:
        assert not may_publish(ruleless, "other")
        node.cli("acl", "add", "allow", "--action", "all", "--topic", "other")
        assert may_publish(ruleless, "other")

    node.cli("user", "revoke", "alice")
    assert login(node, "alice") != ACCEPTED
    assert server.password not in node.cli("config", "show", "--running")
    assert server.password not in node.log_file.read_text()


def test_unusable_row_is_diagnosed_and_costs_only_its_user(node, postgres):
    use(node, postgres)
    for user, reason in [("bad-rule", "permission is not"), ("bad-hash", "password_hash does not")]:
        assert login(node, user, client_id=user) == UNAVAILABLE
        shown = subprocess.run(
            node.command("client", "show", user), capture_output=True, text=True, check=False
        )
        assert reason in shown.stdout + shown.stderr
    assert login(node, "alice") == ACCEPTED
    assert node.metric(ERRORS) == 2


def test_every_algorithm_and_salt_position(node, postgres):
    password = "pässword"
    salt = "e378187547bf2d6f"
    [[bcrypt]] = postgres.query(f"SELECT crypt('{password}', gen_salt('bf', 5))")
    cases = [({"algorithm": "bcrypt"}, bcrypt)]
    salted = {"prefix": salt + password, "suffix": password + salt, "disable": password}
    for position, text in salted.items():
        cases.append(({"algorithm": "plain", "salt_position": position}, text))
        for name in ["md5", "sha", "sha256", "sha512"]:
            digest = hashlib.new("sha1" if name == "sha" else name, text.encode()).hexdigest()
            cases.append(({"algorithm": name, "salt_position": position}, digest))
    for mac in ["md5", "sha", "sha224", "sha256", "sha384", "sha512"]:
        name = "sha1" if mac == "sha" else mac
        key = hashlib.pbkdf2_hmac(name, password.encode(), salt.encode(), 100, 40).hex()
        cases.append(({"algorithm": "pbkdf2", "mac": mac, "iterations": 100}, key))

    use(node, postgres)
    for number, (keys, stored) in enumerate(cases):
        user = f"hashed-{number}"
        postgres.query(f"INSERT INTO mqtt_user VALUES ('{user}', '{stored}', '{salt}')")
        configure(node, **keys)
        assert login(node, user, password) == ACCEPTED, keys
        assert login(node, user, password + "x") == BAD_CREDENTIALS, keys


def test_columns_and_parameters_of_other_types(node, postgres):
    device = "0b3c4d5e-1111-2222-3333-444455556666"
    postgres.query(
        "CREATE TABLE typed (id uuid, network cidr, password_hash char(20), is_superuser smallint);"
        f"INSERT INTO typed VALUES ('{device}', '127.0.0.0/24', '{mqtt.PASSWORD}', 1)"
    )
    condition = "id = '${username}' AND network >>= ${peerhost} -- comment"
    query = f"SELECT *, id AS username FROM typed WHERE {condition}"
    use(node, postgres, user_query=query, algorithm="plain")
    with mqtt.connect(node, "typed", user=device) as superuser:
        assert may_publish(superuser, "any")
    assert login(node, device, source="127.0.1.1") == BAD_CREDENTIALS
    assert login(node, "not-a-uuid") == BAD_CREDENTIALS
    assert node.metric(ERRORS) == 0

    configure(node, user_query="SELECT id FROM typed WHERE id = ${username}")
    assert login(node, device) == UNAVAILABLE
    wait_for_log(node, "password_hash does not exist")


def test_user_name_must_be_spelled_as_in_its_row(node, postgres):
    device = "0b3c4d5e-1111-2222-3333-444455556666"
    postgres.query(
        "CREATE EXTENSION citext;"
        "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', "
        "deterministic = false)"
    )
    for kind, columns, name, variant in [
        ("uuid", "password_hash", device, device.upper()),
        ("bigint", "password_hash", "42", "042"),
        ("char(8)", "password_hash", "bob", "bob "),
        ("char(8)", "*", "bob", "bob".ljust(8)),
        ("citext", "*", "alice", "Alice"),
        ("citext", "password_hash", "alice", "Alice"),
        ("text COLLATE caseless", "password_hash", "alice", "Alice"),
    ]:
        postgres.query(
            "DROP TABLE IF EXISTS spelled;"
            f"CREATE TABLE spelled (username {kind}, password_hash text);"
            f"INSERT INTO spelled VALUES ('{name}', '{mqtt.PASSWORD}')"
        )
        query = f"SELECT {columns} FROM spelled WHERE username = ${{username}}"
        use(node, postgres, user_query=query, algorithm="plain")
        assert login(node, name) == ACCEPTED, kind
        assert login(node, variant) == NOT_AUTHORIZED, kind
        assert login(node, variant, "wrong") == BAD_CREDENTIALS, kind
    assert node.metric(ERRORS) == 0


def test_query_that_is_not_plain_must_return_the_user_name(node, postgres):
    source = "FROM mqtt_user WHERE username = lower(trim(${username}))"
    use(node, postgres, user_query=f"SELECT password_hash, salt {source}")
    assert login(node, "Alice") == UNAVAILABLE
    wait_for_log(node, "user_query must select the user's name AS username")

    configure(node, user_query=f"SELECT username::char(8), password_hash, salt {source}")
    assert login(node, "alice") == ACCEPTED
    for variant in ["Alice", "alice ", "alice".ljust(8)]:
        assert login(node, variant) == NOT_AUTHORIZED, variant


def test_client_id_that_names_a_client_must_be_spelled_as_in_its_row(node, postgres):
    postgres.query(
        "CREATE TABLE numbered (id bigint, password_hash text);"
        f"INSERT INTO numbered VALUES (42, '{mqtt.PASSWORD}')"
    )
    rules = "SELECT 'allow' AS permission, 'all' AS action, '#' AS topic"
    for columns in ["password_hash", "password_hash, (id) AS clientid"]:
        query = f"SELECT {columns} FROM numbered WHERE id = ${{clientid}}"
        use(node, postgres, user_query=query, acl_query=rules, algorithm="plain")
        assert login(node, "any", client_id="42") == ACCEPTED, columns
        assert login(node, "any", client_id="042") == NOT_AUTHORIZED, columns
    # The guide's form for a table that has no client IDs.
    query = "SELECT password_hash, ${clientid}::text AS clientid FROM numbered WHERE id = 42"
    use(node, postgres, user_query=query, acl_query=rules, algorithm="plain")
    assert login(node, "any", client_id="other") == ACCEPTED


def test_tenant_column_chooses_the_tenant(node, postgres):
    node.cli("tenant", "create", "acme")
    cases = {"'acme'": ACCEPTED, "'gone'": NOT_AUTHORIZED, "NULL": NOT_AUTHORIZED}
    for value, expected in cases.items():
        select = f"SELECT *, {value}::char(8) AS tenant FROM mqtt_user"
        condition = "username = ${username} AND ${tenant} = 'default'"
        use(node, postgres, user_query=f"{select} WHERE {condition}")
        assert login(node, "alice") == expected


def test_logins_recover_from_a_restart(node, postgres, server):
    use(node, server, timeout="3s")
    with mqtt.connect(node, "bystander", user="alice") as bystander:
        bystander.subscribe("own/alice/a")
        for stop in [postgres.stop, postgres.kill]:
            assert log_in_at_once(node, 50) == {ACCEPTED}
            stop()
            try:
                assert log_in_at_once(node, 300) == {UNAVAILABLE}
                bystander.publish("own/alice/a", b"still here")
                assert bystander.receive() == b"still here"
            finally:
                postgres.start()
            wait_until("logins work again", lambda: login(node, "alice") == ACCEPTED, 30)
        # No login notices a restart that falls between two of them.
        assert log_in_at_once(node, 50) == {ACCEPTED}
        server.kill()
        server.start()
        assert log_in_at_once(node, 50) == {ACCEPTED}
    assert node.metric(ERRORS) > 0


def test_client_is_disconnected_when_its_rows_change_but_not_by_an_outage(node, postgres):
    changes = {
        "deleted": "DELETE FROM mqtt_user",
        "reset": "UPDATE mqtt_user SET salt = 'other'",
        "narrowed": "UPDATE mqtt_acl SET topic = 'other'",
    }
    for user in changes:
        postgres.query(
            f"INSERT INTO mqtt_user SELECT '{user}', password_hash, salt FROM mqtt_user "
            "WHERE username = 'alice';"
            "INSERT INTO mqtt_acl (username, permission, action, topic) "
            f"VALUES ('{user}', 'allow', 'all', 'own/alice/a')"
        )
    use(node, postgres, recheck_interval="100ms")
    with ExitStack() as stack:
        clients = {}
        for user in [*changes, "alice"]:
            clients[user] = stack.enter_context(closing(mqtt.connect(node, user, user=user)))
        postgres.stop()
        try:
            wait_until("each client's lookup has failed", lambda: node.metric(ERRORS) >= 4)
        finally:
            postgres.start()
        for user, change in changes.items():
            assert may_publish(clients[user], "own/alice/a")
            postgres.query(f"{change} WHERE username = '{user}'")
            clients[user].wait_closed()
        assert may_publish(clients["alice"], "own/alice/a")


def test_will_is_published_only_if_the_changed_rows_allow_it(node, postgres):
    changes = {
        "will-deleted": "DELETE FROM mqtt_user",
        "will-locked": "UPDATE mqtt_user SET password_hash = NULL",
        "will-denied": "UPDATE mqtt_acl SET permission = 'deny'",
        "will-reset": "UPDATE mqtt_user SET salt = 'other'",
    }
    use(node, postgres, recheck_interval="100ms")
    with mqtt.connect(node, "watcher", user="root") as watcher:
        watcher.subscribe("wills")
        for user, change in changes.items():
            postgres.query(
                f"INSERT INTO mqtt_user SELECT '{user}', password_hash, salt FROM mqtt_user "
                "WHERE username = 'alice';"
                "INSERT INTO mqtt_acl (username, permission, action, topic) "
                f"VALUES ('{user}', 'allow', 'all', 'wills')"
            )
            will = ("wills", user.encode())
            with closing(mqtt.connect(node, user, user=user, will=will)) as client:
                postgres.query(f"{change} WHERE username = '{user}'")
                client.wait_closed()
        assert watcher.receive() == b"will-reset"


def test_nothing_stays_in_a_shared_session(node, postgres):
    with PgBouncer(postgres, {"default_pool_size": 1}) as pooler:
        use(node, pooler)
        assert log_in_at_once(node, 100) == {ACCEPTED}
        sql = (
            "SELECT count(*), current_setting('statement_timeout'), "
            "current_setting('transaction_read_only') FROM pg_prepared_statements"
        )
        assert run([postgres.programs / "psql", "-XAtc", sql, pooler.url]).strip() == "0|0|off"


def test_waiting_logins_learn_of_a_stall_in_time(node, postgres):
    """One at a time, these logins would wait for minutes."""
    run(node.command("user", "add", "stored", "--password-stdin"), input=mqtt.PASSWORD)
    use(node, postgres, timeout="2s", pool_size=1)
    with locked_table(postgres):
        assert log_in_at_once(node, 200) == {UNAVAILABLE}
        assert login(node, "stored") == ACCEPTED
    assert login(node, "alice") == ACCEPTED
    with socket.create_server((HOST, 0)) as silent:
        configure(node, servers=f"{HOST}:{silent.getsockname()[1]}")
        assert log_in_at_once(node, 200) == {UNAVAILABLE}


def test_pool_keeps_to_its_own_limit_and_to_that_of_the_server(node, postgres):
    use(node, postgres, pool_size=5)
    assert log_in_at_once(node, 200) == {ACCEPTED}
    assert 1 <= connections(postgres) <= 5

    postgres.query(
        f"CREATE ROLE limited LOGIN PASSWORD '{postgres.password}' CONNECTION LIMIT 3;"
        "GRANT SELECT ON mqtt_user, mqtt_acl TO limited"
    )
    configure(node, username="limited", pool_size=24)
    assert log_in_at_once(node, 200) == {ACCEPTED}


def test_server_is_verified(node, postgres, pki):
    use(node, postgres, ca=pki.ca)
    assert login(node, "alice") == ACCEPTED
    sql = "SELECT DISTINCT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)"
    assert postgres.query(f"{sql} WHERE application_name = 'quorate'") == [["t"]]
    with Pki() as other:
        configure(node, ca=other.ca)
        assert login(node, "alice") == UNAVAILABLE
    wait_for_log(node, "certificate")


@pytest.mark.parametrize("user", ["root", "nobody"])
def test_flood_does_not_delay_other_logins(node, postgres, report, user):
    """Each of the flood's queries takes a second, and it always has hundreds waiting."""
    pause = f"pg_sleep(CASE ${{peerhost}} WHEN '{FLOOD_ADDRESS}' THEN 1 ELSE 0 END)"
    query = f"SELECT u.* FROM {pause} LEFT JOIN mqtt_user u ON username = ${{username}}"
    use(node, postgres, user_query=query)
    assert log_in_at_once(node, 100) == {ACCEPTED}
    with ExitStack() as stack:
        flood = [begin_login(node, user, "wrong", FLOOD_ADDRESS) for _ in range(600)]
        for client in flood:
            stack.enter_context(closing(client))
        # By now, the requests that began before the first failure have ended.
        assert {reason_code(client) for client in flood[:60]} == {BAD_CREDENTIALS}
        seconds = []

        def time_login():
            started = time.monotonic()
            assert login(node, "alice") == ACCEPTED
            seconds.append(time.monotonic() - started)

        logins = Background("logins", time_login, 0.15)
        wait_until("there are enough samples", lambda: logins.error or len(seconds) >= 20)
        logins.stop()
        assert node.metric("quorate_authentication_pending") > 100
    median = statistics.median(seconds)
    report.add(f"logins beside a flood: median {median:.3f} s, maximum {max(seconds):.3f} s")


def test_fleet_logs_in_from_a_distant_database(node, postgres, report, scale):
    devices = min(DEVICES, int(DEVICES * scale))
    with (
        delaying_proxy(postgres.port, round_trip_ms=20) as address,
        Storm([node.mqtt_port], devices, logs_in=True) as storm,
    ):
        use(node, postgres, servers=address)
        seconds = storm.run(give_up=120)
        report.add(f"{storm.connected} devices in {seconds:.1f} s, {storm.refusals} refusals")
        report.require(storm.connected == devices, "some devices did not get in")
    assert node.metric(ERRORS) == 0
