"""Keeps file managers from downloading pictures for their thumbnails (docs/decisions/0062-thumbnails.md).

Reading order: opens, thumbnailers, supply, webvisit. A mount loads only the first one, until a thumbnailer comes.
"""
