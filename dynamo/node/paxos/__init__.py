"""Makes the commands on one key linearizable, in Redis databases and consistent buckets.

An update reads a majority and then writes to one anyway. With a ballot on the read and a *stamp* on
the write (its position in the key's order, `core/versioning/stamps.py`), these are the two phases
of Paxos, without an extra message.

Example: A, B and C hold a counter at 5, and A coordinates in term 1. For an INCR, A reads 5 and is
then cut off. B begins term 2, which B and C promise. B reads 5 for another INCR, writes 6, and
answers. When A's write arrives, B and C refuse it, because term 1 is below their promise. A's
client is told that the outcome is unknown, so only one client gets the answer 6.

    modes.py                 which updates are linearizable, and which are merged as CRDTs
    terms.py                 the coordinator: its terms and ballots
    acceptor.py              the replica: which ballots and stamps it admits
    ../updates/linearizable_reads.py    reads, which usually need no coordinator
    ../updates/paxos_steps.py    the steps of one update

The rules
=========
1. A replica promises a term for each partition, and one *floor* for all partitions: it refuses
   plain SETs stamped at or before that time. Both are durable before it answers. A coordinator
   stores its own promise first, so a replica that loses its disk can fetch the promise from there.
2. An ordered update reads a majority that has promised its term and its floor. Replicas refuse the
   reads and writes of lower terms. So the update finds every write that earlier terms will ever
   acknowledge.
3. An ordered update also builds on the earlier updates of its own term, which are in its
   coordinator's copy. A coordinator that has lost one of these updates, even a failed update, ends
   its term. Releasing a lock that the same term has put on an object therefore needs no read.
4. A plain SET reads a majority through any primary, and gets a stamp above all stamps that it
   finds. Replicas refuse the SET if its stamp is not above their floor.
5. A replica that drops a stamp raises its floor to it (`storage/promises.py`), and every new stamp
   is above the floors of a majority. So a leftover copy of a garbage-collected key cannot hide a
   later write.
6. An update that changes nothing answers without a write only if the state that it read is final:
   no failed earlier write can still replace it (`OrderPosition`). Otherwise it writes the same
   content under a new stamp. An update that finds its key expired writes a tombstone. When space
   is short, it first tries to prove that no such write exists (`../space/settled_keys.py`).
7. A stamped write may lose to a higher stamp, and the values that it has replaced are then lost
   too. So it replaces a value without a stamp only if a majority had that value when they accepted
   the update's ballot.
8. Repair, hints and anti-entropy ignore promises, since their answers count towards no quorum.
9. A replica that has lost its record of a key does not count towards read quorums for that key,
   until it has compared the key with all other primaries (`storage/unverified_keys.py`).

No rule relies on a clock. The floor follows the time only so that a SET which is stranded on one
replica cannot take effect long after a later delete.
"""
