"""Communication with the metaserver and the chunkservers: connections, TLS, session, lease, tickets.

Reading order:
- connections: transport, tls, tlserrors, congestion, connection, reconnect, answering, homelink, metaserver,
  chunkservers;
- reaching all servers through one public HTTPS address: route, webproxy, tunnel, dialing, httpways;
- rights: lease, promise, session, sessioninfo, inodenumbers, chunktickets, contact, outage;
- sharing a space with other mounts: heldleases, soleuse, leases.
"""
