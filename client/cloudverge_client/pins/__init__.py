"""Keeps chosen files and folders on this device, with all that is needed to use them without the servers.

Reading order: pinlist, tables, store, walking, renames, successors, following, keeper, fetching; filestates (what file
managers show); listings (keeps listed folders usable offline).
"""
