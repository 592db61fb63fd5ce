"""The parts of ``million.py``. Reading order: table, cluster, meter, changes, chunks, app, steps."""
