"""Written bytes, from the program's write until every replica has them.

Reading order: pieces, dirtyfile, packer, openchunk, appender, lanespeed, chunksupply, uploader; then spill, crashcopy
and reclaimer (bytes of closed files on the local disk); then shelf and droppedlist (those of deleted files); then
budget, spillroom, backpressure and starvation (the limits); then reuse.
"""
