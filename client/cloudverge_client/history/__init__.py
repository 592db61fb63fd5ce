"""Earlier states of files and folders, and bringing them back.

Reading order: pastfiles, purging, comparing, restorejob, restore, opendatabases, restoredlogs, deletedlogs,
undoplan, undodatabases, undo, trashfolder.
"""
