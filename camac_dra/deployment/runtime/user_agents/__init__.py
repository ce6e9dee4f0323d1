"""Runs a user's subclass of `Agent` in the agent processes of any problem that has a `DelegatingHost`.

In each decision, a process sends the messages of its agents as one *batch* per receiving process, through the
bus's reliable queues. Its answer has a `Receipt` of the batches that it sent and read. From the receipts, the
main process's `MessageLedger` tells each process which batches are due before its agents next act. It
also keeps a copy of each batch, which the main process sends if the sender or the receiver dies.
"""
