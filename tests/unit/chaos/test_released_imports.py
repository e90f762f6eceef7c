from chaos.testing import breakable


def test_the_released_import_of_the_real_cluster_works():
    import chaos.breakable.cluster
    from chaos.breakable.cluster import BreakableCluster

    assert BreakableCluster is breakable.BreakableCluster
    assert chaos.breakable.cluster.Fault is breakable.Fault
