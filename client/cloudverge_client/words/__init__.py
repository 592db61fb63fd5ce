"""Texts that the commands and the web page have in common. No I/O.

Reading order: pendingwork, units, limits, placenames, reach, loglines, protection, utf8names, additions, leaving,
sentences with filesteps and rightsentences.
"""
