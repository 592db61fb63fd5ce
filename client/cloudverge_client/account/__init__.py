"""The user's identity: profiles on disk, sign-in, identity tickets, the cluster's address.

Reading order:

- for a mount: credentials, clusteraddress, authserver, identity;
- for commands: choice, profiles, keyring, trust, prompts, jsonhttp, tokens, client, serverapi, answers.
"""
