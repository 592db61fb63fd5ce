"""The web page and the download behind a public link.

Reading order: ``gateway`` (the handlers); ``pages`` (HTML, pure); ``filereader`` (reads
and verifies the bytes of a file); ``streaming`` (sends them, and stops when the right to them ends).
"""
