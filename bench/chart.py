"""The headline rows of a comparison as an SVG picture: a small bar chart for each, and what fsync means in each system."""

from html import escape

# metric: (title, unit, bigger is better)
PANELS = {
    "seq_write": ("Write a large file", "MB/s", True),
    "seq_read_cold": ("Read a large file, cold", "MB/s", True),
    "untar": ("Unpack a source tree", "files/s", True),
    "create": ("Create empty files", "files/s", True),
    "find_stat_cold": ("List a source tree, cold", "files/s", True),
    "fsync_4k_p50": ("Write 4 KiB and fsync, median", "ms", False),
}
NETWORK_PANELS = {
    "project_untar_durable": ("Unpack a tree, until stored", "s", False),
    "project_status_warm": ("git status, warm", "s", False),
    "sqlite_commit_p50": ("Commit in sqlite", "ms", False),
    "fsync_4k_p50": ("Write 4 KiB and fsync", "ms", False),
    "stream_up": ("Write a large file", "MB/s", True),
    "stream_down": ("Read a large file, cold", "MB/s", True),
}
# system: (name, colour, what it guarantees when fsync returns). The colours stay apart for the colour-blind.
SYSTEMS = {
    "cloudverge": ("CloudVerge", "#0072b2", "two copies flushed to disk, and metadata committed"),
    "moosefs-g2": ("MooseFS", "#e69f00", "two copies, not flushed"),
    "moosefs-g3": ("MooseFS g3", "#d55e00", "three copies, not flushed"),
    "juicefs-pg": ("JuiceFS", "#009e73", "one copy in a local folder"),
    "juicefs-redis": ("JuiceFS Redis", "#56b4e9", "one copy in a local folder"),
    "juicefs-s3": ("JuiceFS S3", "#000000", "two copies in SeaweedFS, not flushed"),
    "seaweedfs": ("SeaweedFS", "#cc79a7", "two copies, not flushed"),
    "sshfs": ("sshfs", "#999933", "one copy flushed to disk"),
}
FOOTNOTE = "All on one machine, with all stores in memory (tmpfs): a flush does not wait for a disk."
MARGIN, PANEL_WIDTH, GAP, COLUMNS = 20, 400, 30, 2
NAME_WIDTH, VALUE_WIDTH, ROW, HEAD = 90, 56, 21, 26
WIDTH = 2 * MARGIN + COLUMNS * PANEL_WIDTH + (COLUMNS - 1) * GAP
INK, FAINT = "#1f2328", "#59636e"


def look(system):
    return SYSTEMS.get(system, (system, "#8c959f", "see the notes of the table"))


def text(x, y, words, colour=INK, more=""):
    return f'<text x="{x:.0f}" y="{y}" fill="{colour}"{more}>{escape(words)}</text>'


def bar(x, y, width, colour):
    return f'<rect x="{x}" y="{y}" width="{width:.1f}" height="14" fill="{colour}"/>'


def panel(x, y, metric, heading, medians):
    """Bars start at zero, and the longest fills the panel."""
    title, unit, bigger = heading
    direction = f"{unit}, {'more' if bigger else 'less'} is better"
    yield text(x, y + 14, title, more=' font-weight="bold"')
    yield text(x + PANEL_WIDTH, y + 14, direction, FAINT, ' text-anchor="end" font-size="12"')
    longest = max(values.get(metric, 0) for values in medians.values()) or 1
    for row, (system, values) in enumerate(medians.items()):
        name, colour, _ = look(system)
        top = y + HEAD + row * ROW
        yield text(x, top + 12, name)
        if (value := values.get(metric)) is None:
            yield text(x + NAME_WIDTH, top + 12, "no result", FAINT)
            continue
        width = value / longest * (PANEL_WIDTH - NAME_WIDTH - VALUE_WIDTH)
        yield bar(x + NAME_WIDTH, top, width, colour)
        yield text(x + NAME_WIDTH + width + 6, top + 12, f"{value:,.0f}" if value >= 100 else f"{value:.3g}")


def legend(y, systems):
    yield text(MARGIN, y + 14, "When fsync returns", more=' font-weight="bold"')
    for row, (name, colour, guarantee) in enumerate(map(look, systems)):
        top = y + HEAD + row * ROW
        yield bar(MARGIN, top, 14, colour)
        yield text(MARGIN + 22, top + 12, f"{name}: {guarantee}")
    yield text(MARGIN, y + HEAD + len(systems) * ROW + 16, FOOTNOTE, FAINT, ' font-size="12"')


def chart(medians):
    """The SVG text for {system: {metric: median}}. A metric that no system has is left out."""
    return draw([(metric, heading, medians) for metric, heading in PANELS.items()])


def network_chart(by_round_trip_ms: dict[float, dict[str, dict[str, float]]]) -> str:
    """The same for a network, with the round trips side by side."""
    return draw(
        [
            (metric, (f"{title}: {round_trip_ms:g} ms away", unit, bigger), medians)
            for metric, (title, unit, bigger) in NETWORK_PANELS.items()
            for round_trip_ms, medians in sorted(by_round_trip_ms.items())
        ]
    )


def draw(panels):
    systems = {system for _, _, medians in panels for system in medians}
    order = [s for s in SYSTEMS if s in systems] + sorted(systems - SYSTEMS.keys())
    measured = {metric for _, _, medians in panels for values in medians.values() for metric in values}
    panels = [each for each in panels if each[0] in measured]
    step, parts = HEAD + len(order) * ROW + 18, []
    for i, (metric, heading, medians) in enumerate(panels):
        row, column = divmod(i, COLUMNS)
        bars = {system: medians.get(system, {}) for system in order}
        parts += panel(MARGIN + column * (PANEL_WIDTH + GAP), MARGIN + row * step, metric, heading, bars)
    below = MARGIN + -(-len(panels) // COLUMNS) * step
    height = below + step + MARGIN
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
        ' role="img" font-family="Helvetica, Arial, sans-serif" font-size="13">',
        "<title>CloudVerge beside other network filesystems</title>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#ffffff"/>',  # the page may be dark
        *parts,
        *legend(below, order),
        "</svg>",
    ]
    return "\n".join(lines) + "\n"
