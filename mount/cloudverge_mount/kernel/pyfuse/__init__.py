"""The second FUSE binding, over the library pyfuse3. Reading order: mount, handlers, mappedpages."""
