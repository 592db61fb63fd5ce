"""Earlier states of files and folders, and bringing them back.

Reading order: pastfiles, purging, comparing, restorejob, restore, opendatabases, restoredlogs, deletedlogs,
undoplan, undodatabases, undo, trashpolicy, trashing, trashtexts, trashfolder, trashemptying, realtrash.
"""
