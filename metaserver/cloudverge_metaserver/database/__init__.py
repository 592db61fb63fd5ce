"""PostgreSQL: ``database`` (connections and transactions), ``rows`` (values), ``statement`` (many changes at once),
``grouping`` (one transaction for several spaces), ``places`` (paths), ``past`` (earlier states), ``sharedquery`` (one
result for many requests), ``continuity`` (whether the database has lost changes), ``failovers`` (whether it may have),
``witnesses`` and ``devicemarks`` (whether the whole cluster has), ``randomids`` (which it must not give out again),
``authors`` (devices and their labels), ``departures`` (stored items), ``restoring`` (thinning waits for restores),
``filetypes`` (names for SQL),
``activelock`` (standbys), ``roster`` (the metaservers that work together), ``clusterpolicy`` (retention).
"""
