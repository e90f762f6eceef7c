"""The chaos lab: real nodes, real faults, and checkers that say what they cost."""

import sys

from chaos.aliases import AliasFinder

sys.meta_path.append(AliasFinder())
