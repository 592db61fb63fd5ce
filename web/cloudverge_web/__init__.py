"""The web server: a page for browsers, and the protocols of apps.

Reading order:

1. ``devices`` (the signed-in browsers and apps), ``spaces`` (the open spaces), ``visits`` (what runs before each route)
2. ``statefile``, ``treeversions`` and ``contenttags`` (ETags), ``files`` (files by path), ``upload``, ``overwrite``,
   ``utf8names``, ``download``, ``zipstream``, ``thumbnails`` and ``thumbnailer`` (a program of its own)
3. ``views`` (pure: how files are shown), ``pages/``, ``templates/``, ``static/``, ``tus`` (uploads of the page), and
   ``uploadlinks``
4. ``sharenames``, ``dav/`` (WebDAV), ``nextcloud/`` (the protocol of apps)
5. ``app``, ``connections`` and ``__main__``
"""
