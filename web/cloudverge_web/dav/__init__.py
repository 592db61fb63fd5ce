"""WebDAV, for programs and for the apps of Nextcloud. WsgiDAV speaks the protocol, and CloudVerge stores the files.

Reading order: tree (the files of a user as one tree), conditions and announced (what a request demands and states),
checksumstore, facts (the properties for apps), resources and provider (what WsgiDAV asks for), locking (against other
users), errors, xmlbodies, propfind, server (one request).
"""
