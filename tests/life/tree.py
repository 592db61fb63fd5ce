"""A folder as a value, with everything that ``rsync -aHAX`` compares. Uses nothing of the product."""

import os
import stat
from collections import defaultdict
from typing import NamedTuple


class Node(NamedTuple):
    """``data``: the contents, or the target of a symlink. ``links``: the other names of the file."""

    mode: int
    uid: int
    gid: int
    mtime_ns: int
    data: bytes
    xattrs: tuple
    links: tuple = ()

    @property
    def is_dir(self):
        return stat.S_ISDIR(self.mode)

    @property
    def is_file(self):
        return stat.S_ISREG(self.mode)

    @property
    def attributes(self):
        return self.mode, self.uid, self.gid, self.xattrs

    def alone(self):
        return self._replace(links=())

    def __repr__(self):
        owner, data = f"{self.uid}:{self.gid}", f"{self.data[:14]} ({len(self.data)})"
        return f"<{stat.filemode(self.mode)} {owner} {self.mtime_ns} {data} {self.xattrs} {self.links}>"


def node_at(path):
    status, data = os.lstat(path), b""
    if stat.S_ISREG(status.st_mode):
        with open(path, "rb") as file:
            data = file.read()
    elif stat.S_ISLNK(status.st_mode):
        data = os.readlink(path)
    names = sorted(os.listxattr(path, follow_symlinks=False))
    xattrs = tuple((name, os.getxattr(path, name, follow_symlinks=False)) for name in names)
    return Node(status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, data, xattrs)


def scan(root):
    """The nodes below ``root`` by relative path. Paths are bytes."""
    tree, names, waiting = {}, defaultdict(list), [b""]
    while waiting:
        folder = waiting.pop()
        listed = os.listdir(os.path.join(root, folder))
        assert len(listed) == len(set(listed)), f"a name is listed twice in {folder}"
        if folder:  # seen from its parent, a folder that another device is changing can be a moment behind
            tree[folder] = node_at(os.path.join(root, folder))
        for path in (os.path.join(folder, name) for name in listed):
            tree[path] = node_at(os.path.join(root, path))
            names[os.lstat(os.path.join(root, path)).st_ino].append(path)
            if tree[path].is_dir:
                waiting.append(path)
    for paths in names.values():
        for path in paths:
            tree[path] = tree[path]._replace(links=tuple(sorted({*paths} - {path})))
    return dict(sorted(tree.items()))


def build(tree, root):
    """Write a tree into an empty folder, without its times."""
    for path, node in tree.items():
        at = os.path.join(root, path)
        if node.links and node.links[0] < path:
            os.link(os.path.join(root, node.links[0]), at, follow_symlinks=False)
        elif node.is_dir:
            os.mkdir(at)
        elif node.is_file:
            with open(at, "wb") as file:
                file.write(node.data)
        else:
            os.symlink(node.data, at)
        os.lchown(at, node.uid, node.gid)
        for name, value in node.xattrs:
            os.setxattr(at, name, value)
        if not stat.S_ISLNK(node.mode):
            os.chmod(at, stat.S_IMODE(node.mode))


def files(tree):
    return [path for path, node in tree.items() if node.is_file]


def contents(tree):
    return {node.data for node in tree.values() if node.is_file}


def is_within(path, folder):
    return path == folder or path.startswith(folder + b"/")


def without_times(tree):
    return {path: node._replace(mtime_ns=0) for path, node in tree.items()}


def without_folder_times(tree):
    return {path: node._replace(mtime_ns=0) if node.is_dir else node for path, node in tree.items()}


def differing(one, other):
    return sorted(path for path in {*one, *other} if one.get(path) != other.get(path))


def expect_equal(found, wanted, what):
    lines = [
        f"{path}\n    found  {found.get(path)}\n    wanted {wanted.get(path)}"
        for path in differing(found, wanted)
    ]
    assert not lines, "\n".join([f"{what}:", *lines])
