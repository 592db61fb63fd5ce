"""The search in contents, and the timeline of photos. The web server reads the files; no parser runs here.

Reading order: ``namedates``, ``factindex`` (one row for each document, photo and video), ``backlog`` (hands out the
files that wait, and stores their facts), ``queries`` (finds words and photos) with ``tiles`` (which photos
the timeline shows).
"""
