"""Re-exports `chaos.testing.breakable` under its name in release 0.5.0."""

from chaos.testing.breakable import ActiveFault, BreakableCluster, Change, Fault

__all__ = ["ActiveFault", "BreakableCluster", "Change", "Fault"]
