"""The desktop program ``cloudverge-desktop``, and the extension for the file manager Nautilus 43 and later.

The Debian package and ``cv install-helper --nautilus`` copy this package under another name. It runs in the system's
Python, which has GNOME's libraries. So its imports are relative, and it knows CloudVerge only through ``cv`` and an
extended attribute.

Nautilus holds Python's lock while it is idle, so Python threads would not run. All waiting is left to GIO.

Reading order: without GNOME's libraries texts, marks, actions, overview and starting; then processes, widgets,
versions, menu and extension for the file managers; pages, signin, statepage, mainwindow and launcher for the program.
"""
