"""Draws the JSON results of the benchmarks."""

import math

import matplotlib
from matplotlib.figure import Figure
from matplotlib.patches import Patch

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
