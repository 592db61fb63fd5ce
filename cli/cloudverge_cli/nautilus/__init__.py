"""The released name of ``desktop``. Only this package loads the table of moved modules, so ``cv`` starts quickly."""

from cloudverge_protocol.moved import keep_released_names

keep_released_names()
