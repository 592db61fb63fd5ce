"""The rules of leases with one rule broken, to prove that the model finds such a fault."""

from cloudverge_client.servers.heldleases import HeldLeases
from cloudverge_metaserver.leasing.folderleases import FolderLeases, Lease
from cloudverge_protocol.messages import WHOLE_SPACE


class CarelessLeases(FolderLeases):
    """Breaks a rule of the metaserver."""

    without = ""

    def _protected(self, me, request):
        return {} if self.without == "L5 age" else super()._protected(me, request)

    def _hand_over(self, unit):
        if self.without == "L5 age":
            self.waiting = dict(reversed(self.waiting.items()))
        super()._hand_over(unit)

    def acquire(self, me, request, wanted):
        if self.without == "a grant while another mount claims":
            for unit, lease in self.leases.items():
                if lease.pending and lease.session != me and unit in wanted.change:
                    self.leases[unit] = Lease(me, self.version)
        return super().acquire(me, request, wanted)

    def made(self, me, folders):
        if self.without != "L9 new folders":
            super().made(me, folders)


class CarelessHeld(HeldLeases):
    """Breaks a rule of the mount."""

    def __init__(self, without: str) -> None:
        super().__init__()
        self.without = without

    def _is_older(self, unit, number):
        return self.without == "an answer older than a lease" or super()._is_older(unit, number)

    def may_change(self, unit):
        if self.without == "L1 holder":
            return unit in self.held or not (unit in self.foreign or WHOLE_SPACE in self.foreign)
        return super().may_change(unit)

    def granted_to_change(self, unit, version):
        if self.without == "a grant after its recall":
            self._returned.clear()
        if self.without == "L3 versions":
            version = 1 << 60
        super().granted_to_change(unit, version)

    def granted_to_read(self, unit, version):
        super().granted_to_read(unit, 1 << 60 if self.without == "L3 versions" else version)
