"""What ``cv bucket`` does in the bucket itself: ``python -m cloudverge_chunkserver.gateway.claiming STEP HISTORY``.

The bucket's file comes on stdin. A refusal is the last line on stderr.

    new    try the store. If it has objects of this cluster, the key must fit
    same   try the store, which must have this cluster's objects already
    own    become the owner, if there is none
    adopt  become the owner
    leave  delete ``owner`` and ``mark``; refused unless it is ours and no chunk is left
"""

import asyncio
import os
import secrets
import sys
from contextlib import suppress
from typing import Final

from cloudverge_chunkserver.gateway.bucket import CHUNKS, MARK, OWNER, Bucket
from cloudverge_chunkserver.gateway.s3 import Got, Store, open_store
from cloudverge_protocol.bucketfile import parse_bucket_file
from cloudverge_protocol.errors import CloudVergeError, Code, Refused, Unavailable

TRIALS: Final = "trials"
_TRIAL_BYTES: Final = 100_000
_WITHIN_S: Final = 60.0


async def try_store(store: Store, location: str) -> None:
    """Raise unless the store can put, read a range, list and delete."""
    name, data = secrets.token_hex(8), secrets.token_bytes(_TRIAL_BYTES)
    path = f"{TRIALS}/{name}"
    await store.put(path, memoryview(data))
    try:
        got = await store.get(path, 70_001, 2 * _TRIAL_BYTES)
        listed = await store.list(TRIALS, name[:-1])
    except Unavailable:
        with suppress(Unavailable):
            await store.delete(path)
        raise
    await store.delete(path)
    for fault, is_right in (
        ("does not return ranges of objects", got == Got(memoryview(data)[70_001:], _TRIAL_BYTES)),
        ("does not list new objects", (name, _TRIAL_BYTES) in listed),
        ("does not delete objects", await store.get(path, 0, 1) is None),
    ):
        if not is_right:
            raise Refused(Code.NOT_SUPPORTED, f"{location} {fault}: choose another store")


async def claim(bucket: Bucket, step: str, history: str) -> None:
    """Do one of the steps that the module's docstring lists. Raises if the step could endanger stored objects."""
    access, owner = bucket.access, await bucket.find_owner()
    if step == "leave":
        if owner != history or await bucket.store.list(CHUNKS):
            raise Refused(Code.BUSY, f"{access.location} is still in use")
        await bucket.store.delete(MARK)
        await bucket.store.delete(OWNER)
    elif step == "adopt" or (step == "own" and owner is None):
        await bucket.set_owner(history)
    elif step != "own":
        await _check_place(bucket, step, owner)
        await try_store(bucket.store, access.location)


async def _check_place(bucket: Bucket, step: str, owner: str | None) -> None:
    access = bucket.access
    if not owner and step == "same":
        raise Refused(
            Code.INVALID,
            f"{access.location} does not have the objects of the bucket {access.name}: check the address. To move "
            f"them, add the new place under another name, and run cv drain {access.name}. If it was emptied and "
            f"removed since a backup that you have restored, run cv bucket remove {access.name} --dead",
        )
    if not owner and (owner == "" or await bucket.store.list(CHUNKS)):
        raise Refused(
            Code.EXISTS,
            f"{access.location} has objects of this cluster already, and their key is not here: name another folder, "
            "or copy their file secrets/bucket-NAME.json from a newer backup, and run cv bucket add NAME",
        )


def main(step: str, history: str) -> None:
    """Entry point."""
    refusal = ""
    try:
        access = parse_bucket_file(sys.stdin.buffer.read(), "the input")
        asyncio.run(asyncio.wait_for(claim(Bucket(access, open_store(access)), step, history), _WITHIN_S))
    except CloudVergeError as error:
        refusal = error.message
    except TimeoutError:
        refusal = f"{access.location} does not answer: check the store, the network and --endpoint"
    print(refusal, file=sys.stderr, flush=True)
    # A thread of the S3 library may still be calling into Python, which crashes an interpreter that is ending.
    os._exit(bool(refusal))


if __name__ == "__main__":
    main(*sys.argv[1:])
