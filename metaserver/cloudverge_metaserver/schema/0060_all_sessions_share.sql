-- Every session answers recalls. A lease of one that did not is fenced when it has expired, like any other.
alter table meta.leases drop column shares;
