"""Internals of the message bus.

Layout:

- state machines without I/O: ``outbox``, ``inbox`` and ``client`` in each process, and ``shard`` between them
- the data that they exchange: ``wire``
- serialization: ``pickling`` and ``definitions``
- transports: ``ray_transport`` (with ``ray_connection``) and ``local_transport``
- the life cycle of a bus: ``opening``
- persistence: ``journal``

Senders keep each message until it is settled, and recipients track their offsets. Everything in between may
be lost at any moment, because a new session resends it.

The modules that a shard actor imports must not import torch or RLlib, so that a killed actor restarts
quickly.
"""
