-- Each protocol version has a migration, even if no table changes. A migration runs only while no other metaserver is
-- active, and older metaservers refuse the migrated database. So two versions never serve one cluster at the same time.
select 1;
