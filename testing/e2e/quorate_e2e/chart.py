"""Draws a grid of line charts as SVG."""

import math
from html import escape

COLUMNS = 2
WIDTH, HEIGHT = 460, 250
LEFT, RIGHT, TOP, BOTTOM = 60, 410, 40, 200
LEGEND_HEIGHT = 60
GRID_LINES = 4


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def grid_step(highest):
    needed = max(highest, 1) / GRID_LINES
    magnitude = 10 ** math.floor(math.log10(needed))
    return next(magnitude * factor for factor in (1, 2, 2.5, 5, 10) if magnitude * factor >= needed)


def panel(title, labels, lines):
    step = grid_step(max(value for _, _, values in lines for value in values))
    spacing = (RIGHT - LEFT) / len(labels)
    columns = [LEFT + (index + 0.5) * spacing for index in range(len(labels))]

    def row(value):
        return BOTTOM - (BOTTOM - TOP) * value / (step * GRID_LINES)

    yield text(LEFT, TOP - 16, title, 'font-weight="bold"')
    for value in (index * step for index in range(GRID_LINES + 1)):
        yield f'<path d="M{LEFT} {row(value):.0f}H{RIGHT}" stroke="#ddd"/>'
        yield text(LEFT - 6, row(value) + 4, f"{value:,g}", 'text-anchor="end"')
    for x, label in zip(columns, labels):
        yield text(x, BOTTOM + 18, label, 'text-anchor="middle"')
    for colour, is_dashed, values in lines:
        points = list(zip(columns, map(row, values)))
        path = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
        stroke = f'stroke="{colour}" stroke-width="2"'
        dashes = "5 4" if is_dashed else "none"
        fill = "white" if is_dashed else colour
        yield f'<polyline points="{path}" fill="none" {stroke} stroke-dasharray="{dashes}"/>'
        for x, y in points:
            yield f'<circle cx="{x:.0f}" cy="{y:.0f}" r="3" fill="{fill}" {stroke}/>'


def render(caption, colours, labels, panels):
    """`panels` maps titles to lines. A line is a colour, whether it is dashed, and its values."""
    height = LEGEND_HEIGHT + HEIGHT * math.ceil(len(panels) / COLUMNS)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {COLUMNS * WIDTH} {height}"'
        ' font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="white"/>',
        text(LEFT, 22, caption),
    ]
    for index, (name, colour) in enumerate(colours.items()):
        parts.append(text(LEFT + 180 * index, 46, f"● {name}", f'fill="{colour}"'))
    for index, (title, lines) in enumerate(panels.items()):
        row, column = divmod(index, COLUMNS)
        parts.append(f'<g transform="translate({column * WIDTH} {LEGEND_HEIGHT + row * HEIGHT})">')
        parts += [*panel(title, labels, lines), "</g>"]
    return "\n".join([*parts, "</svg>\n"])
