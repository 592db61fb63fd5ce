"""Mail, if an administrator has named an SMTP server.

Reading order:

1. ``texts`` (pure), ``smtp`` (one message to the server), ``mailer`` (the settings and the rate limits)
2. For a request: ``addresses``, ``setup``, ``invitations``, ``resets``
3. In the background: ``digests`` (notices), ``health`` and ``alerts``; ``rounds`` runs them
"""
