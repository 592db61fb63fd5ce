"""What the refusal of an S3 service means, for off-site backups and for gateways. It reads the errors of obstore."""

import html
import re
from typing import Final, NamedTuple

_FULL: Final = re.compile(r"Quota|StorageFull|InsufficientStorage", re.IGNORECASE)
_CHECKSUM: Final = re.compile(r"content-?md5|x-amz-checksum|object ?lock", re.IGNORECASE)
_WRONG_REGION: Final = (
    "AuthorizationHeaderMalformed",
    "PermanentRedirect",
    "IllegalLocationConstraintException",
)
_ADVICE: Final = {
    "NoSuchBucket": "create the bucket, or check --endpoint",
    "AccessDenied": "check --credentials-file, and that this key may get, put, list and delete",
    "InvalidAccessKeyId": "check --credentials-file",
    "SignatureDoesNotMatch": "check --credentials-file and --region",
    "InvalidObjectState": "restore the archived objects at the provider, and remove the rule that archives them",
    "RequestTimeTooSkewed": "correct the date of this machine",
} | dict.fromkeys(_WRONG_REGION, "check --region")


class S3Answer(NamedTuple):
    """``status``: 0 without an answer. ``reason``: the service's own words, as one short line."""

    status: int
    code: str
    reason: str

    @property
    def is_full(self) -> bool:
        """B2 says so only in its message."""
        is_said = _FULL.search(self.code) or (self.code and "storage cap exceeded" in self.reason.lower())
        return self.status == 507 or (self.status != 429 and bool(is_said))

    @property
    def is_throttling(self) -> bool:
        """Whether the same request should be sent again later."""
        return (self.status in (429, 503) or self.code == "SlowDown") and not self.is_full

    @property
    def wants_checksum(self) -> bool:
        """As a bucket with Object Lock does for each upload."""
        return self.status == 400 and bool(_CHECKSUM.search(self.reason))

    @property
    def advice(self) -> str:
        """Empty if the answer does not tell what to do."""
        if self.is_full or "cap exceeded" in self.reason.lower():
            return "raise this limit at the provider"
        return (
            "the service is overloaded, try again later" if self.is_throttling else _ADVICE.get(self.code, "")
        )


def answer_in(error: str) -> S3Answer:
    """From the text of an error."""
    text = error[:20_000].partition("\n\nDebug source")[0]
    if "redirect without LOCATION" in text:  # obstore drops the body of this answer
        return S3Answer(301, "PermanentRedirect", "the bucket is in another region")
    status, code, message = (
        found[1] if (found := re.search(pattern, text)) else ""
        for pattern in (r"status code: ([0-9]{3})", r"<Code>(\w{1,100})</Code>", r"<Message>([^<]{1,300})")
    )
    reason = ": ".join(filter(None, (code, html.unescape(message)))) or text[-200:]
    return S3Answer(int(status or 0), code, re.sub(r"[^ -~]", "?", " ".join(reason.split())))
