"""Draws the JSON results of the benchmarks."""

import math
from statistics import median

import matplotlib
from matplotlib.figure import Figure
from matplotlib.patches import Patch

BROKER_COLOURS = {"mosquitto": "#9a9a9a", "NATS": "#d9822b", "Quorate": "#2b7fd9"}
ROLE_COLOURS = {"leader": "#d55e00", "follower": "#0072b2", "uninvolved replicant": "#009e73"}
OPERATIONS = {
    "create": "new session",
    "resume": "resume on another node",
    "takeover": "takeover from another node",
    "disconnect": "disconnect",
    "message": "first message of a session",
}

matplotlib.rcParams.update(
    {
        "font.size": 9,
        "axes.axisbelow": True,
        "axes.spines.right": False,
        "axes.spines.top": False,
        "figure.constrained_layout.use": True,
        "grid.color": "#dddddd",
        "legend.frameon": False,
        "svg.fonttype": "none",
        # The same results give the same file.
        "svg.hashsalt": "quorate",
    }
)


def save(figure, colours, file, caption=None):
    handles = [Patch(color=colour, label=name) for name, colour in colours.items()]
    figure.legend(handles=handles, loc="outside upper center", ncols=len(handles), title=caption)
    figure.savefig(file, metadata={"Date": None, "Creator": None})


def has_failed(reports):
    return any(report["problems"] for report in reports)


def ratios(row, brokers):
    """Divides each broker's values by the first positive median of a broker that passed."""
    values = {}
    for broker in brokers:
        reported = [report.get(row["metric"]) for report in row["runs"][broker]]
        values[broker] = [value for value in reported if value is not None]
    for candidate in brokers:
        baseline = median(values[candidate] or [0])
        if baseline > 0 and not has_failed(row["runs"][candidate]):
            return {broker: [value / baseline for value in values[broker]] for broker in brokers}
    return {broker: [] for broker in brokers}


def draw_comparison(comparison, file):
    """Draws a result of quorate-compare. A bar ends at the median, and a line spans the runs."""
    brokers = comparison["brokers"]
    rows = comparison["rows"]
    relative = [ratios(row, brokers) for row in rows]
    positive = [ratio for row in relative for runs in row.values() for ratio in runs if ratio > 0]
    left = min(positive, default=1) / 2
    height = 1 / (len(brokers) + 1)

    figure = Figure(figsize=(9, 1 + 0.17 * len(rows) / height))
    axes = figure.subplots()
    axes.set(xscale="log", xlim=(left, 3 * max(positive, default=1)), ylim=(len(rows) - 0.5, -0.5))
    axes.set_yticks(range(len(rows)), [f"{row['scenario']}\n{row['unit']}" for row in rows])
    axes.xaxis.set_major_formatter("{x:g}")
    axes.tick_params(which="minor", labelbottom=False)
    axes.grid(axis="x")
    for index, row in enumerate(rows):
        for position, broker in enumerate(brokers, start=1):
            y = index - 0.5 + position * height
            runs = relative[index][broker]
            words = ["failed"] if has_failed(row["runs"][broker]) else []
            if runs:
                axes.barh(y, median(runs), 0.85 * height, color=BROKER_COLOURS[broker])
                axes.hlines(y, min(runs), max(runs), color="black", linewidth=1)
                words.append(f"{median(runs):.3g}")
            label = ": ".join(words) or "n/a"
            axes.annotate(label, (max([left, *runs]), y), (3, -3), textcoords="offset points")
    save(figure, {broker: BROKER_COLOURS[broker] for broker in brokers}, file)


def draw_costs(results, file):
    """Draws the result of benches/scale-cluster."""
    sizes = results["sizes"]

    def cpu(name):
        return [size["cpu_us"][name] for size in sizes]

    real = "o-"
    synthetic = "x--"
    panels = {
        f"CPU per {title}, µs": {real: cpu(f"real {name}"), synthetic: cpu(f"synthetic {name}")}
        for name, title in OPERATIONS.items()
    }
    panels[f"CPU per message at {results['fleet_rate']:,}/s, µs"] = {real: cpu("fleet message")}
    memory = [size["rss_bytes_per_session"] for size in sizes]
    panels["Memory per session, bytes"] = {synthetic: memory}

    labels = [f"{size['sessions']:,}" for size in sizes]
    rows = math.ceil(len(panels) / 2)
    figure = Figure(figsize=(9, 2.4 * rows))
    for index, (title, series) in enumerate(panels.items(), start=1):
        axes = figure.add_subplot(rows, 2, index, title=title, xmargin=0.2)
        for style, costs in series.items():
            for role, colour in ROLE_COLOURS.items():
                axes.plot(labels, [cost[role] for cost in costs], style, color=colour)
        axes.set_ylim(0, 1.1 * max(axes.dataLim.ymax, 1))
        axes.grid(axis="y")
    caption = "Costs by number of sessions. Solid: real clients. Dashed: synthetic clients."
    save(figure, ROLE_COLOURS, file, caption)
