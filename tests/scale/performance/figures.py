"""Compares metrics across brokers, and renders the comparisons as tables and charts."""

import statistics
from dataclasses import dataclass
from html import escape


@dataclass
class Comparison:
    """One metric, measured for several brokers."""

    label: str
    unit: str
    more_is_better: bool
    # The median for each broker, with Primer first; None if all of that broker's runs failed.
    values: dict

    def best_peer(self):
        """Returns the name of the best broker if it beat Primer, otherwise None."""
        measured = {name: value for name, value in self.values.items() if value is not None}
        # On a tie, max and min return the first entry, which is Primer.
        best = (max if self.more_is_better else min)(measured, key=measured.get, default="Primer")
        return None if best == "Primer" else best

    def text(self, name):
        value = self.values[name]
        return "failed" if value is None else f"{number(value)} {self.unit}".strip()

    def text_with_ratio(self, name):
        if name not in self.values:
            return "–"
        primer, peer = self.values["Primer"], self.values[name]
        if name == "Primer" or not primer or not peer:
            return self.text(name)
        return f"{self.text(name)} ({number(primer / peer, digits=2)}×)"


def compare(runs, label, figure, unit="", more_is_better=False):
    """Compares each broker's median for a metric. `figure` extracts the metric from a run."""
    values = {}
    for name, own_runs in grouped(runs, "name").items():
        figures = [figure(run) for run in own_runs if not has_failed(run)]
        values[name] = statistics.median(figures) if figures else None
    return Comparison(label, unit, more_is_better, values)


def grouped(runs, key):
    groups = {}
    for run in runs:
        groups.setdefault(run[key], []).append(run)
    return groups


def has_failed(run):
    return bool(run.get("failure") or run.get("failures"))


def number(value, digits=3):
    """Formats an integer exactly, and rounds a float to `digits` significant digits."""
    if isinstance(value, int):
        return f"{value:,}"
    rounded = f"{value:.{digits - 1}e}"
    decimals = max(0, digits - 1 - int(rounded.partition("e")[2])) if value else 0
    return f"{float(rounded):,.{decimals}f}"


def markdown(head, rows, alignment="---:"):
    lines = [f"| {' | '.join(cells)} |" for cells in [head, *rows]]
    lines.insert(1, "|---|" + f"{alignment}|" * (len(head) - 1))
    return "\n".join(lines)


def table(title, comparisons):
    names = list(dict.fromkeys(name for one in comparisons for name in one.values))
    return markdown([title, *names], [[one.label, *map(one.text_with_ratio, names)] for one in comparisons])


def scaling_table(title, comparisons):
    """Returns a table of Primer deployments, in which each ratio is relative to the first column."""
    first, *others = comparisons[0].values

    def cell(comparison, name):
        base, value = comparison.values[first], comparison.values[name]
        return comparison.text(name) + (f" ({number(value / base, digits=2)}×)" if base and value else "")

    rows = [[row.label, row.text(first), *(cell(row, name) for name in others)] for row in comparisons]
    return markdown([title, first, *others], rows)


# An image cannot detect the page's theme, so these colours are legible on both light and dark backgrounds.
TEXT_COLOUR, PRIMER_COLOUR, PEER_COLOUR = "#777f89", "#2f81f7", "#9198a1"
PANEL_WIDTH, TITLE_HEIGHT, LINE_HEIGHT, CHARACTER_WIDTH, VALUE_WIDTH = 420, 32, 20, 7, 100


def chart(title, comparisons):
    """Returns an SVG image with one bar chart panel per comparison, laid out in two columns."""
    panel_height = LINE_HEIGHT * (2 + max(len(one.values) for one in comparisons))
    width, height = 2 * PANEL_WIDTH, TITLE_HEIGHT + panel_height * ((len(comparisons) + 1) // 2)
    names_width = CHARACTER_WIDTH * (2 + max(len(name) for one in comparisons for name in one.values))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"',
        f' font-family="system-ui, sans-serif" font-size="13" fill="{TEXT_COLOUR}">',
        f'<text y="17" font-size="16" font-weight="bold">{escape(title)}</text>',
    ]
    for index, comparison in enumerate(comparisons):
        row, column = divmod(index, 2)
        lines.append(f'<g transform="translate({column * PANEL_WIDTH} {TITLE_HEIGHT + row * panel_height})">')
        lines.extend(panel(comparison, names_width))
        lines.append("</g>")
    return "\n".join([*lines, "</svg>\n"])


def panel(comparison, names_width):
    """Yields the SVG elements of a panel. Bars start at zero, and each panel has its own scale."""
    hint = "" if comparison.more_is_better else " (lower is better)"
    yield f'<text y="15"><tspan font-weight="bold">{escape(comparison.label)}</tspan>{hint}</text>'
    largest = max(value or 0 for value in comparison.values.values()) or 1
    for line, (name, value) in enumerate(comparison.values.items(), start=1):
        top = line * LINE_HEIGHT + 4
        length = (PANEL_WIDTH - names_width - VALUE_WIDTH) * (value or 0) / largest
        colour = PRIMER_COLOUR if name == "Primer" else PEER_COLOUR
        yield f'<text y="{top + 12}">{escape(name)}</text>'
        yield f'<rect x="{names_width}" y="{top}" width="{length:.1f}" height="15" fill="{colour}"/>'
        yield f'<text x="{names_width + length + 6:.1f}" y="{top + 12}">{escape(comparison.text(name))}</text>'
