"""``secrets/bucket-NAME.json``: all that is needed to reach a bucket, and to decrypt its objects."""

import re
from typing import Annotated, Final

import msgspec

from cloudverge_protocol.errors import Code, Refused

KEY_BYTES: Final = 32
NAME_PATTERN: Final = r"^[a-z][a-z0-9-]{0,31}$"


class BucketFile(msgspec.Struct, frozen=True):
    """``location``: ``s3://BUCKET/FOLDER``. ``key_id`` and ``secret`` open the bucket, ``key`` its objects."""

    name: Annotated[str, msgspec.Meta(pattern=NAME_PATTERN)]
    cluster: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}$")]
    location: str
    endpoint: str
    region: str
    # Without credentials, the S3 library would ask the metadata address of a cloud for some.
    key_id: Annotated[str, msgspec.Meta(min_length=1)]
    secret: Annotated[str, msgspec.Meta(min_length=1)]
    key: Annotated[bytes, msgspec.Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]

    def __repr__(self) -> str:
        return f"<bucket {self.name}>"


def is_bucket_name(name: str) -> bool:
    """Names of storage servers are left out, because ``cv drain`` takes both."""
    return bool(re.fullmatch(NAME_PATTERN, name)) and not name.startswith(("chunkserver-", "gateway-"))


def parse_bucket_file(content: bytes, path: object) -> BucketFile:
    """Raises Refused, which names ``path``."""
    try:
        return msgspec.json.decode(content, type=BucketFile)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        raise Refused(
            Code.INVALID, f"{path} is not the file of a bucket: take it from the folder secrets of a backup"
        ) from None
