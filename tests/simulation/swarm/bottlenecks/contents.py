"""What a client writes to a transferred key, and what it may then read, by the bucket's kind.

Each write has a name. Only the first write of a data type is large, since updates add to it.
"""

import base64
import json

from tests.simulation.swarm.conditions.http_ports import bucket_path_of, path_of
from tests.support.http_client import PLAIN

NAME_BYTES = 12
MEMBER_BYTES = 1000
SKETCH_MEMBERS_MAX = 500
JSON = {"Content-Type": "application/json"}


class Values:
    """Opaque values. A write replaces those that the client has seen, and keeps the others."""

    method = "PUT"
    headers = PLAIN

    def __init__(self, key, filler):
        self.path = path_of(key)
        self._filler = filler

    def body(self, name, *, is_small):
        return name.encode().ljust(NAME_BYTES) + (b"" if is_small else self._filler)

    def describe_error(self, bodies, *, current, replaced, uncertain):
        """Compare the bodies of a read with the names of the writes. Returns "" if they agree."""
        if any(body[NAME_BYTES:] != self._filler for body in bodies):
            return "read a damaged value"
        names = {body[:NAME_BYTES].decode().rstrip() for body in bodies}
        if current <= names <= current | uncertain:
            return ""
        return f"read {sorted(names)} instead of {sorted(current)}, which replaced {len(replaced)}"


class DataType:
    """A data type, to which each write adds its name."""

    method = "POST"
    headers = JSON

    def __init__(self, key, filler, datatype):
        self.path = f"{bucket_path_of(key)}/datatypes/{key.key.decode()}"
        self._datatype = datatype
        text = base64.b64encode(filler).decode()[: len(filler)]
        self._members = [text[at : at + MEMBER_BYTES] for at in range(0, len(text), MEMBER_BYTES)]
        if datatype == "hll":
            del self._members[SKETCH_MEMBERS_MAX:]
        self._first_name = None

    def body(self, name, *, is_small):
        self._first_name = self._first_name or name
        members = [name, *self._members] if name == self._first_name else [name]
        if self._datatype == "counter":
            update = {"increment": 1}
        elif self._datatype == "map":
            update = {"update": {f"{member[:NAME_BYTES]}_register": member for member in members}}
        else:
            update = {"add_all": members}
        return json.dumps(update).encode()

    def describe_error(self, bodies, *, current, replaced, uncertain):
        """Compare the body of a read with the names of the writes. Returns "" if they agree."""
        value = json.loads(bodies[0])["value"]
        names = current | replaced
        if self._datatype == "counter":
            # A repeated attempt may count twice.
            is_right = value >= len(names) if uncertain else value == len(names)
            return "" if is_right else f"counted {value} of {len(names)} increments"
        members = names | {*self._members}
        if self._datatype == "hll":
            # The lowest precision has a standard error of 26%.
            is_right = len(members) / 3 <= value <= 3 * len(members)
            return "" if is_right else f"estimated {value} of {len(members)} members"
        found = {*value.values()} if self._datatype == "map" else {*value}
        return "" if found == members else f"{len(found ^ members)} members differ"
