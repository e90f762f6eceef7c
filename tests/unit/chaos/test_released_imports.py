from chaos.testing import breakable


def test_breakable_cluster_is_importable_from_released_path():
    import chaos.breakable.cluster
    from chaos.breakable.cluster import BreakableCluster

    assert BreakableCluster is breakable.BreakableCluster
    assert chaos.breakable.cluster.Fault is breakable.Fault
