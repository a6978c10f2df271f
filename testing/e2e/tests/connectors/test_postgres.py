"""The PostgreSQL sink."""

import socket
import threading
from base64 import b64encode
from contextlib import suppress

import pytest

from quorate_e2e.cluster import HOST
from quorate_e2e.connectors import TIMEOUT_SECONDS
from quorate_e2e.rig import BINARY_PAYLOAD, numbered
from quorate_e2e.servers import Postgres


@pytest.fixture(scope="module")
def postgres(pki):
    with Postgres(pki) as server:
        yield server


def rule(rig, fields):
    return f'SELECT {fields} FROM "{rig.name}/#"'


def table_sink(rig, postgres, columns, fields, **options):
    postgres.query(f"CREATE TABLE {rig.name} ({columns})")
    return rig.sink(postgres.url, table=rig.name, sql=rule(rig, fields), **options)


def read_rows(rig, postgres, columns="*"):
    return postgres.query(f"SELECT {columns} FROM {rig.name} ORDER BY 1")


def test_default_table_holds_any_payload(rig, postgres):
    sink = rig.sink(postgres.url)
    rig.deliver(sink, "grüße", "", BINARY_PAYLOAD, b"a\0b", UserProperty=("unit", "C"))
    rig.assert_dead_letters(sink)
    rows = postgres.query("SELECT payload_encoding, payload FROM mqtt_messages ORDER BY id")
    encoded = [["base64", b64encode(data).decode()] for data in (BINARY_PAYLOAD, b"a\0b")]
    assert rows == [["plain", "grüße"], ["plain", ""], *encoded]
    rows = postgres.query(
        "SELECT DISTINCT topic, clientid, qos, pub_props #>> '{User-Property,unit}', "
        "abs(extract(epoch FROM now() - publish_received_at)) < 600 FROM mqtt_messages"
    )
    assert rows == [[rig.topic, rig.name, "1", "C", "t"]]


def test_default_table_holds_correlation_data_with_nul(rig, postgres):
    sink = rig.sink(postgres.url, table=rig.name)
    rig.deliver(sink, "request", CorrelationData=b"\0\0\0\1")
    rig.assert_dead_letters(sink)
    assert read_rows(rig, postgres, "payload") == [["request"]]


def test_rule_fills_typed_columns(rig, postgres):
    # A column's name, its type, the JSON value, and how PostgreSQL prints it.
    cases = [
        ("whole", "integer", 7, "7"),
        ("big", "bigint", 2**53 + 1, "9007199254740993"),
        ("fraction", "float8", 21.5, "21.5"),
        ("flag", "boolean", True, "t"),
        ("millis", "timestamptz", 1_700_000_000_123, "2023-11-14 22:13:20.123+00"),
        ("seconds", "timestamptz", 1_700_000_000, "2023-11-14 22:13:20+00"),
        ("document", "jsonb", {"a": [1]}, '{"a": [1]}'),
        ("tags", "text[]", ["a", 'b,"c'], '{a,"b,\\"c"}'),
        ("raw", "bytea", "ab", "\\x6162"),
        ("code", "char(3)", "abc", "abc"),
        ("absent", "integer", None, ""),
    ]
    names, types, values, printed = zip(*cases)
    columns = ", ".join(f"{name} {kind}" for name, kind in zip(names, types))
    sink = table_sink(
        rig, postgres, columns, ", ".join(f"payload.{name} AS {name}" for name in names)
    )
    rig.deliver(sink, "not JSON", dict(zip(names, values)))
    rig.assert_dead_letters(sink, "^rule: ")
    assert read_rows(rig, postgres) == [list(printed)]


def test_sql_in_a_value_or_table_name_is_not_executed(rig, postgres):
    attacks = [f"'); DROP TABLE {rig.name}; --", '"},{"\\', "$1", "NULL"]
    rig.deliver(table_sink(rig, postgres, "n serial, payload text", "payload"), *attacks)
    table = f"other (a int); DROP TABLE {rig.name}; --"
    rig.assert_refused("identifier", postgres.url, table=table)
    assert [payload for _, payload in read_rows(rig, postgres)] == attacks


def test_rejected_rows_become_dead_letters(rig, postgres):
    sink = table_sink(
        rig,
        postgres,
        "id text PRIMARY KEY, code varchar(3) UNIQUE, n integer NOT NULL CHECK (n > 0)",
        "id, payload.code AS code, payload.n AS n",
    )
    by_sqlstate = {
        "22001": {"code": "too long", "n": 1},
        "23514": {"code": "b", "n": -1},
        "23505": {"code": "a", "n": 2},
        "23502": {"code": "c"},
        "22P02": {"code": "d", "n": "text"},
    }
    rig.deliver(sink, {"code": "a", "n": 1}, *by_sqlstate.values(), {"code": "z", "n": 3})
    assert read_rows(rig, postgres, "code, n") == [["a", "1"], ["z", "3"]]
    rig.assert_dead_letters(sink, *by_sqlstate)


def test_domain_is_filled_like_its_base_type(rig, postgres):
    # A column's name, its domain's base type, the JSON value, and how PostgreSQL prints it.
    cases = [
        ("raw", "bytea", "ab", "\\x6162"),
        ("seconds", "timestamptz", 1_700_000_000, "2023-11-14 22:13:20+00"),
        ("document", "jsonb", "on", '"on"'),
        ("tags", "text[]", ["a", "b"], "{a,b}"),
        ("nested", f"{rig.name}_raw", "ab", "\\x6162"),
        ("items", f"{rig.name}_nested[]", ["ab"], '{"\\\\x6162"}'),
    ]
    names, bases, values, printed = zip(*cases)
    for name, base in zip(names, bases):
        postgres.query(f"CREATE DOMAIN {rig.name}_{name} AS {base}")
    columns = ", ".join(f"{name} {rig.name}_{name}" for name in names)
    fields = ", ".join(f"payload.{name} AS {name}" for name in names)
    sink = table_sink(rig, postgres, columns, fields)
    rig.deliver(sink, dict(zip(names, values)))
    rig.assert_dead_letters(sink)
    assert read_rows(rig, postgres) == [list(printed)]


def test_value_that_does_not_fit_a_domain_becomes_a_dead_letter(rig, postgres):
    code = f"{rig.name}_code"
    postgres.query(
        f"CREATE DOMAIN {code} AS varchar(3); "
        f"CREATE DOMAIN {code}_checked AS {code} CHECK (VALUE <> 'bad')"
    )
    columns = f"a {code}, b {code}_checked, c {code}_checked[]"
    sink = table_sink(rig, postgres, columns, "payload.a AS a, payload.b AS b, payload.c AS c")
    too_long = [{"a": "long"}, {"b": "long"}, {"c": ["long"]}]
    forbidden = [{"b": "bad"}, {"c": ["bad"]}]
    rig.deliver(sink, *too_long, *forbidden, {"a": "x", "b": "y", "c": ["z"]})
    assert read_rows(rig, postgres) == [["x", "y", "{z}"]]
    rig.assert_dead_letters(sink, *["22001"] * 3, *["23514"] * 2)


def test_syntax_error_in_a_value_becomes_a_dead_letter(rig, postgres):
    sink = table_sink(rig, postgres, "v tsvector", "payload AS v")
    rig.deliver(sink, "'unclosed", "fine")
    assert read_rows(rig, postgres, "v") == [["'fine'"]]
    rig.assert_dead_letters(sink, "42601")


def test_too_long_ltree_label_becomes_a_dead_letter(rig, postgres):
    postgres.query("CREATE EXTENSION IF NOT EXISTS ltree")
    sink = table_sink(rig, postgres, "v ltree", "payload AS v")
    rig.deliver(sink, "a" * 1001, "a.b")
    assert read_rows(rig, postgres, "v") == [["a.b"]]
    rig.assert_dead_letters(sink, "42622")


def limited_user(rig, postgres, attributes=""):
    """Returns the URL of a user that owns nothing, and may use the test's table."""
    postgres.query(
        f"CREATE USER {rig.name} PASSWORD '{postgres.password}' {attributes}; "
        f"GRANT ALL ON {rig.name} TO {rig.name}"
    )
    return postgres.url.replace(f"//{postgres.username}:", f"//{rig.name}:")


def test_bad_rows_are_isolated_in_one_transaction_and_in_order(rig, postgres):
    # `found` is also a variable of PL/pgSQL.
    columns = "n serial, found integer CHECK (found % 35 > 0), tx bigint DEFAULT txid_current()"
    sink = table_sink(rig, postgres, columns, "payload AS found")
    rig.deliver(sink, *numbered(106), b"1\0")
    _, values, transactions = zip(*read_rows(rig, postgres))
    assert list(values) == [str(number) for number in range(106) if number % 35]
    assert len(set(transactions)) == 1
    rig.assert_dead_letters(sink, *["23514"] * 4, r"U\+0000")


@pytest.mark.parametrize(
    "setup",
    [
        "ALTER TABLE {0} ADD UNIQUE (payload) INITIALLY DEFERRED; INSERT INTO {0} VALUES (2)",
        "ALTER TABLE {0} ADD CHECK (payload <> 2); REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC",
        "ALTER TABLE {0} ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON {0} USING (payload <> 2)",
    ],
    ids=["deferred", "no-plpgsql", "row-security"],
)
def test_bad_row_is_found_under_restrictions(rig, postgres, cleanup, setup):
    cleanup.callback(postgres.query, "GRANT USAGE ON LANGUAGE plpgsql TO PUBLIC")
    postgres.query(f"CREATE TABLE {rig.name} (payload integer); {setup.format(rig.name)}")
    sink = rig.sink(limited_user(rig, postgres), table=rig.name, sql=rule(rig, "payload"))
    rig.deliver(sink, "1", "2", "3")
    assert [row for row in read_rows(rig, postgres) if row != ["2"]] == [["1"], ["3"]]
    rig.assert_dead_letters(sink, "violates")


@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        ("DROP TABLE {0}", "CREATE TABLE {0} (payload text); GRANT ALL ON {0} TO {0}"),
        ("REVOKE INSERT ON {0} FROM {0}", "GRANT INSERT ON {0} TO {0}"),
        ("ALTER TABLE {0} ADD n serial", "GRANT USAGE ON {0}_n_seq TO {0}"),
    ],
    ids=["table", "privilege", "sequence"],
)
def test_messages_wait_for_a_missing_table_or_privilege(rig, postgres, fault, repair):
    postgres.query(f"CREATE TABLE {rig.name} (payload text)")
    sink = rig.sink(limited_user(rig, postgres), table=rig.name, sql=rule(rig, "payload"))
    postgres.query(fault.format(rig.name))
    rig.publish(*numbered(5))
    sink.wait_until("keeps failing", lambda: sink.worker()["failures"] >= 3)
    postgres.query(repair.format(rig.name))
    sink.wait_drained()
    assert len(read_rows(rig, postgres)) == 5
    rig.assert_dead_letters(sink)


@pytest.mark.parametrize(
    ("fault", "repair", "column"),
    [
        ("RENAME qos TO level", "RENAME level TO qos", "level"),
        # The sink's statement stays valid, so only its rows fail.
        ("ADD site text NOT NULL", "ALTER site SET DEFAULT 'a'", "site"),
    ],
    ids=["renamed", "added"],
)
def test_messages_wait_for_a_mandatory_column_that_is_not_filled(
    rig, postgres, fault, repair, column
):
    sink = rig.sink(postgres.url, table=rig.name)
    rig.deliver(sink, "first")
    postgres.query(f"TRUNCATE {rig.name}; ALTER TABLE {rig.name} {fault}")
    rig.publish(*numbered(5))
    sink.wait_until("names the column", lambda: f"`{column}`" in str(sink.worker()))
    postgres.query(f"ALTER TABLE {rig.name} {repair}")
    sink.wait_drained()
    assert len(read_rows(rig, postgres)) == 5
    rig.assert_dead_letters(sink)


def test_mandatory_column_that_is_not_filled_is_refused(rig, postgres):
    postgres.query(f"CREATE TABLE {rig.name} (id text, payload text, site text NOT NULL)")
    rig.assert_refused("`site`", postgres.url, table=rig.name)


def test_column_of_a_nested_not_null_domain_is_mandatory(rig, postgres):
    postgres.query(
        f"CREATE DOMAIN {rig.name}_inner AS text NOT NULL; "
        f"CREATE DOMAIN {rig.name}_outer AS {rig.name}_inner; "
        f"CREATE TABLE {rig.name} (id text, payload text, site {rig.name}_outer)"
    )
    rig.assert_refused("`site`", postgres.url, table=rig.name)


@pytest.mark.parametrize(
    "setup",
    [
        "CREATE TABLE {0} (id text, payload text, n int GENERATED ALWAYS AS IDENTITY)",
        "CREATE DOMAIN {0}_n int DEFAULT 1; "
        "CREATE TABLE {0} (id text, payload text, n {0}_n NOT NULL)",
        "CREATE TABLE {0} (id text, payload text, n int NOT NULL) PARTITION BY LIST (id); "
        "CREATE TABLE {0}_all PARTITION OF {0} DEFAULT; "
        "CREATE FUNCTION {0}_fill() RETURNS trigger LANGUAGE plpgsql "
        "AS 'BEGIN NEW.n := 1; RETURN NEW; END'; "
        "CREATE TRIGGER fill BEFORE INSERT ON {0}_all FOR EACH ROW EXECUTE FUNCTION {0}_fill()",
    ],
    ids=["identity", "domain", "trigger"],
)
def test_server_may_fill_a_mandatory_column(rig, postgres, setup):
    postgres.query(setup.format(rig.name))
    rig.deliver(rig.sink(postgres.url, table=rig.name), "reading")
    assert read_rows(rig, postgres, "payload, n") == [["reading", "1"]]


def test_connection_limit_rejects_no_row(rig, postgres):
    postgres.query(f"CREATE TABLE {rig.name} (payload text, s text DEFAULT pg_sleep(0.2)::text)")
    url = limited_user(rig, postgres, "CONNECTION LIMIT 2")
    sink = rig.sink(url, table=rig.name, sql=rule(rig, "payload"), batch_delay="1ms")
    for client in [rig.client() for _ in range(8)]:
        client.publish(rig.topic, "reading")
    sink.wait_drained()
    assert len(read_rows(rig, postgres)) == 8


def upsert_sink(rig, postgres, **options):
    fields = "payload.k AS k, payload.n AS n"
    return table_sink(
        rig, postgres, "k text PRIMARY KEY, n integer", fields, upsert_key="k", **options
    )


def test_upsert_keeps_the_last_message(rig, postgres):
    sink = upsert_sink(rig, postgres)
    rig.deliver(sink, {"k": "a", "n": 2}, {"k": "b", "n": 5}, {"k": "a", "n": 1})
    rig.deliver(sink, {"k": "b", "n": 4})
    assert read_rows(rig, postgres) == [["a", "1"], ["b", "4"]]


def test_upsert_keeps_the_highest_version(rig, postgres):
    sink = upsert_sink(rig, postgres, upsert_version="n")
    rig.deliver(sink, {"k": "a", "n": 10}, {"k": "a", "n": 9}, {"k": "b", "n": 1})
    rig.deliver(sink, {"k": "a", "n": 3}, {"k": "b", "n": 2})
    assert read_rows(rig, postgres) == [["a", "10"], ["b", "2"]]


def test_bad_row_of_an_upsert_spares_the_others_of_its_key(rig, postgres):
    sink = upsert_sink(rig, postgres, upsert_version="n")
    rig.deliver(sink, {"k": "b", "n": 2}, {"k": "b", "n": "bad"}, {"k": "a", "n": 1})
    assert read_rows(rig, postgres) == [["a", "1"], ["b", "2"]]
    [dead_letter] = sink.run("dead-letters")["messages"]
    assert "bad" in dead_letter["payload"]["data"]


def test_upsert_keeps_every_row_with_a_null_key(rig, postgres):
    fields = "payload.n AS n, payload.k AS k"
    sink = table_sink(rig, postgres, "n integer, k text UNIQUE", fields, upsert_key="k")
    rig.deliver(sink, *({"n": n} for n in range(10)))
    assert len(read_rows(rig, postgres)) == 10


def add_trigger(rig, postgres, body):
    postgres.query(
        f"CREATE FUNCTION {rig.name}_f() RETURNS trigger LANGUAGE plpgsql "
        f"AS $$BEGIN {body}; RETURN NEW; END$$; "
        f"CREATE TRIGGER t BEFORE INSERT ON {rig.name} FOR EACH ROW EXECUTE FUNCTION {rig.name}_f()"
    )


def test_upsert_keeps_the_order_of_a_publishers_keys(rig, postgres):
    columns = "k text PRIMARY KEY, id text, n integer UNIQUE"
    fields = "payload.k AS k, id, payload.n AS n"
    sink = table_sink(rig, postgres, columns, fields, upsert_key="k", upsert_version="id")
    rig.deliver(sink, {"k": "z", "n": 1})
    rig.deliver(sink, {"k": "z", "n": 2}, {"k": "a", "n": 1})
    assert read_rows(rig, postgres, "k, n") == [["a", "1"], ["z", "2"]]
    rig.assert_dead_letters(sink)


@pytest.mark.parametrize("options", [{}, {"upsert_version": "n"}], ids=["last", "version"])
def test_trigger_sees_every_row_of_an_upsert(rig, postgres, options):
    postgres.query(f"CREATE TABLE {rig.name} (k text PRIMARY KEY, n integer)")
    add_trigger(rig, postgres, "IF NEW.n > 100 THEN RETURN NULL; END IF")
    sql = rule(rig, "payload.k AS k, payload.n AS n")
    sink = rig.sink(postgres.url, table=rig.name, sql=sql, upsert_key="k", **options)
    rig.deliver(sink, *({"k": "a", "n": n} for n in (10, 21, 999)))
    assert read_rows(rig, postgres) == [["a", "21"]]
    rig.assert_dead_letters(sink)


def test_upserts_of_keys_in_opposite_orders_do_not_deadlock(rig, postgres):
    # A sequence also counts the rows of aborted transactions.
    postgres.query(
        f"CREATE TABLE {rig.name} (k text PRIMARY KEY, n integer); CREATE SEQUENCE {rig.name}_rows"
    )
    count = f"PERFORM nextval('{rig.name}_rows')"
    add_trigger(rig, postgres, f"{count}; IF NEW.n = 2 THEN PERFORM pg_sleep(2); END IF")
    sql = f'FOREACH payload.items DO item.k AS k, item.n AS n FROM "{rig.topic}"'
    options = {"upsert_key": "k", "upsert_version": "n", "batch_delay": "1ms"}
    sink = rig.sink(postgres.url, table=rig.name, sql=sql, **options)
    other = rig.client()

    def attempted_rows():
        return int(postgres.query(f"SELECT last_value FROM {rig.name}_rows")[0][0])

    rig.publish({"items": [{"k": "a", "n": 1}, {"k": "b", "n": 2}]})
    sink.wait_until("is between the rows", lambda: attempted_rows() >= 2)
    other.publish(rig.topic, {"items": [{"k": "b", "n": 3}, {"k": "a", "n": 4}]})
    sink.wait_drained()
    assert read_rows(rig, postgres) == [["a", "4"], ["b", "3"]]
    assert attempted_rows() == 4


def test_row_for_which_a_trigger_misses_a_table_becomes_a_dead_letter(rig, postgres):
    sink = table_sink(rig, postgres, "payload text", "payload", max_attempts="2")
    add_trigger(rig, postgres, "IF NEW.payload = 'bad' THEN PERFORM FROM missing; END IF")
    rig.deliver(sink, "a", "bad", "b")
    assert read_rows(rig, postgres) == [["a"], ["b"]]
    rig.assert_dead_letters(sink, "42P01")


def test_locked_row_holds_up_only_its_publisher(rig, postgres):
    columns = "k text PRIMARY KEY, n integer"
    options = {"upsert_key": "k", "upsert_version": "n", "timeout": "1s", "max_attempts": "2"}
    sink = table_sink(rig, postgres, columns, "payload.k AS k, payload.n AS n", **options)
    # As if another session held that row.
    add_trigger(rig, postgres, "IF NEW.k = 'b' THEN RAISE lock_not_available; END IF")
    sink.run("pause")
    for key in "abc":
        rig.client().publish(rig.topic, {"k": key, "n": 1}, {"k": key, "n": 2})
    sink.run("resume")
    others = [["a", "2"], ["c", "2"]]
    sink.wait_until("stores the others", lambda: read_rows(rig, postgres) == others)
    postgres.query(f"DROP TRIGGER t ON {rig.name}")
    sink.wait_drained()
    assert len(read_rows(rig, postgres)) == 3
    rig.assert_dead_letters(sink)


class DelayingRelay:
    """Can withhold what the open connections send, and deliver it after the client has left."""

    def __init__(self, port, cleanup):
        self.server_port = port
        self.listener = cleanup.enter_context(socket.create_server((HOST, 0)))
        self.port = self.listener.getsockname()[1]
        self.links = []
        self.withheld = {}
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                server = socket.create_connection((HOST, self.server_port))
                responses = threading.Thread(target=self.copy, args=(server, client), daemon=True)
                self.links.append((server, responses))
                responses.start()
                threading.Thread(target=self.copy, args=(client, server), daemon=True).start()

    def copy(self, source, target):
        with suppress(OSError):
            while data := source.recv(65536):
                if target in self.withheld:
                    self.withheld[target] += data
                    continue
                with suppress(OSError):
                    target.sendall(data)

    def withhold(self):
        self.withheld = {server: b"" for server, _ in self.links}

    def deliver(self):
        """Returns when the server has closed those connections."""
        for server, responses in self.links:
            if data := self.withheld.get(server):
                server.sendall(data)
                server.shutdown(socket.SHUT_WR)
                responses.join(TIMEOUT_SECONDS)
                assert not responses.is_alive()


def test_abandoned_upsert_that_arrives_late_replaces_no_newer_row(rig, postgres, cleanup):
    relay = DelayingRelay(postgres.port, cleanup)
    url = postgres.url.replace(f":{postgres.port}/", f":{relay.port}/")
    postgres.query(f"CREATE TABLE {rig.name} (topic text PRIMARY KEY, payload text)")
    sql = rule(rig, "topic, payload")
    sink = rig.sink(url, table=rig.name, sql=sql, upsert_key="topic", timeout="2s")

    def store(payload):
        rig.publish(payload)
        sink.wait_until("stores it", lambda: read_rows(rig, postgres, "payload") == [[payload]])

    store("first")
    relay.withhold()
    store("old")
    store("new")
    relay.deliver()
    assert read_rows(rig, postgres, "payload") == [["new"]]


def test_slow_table_gets_statements_that_finish_in_time(rig, postgres):
    columns = "payload text, slept text DEFAULT pg_sleep(0.05)::text"
    rig.deliver(table_sink(rig, postgres, columns, "payload", timeout="2s"), *numbered(60))
    assert len(read_rows(rig, postgres, "DISTINCT payload")) == 60


def test_changed_column_type_is_noticed(rig, postgres):
    sink = table_sink(rig, postgres, "payload integer", "payload")
    rig.deliver(sink, "1")
    postgres.query(f"ALTER TABLE {rig.name} ALTER payload TYPE text")

    def stores_text():
        rig.publish("text")
        return ["text"] in read_rows(rig, postgres)

    sink.wait_until("stores text", stores_text)


def test_tls_modes(rig, postgres, pki):
    postgres.query(
        "CREATE FUNCTION uses_tls() RETURNS boolean LANGUAGE sql "
        "AS 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()'"
    )
    sink = table_sink(rig, postgres, "payload text, tls boolean DEFAULT uses_tls()", "payload")
    expected = {"disable": "f", "prefer": "t", "require": "t", "verify-full": "t"}
    for mode in expected:
        ca = pki.ca if mode == "verify-full" else ""
        sink.run("update", to=f"{postgres.url}?sslmode={mode}", tls_ca=ca)
        rig.deliver(sink, mode)
    assert dict(read_rows(rig, postgres)) == expected


def test_unverified_server_is_refused(rig, postgres, wrong_ca):
    rig.assert_refused("certificate", postgres.url, sslmode="verify-full")
    rig.assert_refused("certificate", postgres.url, tls_ca=wrong_ca)


def test_require_refuses_a_server_without_tls(rig, pki, cleanup):
    plaintext = cleanup.enter_context(Postgres(pki, {"ssl": "off"}))
    rig.assert_refused("TLS", plaintext.url, sslmode="require")
    rig.sink(plaintext.url, sslmode="prefer").wait_for_worker(state="running")


def test_wrong_password_is_refused(rig, postgres):
    url = postgres.url.replace(postgres.password, "incorrect")
    rig.assert_refused("password authentication failed", url)


def test_missing_table_or_column_is_refused(rig, postgres):
    options = {"table": rig.name, "sql": rule(rig, "topic, payload.t AS celsius")}
    rig.assert_refused("no table", postgres.url, **options)
    postgres.query(f"CREATE TABLE {rig.name} (topic text)")
    rig.assert_refused("no column `celsius`", postgres.url, **options)
