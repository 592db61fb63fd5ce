"""The command ``cv``. Its commands (verbs) come from the installed packages.

A verb is an entry point of the group ``cloudverge.verbs``: a plain function with typer annotations. Only the module of
the chosen verb is imported. So ``cv --help`` answers at once, and a storage node has its verbs without FUSE. Outside
``commands`` and ``vaults``, this package imports no other package except ``protocol``.

Reading order: ``catalog``, ``summaries``, ``exits``, ``running``, ``tasks``, ``start``, ``main``, ``programs``; for
speed ``shortcuts`` and ``completing``; for the manual ``commandtree``, ``manpages``, ``reference``, ``installing``,
``nautilusfiles`` and ``desktopfiles``; then the sub-packages ``commands``, ``vaults`` and ``desktop``.
"""
