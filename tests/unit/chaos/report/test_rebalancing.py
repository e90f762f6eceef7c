"""The ring moves about the share of one node; hash mod N moves nearly everything."""

import pytest

from chaos.report.rebalancing import ADDED, LOST, compute_moved_percentages


@pytest.mark.parametrize(("change", "larger"), [(ADDED, 11), (LOST, 10)])
def test_ring_transfers_minimal_data_while_modulo_hashing_transfers_most(change, larger):
    found = compute_moved_percentages(10)[change]
    assert found.least == pytest.approx(100 / larger, abs=0.2)
    assert found.ring == pytest.approx(found.least, abs=0.2)
    # The remainders by 10 and by its neighbours are independent, so a replica stays by chance.
    assert found.modulo == pytest.approx(100 * (1 - 3 / larger))
