"""The incidents. Each says whom it may hurt with `trial.harm`, which takes the fields of `Harm`."""

import secrets
import signal
import time

from quorate_e2e.cluster import HOST, free_port
from quorate_e2e.field_trial.deployment import BILLING_RULE, MQTT_PORT, token
from quorate_e2e.field_trial.ledger import DATABASE, QUEUE, QUEUE_WORKERS, REGISTRY, Alarm, Fault
from quorate_e2e.field_trial.workload import HISTORIAN

INCIDENTS = {}
# How long traffic flows between two steps of a change.
STEP_SECONDS = 3


def incident(function):
    INCIDENTS[function.__name__.replace("_", "-")] = function
    return function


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
        node.config_file.write_text("")
        node.cli("config", "reload", "--yes")
