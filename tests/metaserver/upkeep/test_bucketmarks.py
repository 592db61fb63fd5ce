"""A bucket is changed only after its database mark was exchanged."""

import pytest

from cloudverge_metaserver.upkeep.buckets.bucketmarks import BucketMarks
from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.messages import Place

pytestmark = pytest.mark.anyio


class RefusingGateway:
    async def mark(self, *_):
        raise ProtocolFault(Code.BAD_REQUEST, "no such mark")


async def test_a_gateway_that_refuses_the_mark_prevents_the_change(world):
    marks = BucketMarks(world.database, RefusingGateway())
    with pytest.raises(ProtocolFault, match="no such mark"):
        await marks.before_change("cold", [Place(1, "127.0.0.1", 1000)])
