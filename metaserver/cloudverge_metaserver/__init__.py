"""Manages names, attributes, leases and the location of file contents. Its README.md shows the packages."""
