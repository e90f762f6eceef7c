"""The placement of partitions on nodes: agreeing on it, changing it, and decommissioning."""
