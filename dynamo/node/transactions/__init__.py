"""Strictly serializable transactions on several ordered keys, without a leader or a log.

The client's node is the *driver*. It stores each key's writes in a lock on that key, checks that
nothing has changed, and commits with one conditional write to a *slot*: a reusable key that holds
one commit record. Each step is an ordinary ordered update (`../paxos/`), so locks and slots are
replicated, repaired and moved like any other state. Any node can finish or abort a transaction
whose driver has failed.

Example: a transfer locks a with "a -= 5" and b with "b += 5", writes its id into its slot, and
crashes. A GET of a finds the lock, and gets no answer from the driver. The slot has the record, so
the GET applies the lock's write and then answers. Without the record, it would have advanced the
slot's version, which makes a late commit fail, and removed the lock.

    router.py     sends the transactions on a contended key to one node: rule 10
    hold.py       delays new transactions while a dump catches up
    queue.py      makes a node's transactions wait for each other
    batches.py    combines those that have waited for the same keys
    driver.py     repeats attempts until one is decided: rule 9
    attempt.py    one attempt: rules 2 to 5, 11 and 12
    slots.py      chooses and reuses slots: rule 6
    resolver.py   resolves abandoned locks and records: rule 7
    liveness.py   asks whether a node still works on a transaction
    requests.py   sends the steps to many keys at once
    ../updates/lock_guard.py    the key's coordinator: rules 7 and 8
    core/datatypes/locks.py     the changes to stored state
    core/consistent_buckets.py  the same steps on plain objects

The rules
=========
1. A lock is stored beside a value's stamp, and changes neither the value nor its WATCH version. It
   has the attempt's id, time and driver, the key's writes, and the name and version of a slot.
2. An attempt reads the keys that it does not write, and locks the others. Each lock runs the key's
   operations without storing them, which yields the replies and checks conditions and limits.
3. It then validates its keys by a majority read: a locked key must still have its lock, and any
   other key must be unchanged. It locks each key that fails, or every key the second time, and
   validates all of them again. The transaction takes effect at the start of the successful
   validation. One that only reads ends here. If it has read one key after all the others, it takes
   effect with that read, and validates only the others.
4. It commits by writing its id and its keys' names to the slot, if that still has the version in
   the locks. Each commit advances the version. A new attempt has a new id.
5. One update applies a key's writes and removes its lock, only if that lock is still there. The
   writes are applied at the lock's time, so they have the effect that rule 2 has reported.
6. A slot has the replicas of the most replicated key. It is reused or emptied only after every
   apply of its record has been acknowledged. Slots are never deleted, so versions never recur.
7. A linearizable read or an ordered update that finds a lock waits. Unless the driver confirms that
   it is making progress, the key's coordinator advances the slot if it still has the version in the
   lock, which aborts an undecided attempt. It applies the writes if the record has the lock's id,
   and otherwise just unlocks the key.
8. A plain SET may overwrite a lock. Before validation, rule 3 detects that. After it, the SET is
   ordered after the transaction. It first waits as in rule 7, as long as it has time to spare.
9. After a conflict, an attempt releases all its locks. The next one first locks the contended keys,
   one at a time and in key order. Any other lock is only tried a few times, so transactions cannot
   deadlock.
10. An attempt commits only if its client is still waiting once all keys are locked. So whoever is
    told that the outcome is unknown finds either the locks or the final result.
11. Writes that need only order have no slot, and skip rule 4. Each takes effect if its apply finds
    the lock, and a waiter resolves that lock without the replicas of any other key.
12. A transaction may choose its keys and operations from their outcomes. It reads the keys, or
    tries operations without a lock, until its choice is final. It then locks the keys that change.
    Each lock reads its key again, and the choice is repeated until it agrees with all outcomes. A
    key that keeps changing is locked early. Rule 3 validates every key that the choice has used.

Below feature level 15, locks have neither writes nor a driver. The record then holds the writes,
and a waiter aborts an attempt after a fixed time.

Timers affect only progress, except as `TransactionAttempt` describes in `validate` and `_apply`.
"""
