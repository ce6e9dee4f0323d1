"""The machinery of the message bus.

Layout: state machines without I/O (``outbox``, ``inbox``, ``client`` in each process; ``shard`` in the
middle), what they exchange (``wire``), how messages become bytes (``pickling``, ``definitions``), what
carries them (``ray_carrier`` with ``ray_connection``, ``local_carrier``), the life of a bus (``opening``),
and the disk (``journal``).

The idea: senders keep what they sent until it is settled, recipients remember how far they have come, and all
between may be forgotten at any moment, because a new session says it again.

Whatever a shard's actor imports stays free of torch and RLlib, so that a killed one is back soon.
"""
