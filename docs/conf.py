"""Sphinx's settings for ``./dev docs``.

The pages are plain Markdown, so that a repository browser shows them, too. What only Sphinx needs is added here.
"""

import re
from pathlib import Path

from sphinx.application import Sphinx

DOCS = Path(__file__).resolve().parent

project = html_title = "CloudVerge"
extensions = ["myst_parser"]
myst_heading_anchors = 4
highlight_language = "none"
smartquotes = False  # they would turn --option into a dash
html_theme = "furo"
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_copy_source = html_show_copyright = html_use_index = False


def navigation(index: str) -> str:
    """The sidebar has a part for each heading of the index, with the pages that its lists begin with."""
    trees = []
    for part in index.split("\n## ")[1:]:
        pages = "\n".join(re.findall(r"^- \[.*?\]\((.*?)\.md\)", part, re.MULTILINE))
        trees.append(f"\n```{{toctree}}\n:hidden:\n:caption: {part.splitlines()[0]}\n\n{pages}\n```\n")
    return "".join(trees)


def without_links_to_source(page: str, text: str) -> str:
    """The site has only this folder, so a link that leaves it becomes the path in the repository."""

    def replace(link: re.Match[str]) -> str:
        target = ((DOCS / page).parent / link[2]).resolve()
        return link[0] if target.is_relative_to(DOCS) else f"{link[1]} (`{target.relative_to(DOCS.parent)}`)"

    return re.sub(r"\[([^\[\]]+)\]\((\.\./[^)#]*)[^)]*\)", replace, text)


def adapt(_app: Sphinx, page: str, source: list[str]) -> None:
    """Change a page before Sphinx parses it."""
    text = without_links_to_source(page, source[0])
    text = re.sub(r"```(caddyfile|fstab)", "```text", text)  # Pygments does not know them
    if page == "index":
        text += navigation(text)
    elif page == "decisions/README":
        text += "\n```{toctree}\n:glob:\n:hidden:\n\n0*\n```\n"
    elif page.startswith("decisions/"):  # their long titles would rank above the guides
        text = f"---\nnosearch: true\n---\n{text}"
    source[0] = text


def setup(app: Sphinx) -> None:
    """Sphinx calls this."""
    app.connect("source-read", adapt)
