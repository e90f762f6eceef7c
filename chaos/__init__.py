"""The chaos lab: real nodes, real faults, and checkers that say what they cost.

PYTEST_DONT_REWRITE, for the same reason as in `dynamo`.
"""

import sys

from chaos.aliases import AliasFinder

sys.meta_path.append(AliasFinder())
