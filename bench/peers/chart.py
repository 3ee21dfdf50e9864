"""Rates as a bar chart, in SVG."""

from __future__ import annotations

from collections.abc import Mapping
from html import escape

from report import rounded, written

WIDTH, NAMES, BARS = 720, 110, 520
"""Of the picture, of the column of names, and of the longest bar, in pixels."""
STEP = 22
"""From one line to the next."""


def bars(groups: Mapping[str, Mapping[str, float]]) -> str:
    """A title for each group and a bar for each of its rates, on the group's own scale. Its first bar is coloured."""
    parts, y = [], 8
    for title, rates in groups.items():
        most = rounded(max(rates.values()))
        y += STEP
        parts.append(f'<text x="16" y="{y}" font-weight="bold">{escape(title)}</text>')
        for number, (name, rate) in enumerate(rates.items()):
            y += STEP
            length, colour = max(1, round(rounded(rate) / most * BARS)), "#9aa4b0" if number else "#1f6feb"
            parts += [
                f'<text x="{NAMES - 8}" y="{y}" text-anchor="end">{escape(name)}</text>',
                f'<rect x="{NAMES}" y="{y - 13}" width="{length}" height="16" fill="{colour}"/>',
                f'<text x="{NAMES + length + 6}" y="{y}">{written(rate)}/s</text>',
            ]
        y += 10
    size = f'width="{WIDTH}" height="{y + 8}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="14" fill="#1f2328">'
    return "\n".join([head, f'<rect {size} rx="6" fill="#fff"/>', *parts, "</svg>\n"])
