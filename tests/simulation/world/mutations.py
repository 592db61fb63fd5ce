"""Takes a fix out of the product's source while it is imported."""

from importlib.machinery import SourceFileLoader
from pathlib import Path

CLIENT = Path(__file__).parents[3] / "client" / "cloudverge_client"

# The file, a text in it, and what replaces this text.
FIXES = {
    "upload-marks": ("operations/files.py", "await self._incomplete.wait(row)", "row"),
    "folder-fsync": (
        "operations/barriers.py",
        "await self.fsync(ino)",
        "await self._on_servers(self.store_all)",
    ),
    "failover-locks": ("space/openspace.py", "if self.needs_sign_in or", "if True or"),
    "chunk-pins": (
        "../../metaserver/cloudverge_metaserver/chunks/repin.py",
        "execute(_PIN, list(lengths),",
        "execute(_PIN, [],",
    ),
    "ending-chunks": ("filedata/upload/reuse/chunkpins.py", " - self._sink.ending_chunks(new)", ""),
    "reused-marks": ("journal/uploadmarks.py", "has_bytes(item)]", "item.receipts]"),
    "terms": (
        "servers/leases.py",
        "if reply.term != self.term:\n            # Drop these rights",
        "if False:\n            # Drop these rights",
    ),
}


def take_out(fix):
    name, text, replacement = FIXES[fix]
    source, get_code = (CLIENT / name).read_text(), SourceFileLoader.get_code
    assert source.count(text) == 1, f"{name} has changed: update the entry {fix} in {__file__}"

    def get_mutated_code(loader, module):
        if Path(loader.path).resolve() == (CLIENT / name).resolve():
            return compile(source.replace(text, replacement), loader.path, "exec")
        return get_code(loader, module)

    SourceFileLoader.get_code = get_mutated_code
