"""Schemas of changes of the members, made from the types that are sent. Pure."""

from collections.abc import Mapping
from typing import Final

import msgspec

from dynamo.core.cluster.levels import UpgradeStatus
from dynamo.core.moves.changes import Changes, Commit
from dynamo.core.moves.report import MoveStatus, Preview
from dynamo.http.openapi.parts import Json

SCHEMAS: Final[Mapping[str, Json]] = msgspec.json.schema_components(
    [Changes, Commit, Preview, MoveStatus, UpgradeStatus],
    ref_template="#/components/schemas/{name}",
)[1]
