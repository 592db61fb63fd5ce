"""Earlier states of files and folders, and bringing them back.

Reading order: pastfiles, restore, deletedlogs, undoplan, undo, trashfolder.
"""
