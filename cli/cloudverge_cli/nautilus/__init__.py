"""The extension for the file manager Nautilus, version 43 and later.

``cv install-helper --nautilus`` copies this package under another name. It runs inside Nautilus, in the system's
Python. So its imports are relative, and it knows CloudVerge only through ``cv`` and an extended attribute.

Nautilus holds Python's lock while it is idle, so Python threads would not run. All waiting is left to GIO.

Reading order: marks, actions (both without GNOME's libraries), processes, windows, extension.
"""
