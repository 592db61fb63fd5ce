-- While the leader keeps the heartbeats of a server in its memory, last_seen is 'infinity': see chunks/idleservers.py.
alter table meta.servers add column last_stored timestamptz;  -- then: the last heartbeat that was stored
