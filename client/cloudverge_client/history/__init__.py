"""Earlier states of files and folders, and bringing them back.

Reading order: pastfiles, restorejob, restore, restoredlogs, deletedlogs, undoplan, undo, trashfolder.
"""
