"""The library of the three servers: frames on asyncio, HTTP, PostgreSQL, and the life of a process.

Only servers import this package, never the mount. It knows nothing about accounts, chunks or namespaces: each server
passes functions that check its tokens and answer its requests.

Reading order:

1. ``frameserver``: the interface for servers; ``admission`` (HELLO), ``peer`` (one connection),
   ``limits``, ``backpressure``, ``misconduct``
2. ``frameclient``: the client, for calls between servers
3. ``versioncheck``, ``tokencheck``, ``bodylimit``, ``httperrors``, ``openapi``, ``httpserve``, ``boundedhttp``,
   ``httpranges``, ``mediatypes``, ``linkcookie``, ``lastbyte``,
   ``linkrules``, ``routers``:
   around a FastAPI application; ``rights`` (who may call what), ``routerights``
4. ``metrics``: for Prometheus; ``sharedfiles``: how servers name a file that is shared with a user
5. ``database``, ``dsn``, ``arraytypes``,
   ``migrate``, ``clusterid``, ``marks``, ``clockleaps``, ``clusterclock``, ``databasedisk``: PostgreSQL
6. ``process``, ``arguments``, ``apart``, ``logging``, ``listen``, ``localsocket``, ``accept``, ``jointoken``,
   ``certificatenames``, ``earlystart``
7. ``publicurl``, ``relayed``: the one address
8. ``serviceusers``, ``handover``, ``unprivileged``, ``reach``: how root starts a server as another user
9. ``enrolment``: how a node on another machine gets and renews its certificate
10. ``languages``: the catalogues for pages and mails
"""
