"""The user's identity: profiles on disk, sign-in, identity tickets, the cluster's address.

Reading order:

- for a mount or a program: credentials, clusteraddress, authserver, identity, target;
- for commands: choice, profiles, keyring, jsonhttp, oneaddress, tokens, client, serverapi, usage, metaservers,
  metaroutes, mailroutes, answers, receivers, everywhere, entrance, webpage.
"""
