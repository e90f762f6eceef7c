"""Reports about the whole cluster, for which the asked node asks all others."""
