"""The incidents. Each says whom it may hurt with `trial.harm`, which takes the fields of `Harm`."""

import signal
import time

from quorate_e2e.field_trial.ledger import DATABASE, Alarm, Fault

INCIDENTS = {}


def incident(function):
    INCIDENTS[function.__name__.replace("_", "-")] = function
    return function


@incident
def node_kill(trial):
    """Each node in turn is killed, and stays away until the cluster has marked it down."""
    others = [Alarm("no_leader"), Alarm("shard_without_leader"), Alarm("slow_responses")]
    for node in trial.stoppable_nodes():
        alarm = Alarm("node_down", node.name)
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
