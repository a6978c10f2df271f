"""The incidents. Each says whom it may hurt with `trial.harm`, which takes the fields of `Harm`."""

import json
import secrets
import signal
import time

from quorate_e2e import mqtt
from quorate_e2e.cluster import HOST, free_port
from quorate_e2e.field_trial.abuse import (
    BATCH_SECONDS,
    EXPORT,
    Archive,
    Capture,
    Export,
    NoisyTenant,
    burst,
    fleet_rule,
    fleet_stream,
    flood,
    prepare,
    schedule_command,
    upload,
)
from quorate_e2e.field_trial.deployment import (
    BILLING_RULE,
    EDGE,
    MQTT_PORT,
    ROGUE,
    TECHNICIANS,
    token,
)
from quorate_e2e.field_trial.edge import edge_site
from quorate_e2e.field_trial.ledger import (
    DATABASE,
    QUEUE,
    QUEUE_WORKERS,
    REGISTRY,
    WEBHOOK,
    Alarm,
    Fault,
)
from quorate_e2e.field_trial.workload import ALERT_TEXT, HISTORIAN, LOST_SECONDS, READING_BYTES

INCIDENTS = {}
# The functions of those in which a client or a sink abuses what it shares with the fleet.
ABUSES = []
# Those in which a sink meets a bad message, a burst, an edit or a bad link.
SINK_INCIDENTS = []
# How long traffic flows between two steps of a change.
STEP_SECONDS = 3
ABUSE_SECONDS = 12
# The MQTT 5 property Topic Alias, with the value 1.
FIRST_ALIAS = b"\x23\x00\x01"


def incident(function):
    INCIDENTS[function.__name__.replace("_", "-")] = function
    return function


def abuse(function):
    ABUSES.append(function)
    return incident(function)


def sink_incident(function):
    SINK_INCIDENTS.append(function)
    return incident(function)


@incident
def node_kill(trial):
    """Each node in turn is killed, and stays away until the cluster has marked it down."""
    election = [Alarm("no_leader"), Alarm("shard_without_leader"), Alarm("slow_responses")]
    for node in trial.stoppable_nodes():
        alarm = Alarm("node_down", node.name)
        # The restarted node has to catch up.
        others = [*election, Alarm("node_lagging", node.name)]
        with trial.harm(node=node.name, fault=Fault.NODE_FAILURE, alarm=alarm, side_alarms=others):
            node.stop(signal.SIGKILL)
            time.sleep(12)
            trial.start_node(node)
    trial.rebalance()


@incident
def rolling_restart(trial):
    """Each node in turn is drained and restarted, as the guide says."""
    for node in trial.stoppable_nodes():
        alarm = Alarm("node_draining", node.name)
        others = [Alarm("node_down", node.name)]
        with trial.harm(node=node.name, fault=Fault.PLANNED_STOP, alarm=alarm, side_alarms=others):
            trial.drain(node)
            node.stop()
            trial.start_node(node)
    trial.rebalance()


@incident
def database_outage(trial):
    """PostgreSQL crashes, and is restarted once an alarm has named its sink."""
    alarm = Alarm("connector_failing", f"sink {DATABASE}")
    with trial.harm(delays={DATABASE}, alarm=alarm):
        trial.deployment.database.kill()
        trial.wait_for_alarm(alarm)
        trial.deployment.database.start()


@incident
def mass_reconnect(trial):
    """Nine in ten devices lose their network at once, and return as fast as they can."""
    devices = trial.some_devices(share=0.9)
    names = {device.name for device in devices}
    # A cluster that absorbs this needs no operator, and so no alarm.
    slow = [Alarm("slow_responses")]
    with trial.harm(delays=names, fault=Fault.OVERLOAD, alarm=None, side_alarms=slow):
        trial.cut(devices, seconds=(2, 5))


@incident
def kick(trial):
    """An operator kicks devices, consumers, and an offline backend that has a backlog."""
    workload = trial.workload
    consumers = {REGISTRY, HISTORIAN, QUEUE_WORKERS[0]}
    backends = [backend for backend in workload.backends if backend.name in consumers]
    devices = trial.random.sample(workload.devices, 5)
    names = {client.name for client in backends + devices}
    # The worker's job is retried after a backoff.
    with trial.harm(disconnects=names, delays={QUEUE}, alarm=None):
        connections = []
        for client in backends + devices:
            trial.wait_until(f"{client.name} is online", lambda client=client: client.is_online)
            connections.append(client.connection)
            trial.administer("client", "kick", client.name)
            if client in devices:
                workload.call(workload.send_commands, client)
        trial.wait_until("all are disconnected", lambda: all(each.ending for each in connections))
    with trial.absence(workload.billing):
        trial.administer("client", "kick", workload.billing.name)


@incident
def rule_edit(trial):
    """A rule in use is updated. Another is removed and added, and its backend connects between."""
    rule = trial.deployment.rule_id("devices/#")
    for topic in ["devices/+/+", "devices/#"]:
        trial.administer("acl", "update", rule, f"--topic={topic}")
        time.sleep(STEP_SECONDS)

    billing = trial.workload.billing
    with trial.harm(delays={billing.name}, alarm=None):
        with trial.absence(billing):
            rule = trial.deployment.rule_id(billing.topic_filter)
            trial.administer("acl", "remove", rule, "--yes")
        time.sleep(STEP_SECONDS)
        is_withheld = all(each.consumer != billing.name for each in trial.ledger.deliveries)
        trial.expect("billing receives nothing without its rule", is_withheld)
        trial.administer("acl", "add", "allow", *BILLING_RULE.split())


@incident
def password_rotation(trial):
    """A backend gets a new password, and can use the old one until that is dropped."""
    billing = trial.workload.billing
    old = billing.password
    new = secrets.token_hex(16)
    trial.administer("user", "passwd", billing.user, "--keep-old=1h", "--password-stdin", stdin=new)
    for password in [old, new]:
        time.sleep(STEP_SECONDS)
        with trial.absence(billing):
            billing.password = password
    trial.administer("user", "set", billing.user, "--drop-old-password")
    trial.expect_refusal(billing.user, old)


@incident
def key_rotation(trial):
    """Tokens get a new signing key, and the old one is accepted until it is removed."""
    portal = trial.workload.portal
    old = trial.deployment.jwt_secret
    new = secrets.token_hex(32)
    trial.administer("config", "set", "auth.jwt.secret", new, "auth.jwt.extra_secrets", old)
    trial.deployment.jwt_secret = new
    for secret in [old, new]:
        time.sleep(STEP_SECONDS)
        with trial.absence(portal):
            portal.password = token(portal.user, secret)
    trial.administer("config", "unset", "auth.jwt.extra_secrets")
    trial.expect_refusal(portal.user, token(portal.user, old))


@incident
def new_listener(trial):
    """Each node opens another listener, on which a backend resumes its session, and closes it."""
    billing = trial.workload.billing
    pki = trial.deployment.pki
    # The nodes share an address, so each needs its own port in its own file.
    for node in trial.nodes:
        port = free_port()
        node.config_file.write_text(
            "[listeners.tls.internal]\n"
            f'bind = "{HOST}:{port}"\n'
            f'cert = "{pki.server_cert}"\n'
            f'key = "{pki.server_key}"\n'
        )
        node.cli("config", "reload")
        with trial.absence(billing):
            billing.port = port
        time.sleep(STEP_SECONDS)
    with trial.absence(billing):
        billing.port = MQTT_PORT
    for node in trial.nodes:
        node.config_file.write_text("# nothing\n")
        node.cli("config", "reload", "--yes")


@abuse
def alias_flood(trial):
    """A device repeats a 60 kB topic by its alias, and overfills a stream and a paused sink."""
    limit = "--max-bytes=16MB"
    stream_alarm = Alarm("object_dropping", "stream recent")
    sink_alarm = Alarm("object_dropping", f"sink {EXPORT}")
    filling = [Alarm("object_filling", f"sink {EXPORT}")]
    payload = b'{"number": 0}'

    def repeat_alias():
        with trial.deployment.connect(ROGUE, ROGUE) as rogue:
            burst(rogue, 1, f"devices/{ROGUE}/{'x' * 60_000}", payload, FIRST_ALIAS)
            flood(rogue, 800, ABUSE_SECONDS, "", payload, FIRST_ALIAS)

    with (
        Archive(trial) as archive,
        trial.harm(delays={"recent"}, alarm=stream_alarm, culprit=ROGUE),
        trial.harm(delays={EXPORT}, alarm=sink_alarm, culprit=ROGUE, side_alarms=filling),
        fleet_stream(trial, "recent", limit),
        Export(trial, fleet_rule("payload.number >= 0"), limit) as export,
    ):
        trial.administer("sink", "pause", EXPORT)
        capture = Capture(trial, EXPORT)
        time.sleep(STEP_SECONDS)
        archive.withstand(repeat_alias)
        owed = capture.end()
        trial.administer("sink", "resume", EXPORT)
        export.collect(capture, owed)


@abuse
def poison_flood(trial):
    """A device sends more messages that a sink's rule cannot parse than it keeps dead letters."""
    alarm = Alarm("object_dead_letters", f"sink {EXPORT}")
    dropping = [Alarm("object_dropping", f"sink {EXPORT}")]

    def send_garbage():
        with trial.deployment.connect(ROGUE, ROGUE) as rogue:
            flood(rogue, 105_000, 2 * ABUSE_SECONDS, f"devices/{ROGUE}/dump", b"not JSON")

    with (
        Archive(trial) as archive,
        trial.harm(alarm=alarm, culprit=ROGUE, side_alarms=dropping),
        Export(trial, fleet_rule("payload.number >= 0")) as export,
    ):
        capture = Capture(trial, EXPORT)
        archive.withstand(send_garbage)
        time.sleep(STEP_SECONDS)
        export.collect(capture, capture.end())


@abuse
def forgotten_sink(trial):
    """A small sink loses its target. It wants one message, and its topics bring twice its limit."""
    workload = trial.workload
    alarm = Alarm("connector_failing", f"sink {EXPORT}")
    filling = [Alarm("object_filling", f"sink {EXPORT}")]
    with (
        Archive(trial) as archive,
        trial.harm(delays={EXPORT}, alarm=alarm, side_alarms=filling),
        Export(trial, fleet_rule("payload.urgent = true"), "--max-bytes=750kB") as export,
    ):
        export.webhook.stop()
        device = trial.random.choice(workload.devices)
        arguments = (device.topic_filter, [device.name, EXPORT], {"urgent": True})
        urgent = workload.call(workload.commander.publish, *arguments)
        archive.withstand(lambda: trial.wait_for_alarm(alarm))
        export.webhook.start()
        export.collect(Capture(trial, EXPORT), {urgent.number})


@abuse
def stream_scan(trial):
    """A device reads a stream with thousands of filters that match nothing."""
    prefix = f"$stream/archive@earliest/devices/{ROGUE}/archive"

    def scan():
        with trial.deployment.connect(ROGUE, ROGUE) as rogue:
            # A limit may refuse the others, but without this one there would be no abuse.
            rogue.subscribe(f"{prefix}/first")
            for first in range(0, 3000, 100):
                rogue.send_subscribe(*(f"{prefix}/{first + index}" for index in range(100)))
            time.sleep(ABUSE_SECONDS)

    alarm = Alarm("stream_scanned", ROGUE)
    with Archive(trial) as archive, trial.harm(alarm=alarm, culprit=ROGUE):
        archive.withstand(scan)


@abuse
def stolen_login(trial):
    """Four stolen logins schedule commands, one overfills the delayed quota, and all are ended."""
    deployment = trial.deployment
    changed, recreated, revoked = TECHNICIANS
    device = trial.random.choice(trial.workload.devices)
    alarm = Alarm("delayed_quota_full")
    nearly_full = [Alarm("quota_nearly_full", "delayed_bytes")]
    quota = 4_000_000
    junk = trial.random.randbytes(50_000)
    stolen = secrets.token_hex(16)

    def add_user(user, secret):
        trial.administer("user", "add", user, "--password-stdin", stdin=secret)

    def steal_and_revoke():
        grant = {"pub": ["devices/+/command"]}
        brief_token = token("contractor", deployment.jwt_secret, STEP_SECONDS, acl=grant)
        for user, secret in [
            ("contractor", brief_token),
            *((each, stolen) for each in TECHNICIANS),
        ]:
            with deployment.connect(f"thief-of-{user}", user, secret) as thief:
                schedule_command(trial, thief, device, ABUSE_SECONDS, is_wanted=False)
        with deployment.connect("hoarder", revoked, stolen) as thief:
            topic = f"$delayed/3600/{device.topic_filter}"
            accepted = burst(thief, 4 * quota // len(junk), topic, junk) * len(junk)
        trial.expect(f"a burst stays within the quota, not {accepted} bytes", accepted <= quota)
        time.sleep(STEP_SECONDS)
        with deployment.connect("scheduler", "backend") as backend:
            try:
                schedule_command(trial, backend, device, STEP_SECONDS, is_wanted=True)
            except mqtt.Refused:
                trial.expect("a backend can schedule a command after the burst", False)

        trial.administer("user", "passwd", changed, "--password-stdin", stdin="a new password")
        trial.administer("user", "remove", recreated, "--yes")
        add_user(recreated, "a new password")
        denial = ["--user=contractor", "--action=publish", "--topic=devices/+/#", "--first"]
        trial.administer("acl", "add", "deny", *denial)
        trial.remedy("user", "revoke", revoked, "--purge", "--yes")
        time.sleep(ABUSE_SECONDS - STEP_SECONDS)

    for user in TECHNICIANS:
        add_user(user, stolen)
    trial.administer("config", "set", "quotas.max_delayed_bytes", str(quota))
    with (
        Archive(trial) as archive,
        trial.harm(alarm=alarm, culprit=revoked, side_alarms=nearly_full),
    ):
        archive.withstand(steal_and_revoke)
        trial.expect("the purge clears the alarm", alarm not in trial.alarms())
        trial.administer("delayed", "cancel", "--all", "--yes")
    trial.administer("config", "unset", "quotas.max_delayed_bytes")
    trial.administer("acl", "remove", deployment.rule_id("devices/+/#"), "--yes")
    trial.remedy("user", "reinstate", revoked, "--undo", "--yes")
    for user in TECHNICIANS:
        trial.administer("user", "remove", user, "--yes")


@abuse
def tenant_flood(trial):
    """A tenant exceeds all its quotas with the fleet's client IDs and topics, and is deleted."""
    # The tenant's own sessions lose their backlog.
    dropping = [Alarm("messages_dropped")]
    with Archive(trial) as archive, trial.harm(alarm=None, side_alarms=dropping):
        with NoisyTenant(trial) as tenant:
            archive.withstand(lambda: tenant.flood(2 * ABUSE_SECONDS))
        trial.wait_until("no alarm is active", lambda: not trial.alarms())


@sink_incident
def failing_message(trial):
    """The webhook answers 500 to one message of a device, at every attempt."""
    webhook = trial.deployment.webhook
    alarm = Alarm("object_dead_letters", f"sink {WEBHOOK}")
    topic = f"devices/{ROGUE}/alert"
    with trial.harm(holds_up={ROGUE}, fault=Fault.SLOW_PUBLISHER, alarm=alarm):
        with trial.deployment.connect(ROGUE, ROGUE) as rogue:
            bad = prepare(trial, rogue, topic, [])
            successor = prepare(trial, rogue, topic, [WEBHOOK])
            webhook.failing = {bad.number}
            upload(rogue, [bad, successor])
        if trial.poll(lambda: webhook.has_received(successor), LOST_SECONDS):
            trial.wait_for_alarm(alarm)
        letters = trial.nodes[0].query("sink", "dead-letters", WEBHOOK)["messages"]
        numbers = [json.loads(letter["payload"]["data"])["number"] for letter in letters]
        trial.expect("the failing message alone is a dead letter", numbers == [bad.number])
        trial.administer("sink", "dead-letters", WEBHOOK, "--purge", "--yes")
        webhook.failing = set()


@sink_incident
def buffered_upload(trial):
    """A device uploads 5,000 buffered readings, which the webhook must get one after another."""
    webhook = trial.deployment.webhook
    topic = f"devices/{ROGUE}/buffered"
    readings = []
    with trial.harm(holds_up={ROGUE}, fault=Fault.SLOW_PUBLISHER, alarm=None):
        with trial.deployment.connect(ROGUE, ROGUE) as rogue:
            for _ in range(50):
                batch = [prepare(trial, rogue, topic, [WEBHOOK]) for _ in range(100)]
                upload(rogue, batch, samples=trial.random.randbytes(READING_BYTES // 2).hex())
                readings += batch
                time.sleep(BATCH_SECONDS)
        time.sleep(ABUSE_SECONDS)
        # The rest would take twelve minutes.
        webhook.quick = {reading.number for reading in readings}
        trial.wait_until("the upload has arrived", lambda: webhook.has_received(readings[-1]))
        webhook.quick = set()


@sink_incident
def sink_edit(trial):
    """A sink's rule is edited for other topics and fields, while 200 readings wait."""
    old_rule = 'SELECT payload.number AS number FROM "devices/+/reading"'
    new_rule = 'SELECT payload.total AS total FROM "services/meter"'
    failing = [Alarm("connector_failing", f"sink {EXPORT}")]
    with (
        trial.harm(delays={EXPORT}, alarm=None, side_alarms=failing),
        Export(trial, old_rule) as export,
    ):
        export.webhook.stop()
        capture = Capture(trial, EXPORT, "reading")
        trial.wait_until("200 readings wait", lambda: len(capture.messages()) >= 200)
        owed = capture.end()
        trial.administer("sink", "update", EXPORT, "--sql", new_rule, "--no-test", "--yes")
        with trial.deployment.connect("meter", "backend") as meter:
            meter.publish("services/meter", b'{"total": 7}')
        export.webhook.start()
        export.collect(capture, owed)
        trial.wait_until("the new rule is applied", lambda: {"total": 7} in export.records())
        empty = export.records().count({})
        trial.expect(f"no reading is delivered as {{}}, but {empty} are", empty == 0)


@sink_incident
def edge_link(trial):
    """An edge node forwards 1,500 readings for the database, and its link drops five times."""
    with (
        trial.harm(holds_up={"sensor"}, alarm=None),
        edge_site(trial.deployment) as (uplink, link),
        mqtt.connect(uplink.node, "sensor") as sensor,
    ):

        def send_readings():
            topic = f"sites/{EDGE}/reading"
            upload(sensor, [prepare(trial, sensor, topic, [DATABASE]) for _ in range(20)])

        for _ in range(5):
            for _ in range(14):
                send_readings()
                time.sleep(0.1)
            # The link is then up and idle, so the response that it loses is a PUBACK.
            trial.wait_until("the edge has caught up", lambda: uplink.lag() == 0)
            link.is_failing = True
            send_readings()
            trial.wait_until("the link has dropped", lambda: not link.is_failing)
        trial.wait_until("the edge has forwarded everything", lambda: uplink.lag() == 0)


@sink_incident
def template_injection(trial):
    """A device puts quotes and a line break in a value that a sink's template inserts."""
    rule = 'SELECT payload.number AS number, payload.text AS text FROM "devices/+/alert"'
    template = '--body={"number": ${number}, "text": "${text}"}'
    attacks = ['", "approved": "yes', '"}\n{"number": 0, "text": "forged']
    with Export(trial, rule, template) as export:
        capture = Capture(trial, EXPORT, "alert")
        expected = []
        with trial.deployment.connect(ROGUE, ROGUE) as rogue:
            for text in attacks:
                alert = prepare(trial, rogue, f"devices/{ROGUE}/alert", [WEBHOOK])
                upload(rogue, [alert], text=text)
                expected.append({"number": alert.number, "text": text})
                time.sleep(STEP_SECONDS)
        export.collect(capture, capture.end())
        records = [record for record in export.records() if record["text"] != ALERT_TEXT]
        trial.expect(f"each text stays one value, unlike in {records}", records == expected)
