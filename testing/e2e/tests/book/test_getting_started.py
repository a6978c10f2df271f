"""docs/getting-started.md, including what its prose tells the reader to do."""

import re

from quorate_e2e.cluster import local_cluster, wait_until
from quorate_e2e.pages import Reader, interrupt

VARIABLE = re.compile(
    r"\([0-9a-f]+…\)"  # The cluster's ID
    r"|(?<=LEADER core)\d|leader|follower"  # The outcome of an election
    r"|(?<=  )\d[\d.]*"  # A figure in a table
)


def test_commands_work_as_documented(binary, private_network):
    with local_cluster(binary, cores=0, replicants=0) as cluster:
        reader = Reader(cluster, VARIABLE)
        examples = reader.read("getting-started.md")
        by_hand = [example.section for example in examples].index("Build a cluster by hand")

        terminals = []
        for example in examples[:by_hand]:
            if example.command.startswith(("quorate dev", "mosquitto_sub -p 1883 -t")):
                terminals.append(reader.run_in_own_terminal(example))
            else:
                reader.run(example)
        dev, subscriber = terminals
        wait_until(
            "the subscriber has printed the message",
            lambda: "sensors/kitchen 21.5" in subscriber.output.read_text(),
        )
        interrupt(subscriber)
        interrupt(dev)

        for example in examples[by_hand:]:
            reader.run(example)
