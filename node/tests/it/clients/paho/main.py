"""Runs paho-mqtt interoperability scenarios over one transport and protocol version.

Prints `ok NAME` for each scenario that passes. The Rust test in ../paho_mqttjs.rs passes the
scenario names, which are listed in ../matrix.rs.
"""

import argparse
import secrets
import sys
import traceback

import both_versions
import only_v5
from client import Broker


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--transport", choices=["tcp", "tls", "ws", "wss"], required=True)
    parser.add_argument("--version", choices=["3.1.1", "5.0"], required=True)
    # Given once for each node of the cluster.
    parser.add_argument("--port", type=int, action="append", required=True)
    # The path of the CA certificate with which clients verify the broker over TLS.
    parser.add_argument("--ca", required=True)
    parser.add_argument("scenario", nargs="+")
    options = parser.parse_args()
    # Holds the connection settings with which scenarios create their clients. It starts no broker.
    broker = Broker(options)
    has_failed = False
    for scenario in options.scenario:
        function_name = scenario.replace("-", "_")
        run = getattr(both_versions, function_name, None) or getattr(only_v5, function_name)
        try:
            # Other tests share the cluster, so topics and client IDs get a random prefix.
            run(broker, f"{scenario}-{secrets.token_hex(6)}")
            print("ok", scenario, flush=True)
        except Exception:
            has_failed = True
            print("FAILED", scenario, flush=True)
            traceback.print_exc(file=sys.stdout)
    # Exit explicitly: a failed scenario leaves connections and their threads running.
    sys.stdout.flush()
    sys.exit(1 if has_failed else 0)


main()
