"""Internals of the message bus.

The modules are:

- ``outbox``, ``inbox`` and ``client``: the state machines that run in each process. They do no I/O.
- ``shard``: the state machine that routes messages between processes. It does no I/O either.
- ``wire``: the data types that clients and shards exchange.
- ``pickling`` and ``definitions``: serialization.
- ``ray_transport`` (with its helper ``ray_connection``) and ``local_transport``: the transports.
- ``shard_actor``: the Ray actor that runs a shard.
- ``opening``: opening and closing a bus.
- ``journal``: on-disk storage of messages.

A sender keeps each message until the message is acknowledged or rejected, and each recipient tracks how far
it has read. It is therefore safe to lose data in transit at any moment: the sender reconnects and resends
the messages, and the recipient drops any duplicates.

The modules that a shard actor imports must not import torch or RLlib, so that a killed actor restarts
quickly.
"""
