"""The PostgreSQL sink."""

import unittest
from base64 import b64encode

from servers import Postgres
from support import BINARY_PAYLOAD, ConnectorTest, numbered


class PostgresSink(ConnectorTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.postgres = unittest.enterModuleContext(Postgres(cls.pki))

    def rule(self, fields):
        return f'SELECT {fields} FROM "{self.name}/#"'

    def table_sink(self, columns, fields, **options):
        self.postgres.query(f"CREATE TABLE {self.name} ({columns})")
        return self.sink(self.postgres.url, table=self.name, sql=self.rule(fields), **options)

    def rows(self, columns="*"):
        return self.postgres.query(f"SELECT {columns} FROM {self.name} ORDER BY 1")

    def test_default_table_holds_any_payload(self):
        sink = self.sink(self.postgres.url)
        self.deliver(sink, "grüße", "", BINARY_PAYLOAD, b"a\0b", UserProperty=("unit", "C"))
        self.assert_dead_letters(sink)
        rows = self.postgres.query(
            "SELECT payload_encoding, payload FROM mqtt_messages ORDER BY id"
        )
        encoded = [["base64", b64encode(data).decode()] for data in (BINARY_PAYLOAD, b"a\0b")]
        self.assertEqual(rows, [["plain", "grüße"], ["plain", ""], *encoded])
        rows = self.postgres.query(
            "SELECT DISTINCT topic, clientid, qos, pub_props #>> '{User-Property,unit}', "
            "abs(extract(epoch FROM now() - publish_received_at)) < 600 FROM mqtt_messages"
        )
        self.assertEqual(rows, [[self.topic, self.name, "1", "C", "t"]])

    def test_default_table_holds_correlation_data_with_nul(self):
        sink = self.sink(self.postgres.url, table=self.name)
        self.deliver(sink, "request", CorrelationData=b"\0\0\0\1")
        self.assert_dead_letters(sink)
        self.assertEqual(self.rows("payload"), [["request"]])

    def test_rule_fills_typed_columns(self):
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
        sink = self.table_sink(columns, ", ".join(f"payload.{name} AS {name}" for name in names))
        self.deliver(sink, "not JSON", dict(zip(names, values)))
        self.assert_dead_letters(sink, "^rule: ")
        self.assertEqual(self.rows(), [list(printed)])

    def test_sql_in_a_value_or_table_name_is_not_executed(self):
        attacks = [f"'); DROP TABLE {self.name}; --", '"},{"\\', "$1", "NULL"]
        self.deliver(self.table_sink("n serial, payload text", "payload"), *attacks)
        table = f"other (a int); DROP TABLE {self.name}; --"
        self.assert_refused("identifier", self.postgres.url, table=table)
        self.assertEqual([payload for _, payload in self.rows()], attacks)

    def test_rejected_rows_become_dead_letters(self):
        sink = self.table_sink(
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
        self.deliver(sink, {"code": "a", "n": 1}, *by_sqlstate.values(), {"code": "z", "n": 3})
        self.assertEqual(self.rows("code, n"), [["a", "1"], ["z", "3"]])
        self.assert_dead_letters(sink, *by_sqlstate)

    def test_syntax_error_in_a_value_becomes_a_dead_letter(self):
        sink = self.table_sink("v tsvector", "payload AS v")
        self.deliver(sink, "'unclosed", "fine")
        self.assertEqual(self.rows("v"), [["'fine'"]])
        self.assert_dead_letters(sink, "42601")

    def upsert_sink(self, **options):
        fields = "payload.k AS k, payload.n AS n"
        return self.table_sink("k text PRIMARY KEY, n integer", fields, upsert_key="k", **options)

    def test_upsert_keeps_the_last_message(self):
        sink = self.upsert_sink()
        self.deliver(sink, {"k": "a", "n": 2}, {"k": "b", "n": 5}, {"k": "a", "n": 1})
        self.deliver(sink, {"k": "b", "n": 4})
        self.assertEqual(self.rows(), [["a", "1"], ["b", "4"]])

    def test_upsert_keeps_the_highest_version(self):
        sink = self.upsert_sink(upsert_version="n")
        self.deliver(sink, {"k": "a", "n": 10}, {"k": "a", "n": 9}, {"k": "b", "n": 1})
        self.deliver(sink, {"k": "a", "n": 3}, {"k": "b", "n": 2})
        self.assertEqual(self.rows(), [["a", "10"], ["b", "2"]])

    def test_upsert_keeps_every_row_with_a_null_key(self):
        fields = "payload.n AS n, payload.k AS k"
        sink = self.table_sink("n integer, k text UNIQUE", fields, upsert_key="k")
        self.deliver(sink, *({"n": n} for n in range(10)))
        self.assertEqual(len(self.rows()), 10)

    def test_slow_table_gets_statements_that_finish_in_time(self):
        columns = "payload text, slept text DEFAULT pg_sleep(0.05)::text"
        self.deliver(self.table_sink(columns, "payload", timeout="2s"), *numbered(60))
        self.assertEqual(len(self.rows("DISTINCT payload")), 60)

    def test_changed_column_type_is_noticed(self):
        sink = self.table_sink("payload integer", "payload")
        self.deliver(sink, "1")
        self.postgres.query(f"ALTER TABLE {self.name} ALTER payload TYPE text")

        def stores_text():
            self.publish("text")
            return ["text"] in self.rows()

        sink.wait_until("stores text", stores_text)

    def test_tls_modes(self):
        self.postgres.query(
            "CREATE FUNCTION uses_tls() RETURNS boolean LANGUAGE sql "
            "AS 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()'"
        )
        sink = self.table_sink("payload text, tls boolean DEFAULT uses_tls()", "payload")
        expected = {"disable": "f", "prefer": "t", "require": "t", "verify-full": "t"}
        for mode in expected:
            ca = self.pki.ca if mode == "verify-full" else ""
            sink.run("update", to=f"{self.postgres.url}?sslmode={mode}", tls_ca=ca)
            self.deliver(sink, mode)
        self.assertEqual(dict(self.rows()), expected)

    def test_unverified_server_is_refused(self):
        self.assert_refused("certificate", self.postgres.url, sslmode="verify-full")
        self.assert_refused("certificate", self.postgres.url, tls_ca=self.wrong_ca)

    def test_require_refuses_a_server_without_tls(self):
        plaintext = self.enterContext(Postgres(self.pki, {"ssl": "off"}))
        self.assert_refused("TLS", plaintext.url, sslmode="require")
        self.sink(plaintext.url, sslmode="prefer").wait_for_worker(state="running")

    def test_wrong_password_is_refused(self):
        url = self.postgres.url.replace(self.postgres.password, "incorrect")
        self.assert_refused("password authentication failed", url)

    def test_missing_table_or_column_is_refused(self):
        options = {"table": self.name, "sql": self.rule("topic, payload.t AS celsius")}
        self.assert_refused("no table", self.postgres.url, **options)
        self.postgres.query(f"CREATE TABLE {self.name} (topic text)")
        self.assert_refused("no column `celsius`", self.postgres.url, **options)
