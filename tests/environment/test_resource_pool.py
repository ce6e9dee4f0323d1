import pytest

from camac_dra.environment.adapters.dicts import ResourcePool
from camac_dra.utils.errors import ResourceError


def test_allocation_is_all_or_nothing() -> None:
    pool = ResourcePool({"cpu": 100, "memory": 50})
    assert pool.allocate("cpu", 50)
    assert pool.get_available("cpu") == 50
    assert not pool.allocate("cpu", 100)
    assert pool.get_available("cpu") == 50
    assert pool.allocate("cpu", 50)
    assert not pool.allocate("cpu", 1e-6)
    assert pool.allocate("cpu", 0)
    assert pool.get_utilization() == {"cpu": 1.0, "memory": 0.0}


def test_deallocate_releases_at_most_the_allocated_amount() -> None:
    pool = ResourcePool({"cpu": 10.0})
    pool.allocate("cpu", 4.0)
    assert pool.deallocate("cpu", 1.0) == 1.0
    assert pool.deallocate("cpu", 100.0) == 3.0
    assert pool.deallocate("cpu", 1.0) == 0.0
    assert pool.get_available("cpu") == 10.0


def test_full_allocation_tolerates_rounding_errors() -> None:
    for parts in (3, 7, 10, 49, 1000):
        pool = ResourcePool({"cpu": 1.0})
        assert all(pool.allocate("cpu", 1.0 / parts) for _ in range(parts)), parts
        assert pool.get_utilization()["cpu"] <= 1.0
        assert pool.get_utilization()["cpu"] == pytest.approx(1.0, abs=1e-12)
        assert not pool.allocate("cpu", 1e-6)


def test_errors_name_the_invalid_input() -> None:
    pool = ResourcePool({"cpu": 1.0, "memory": 1.0})
    for use in (pool.allocate, pool.deallocate):
        with pytest.raises(ResourceError, match=r"cpu, memory, got 'memroy'\. Did you mean 'memory'"):
            use("memroy", 1.0)
        for amount in (-1.0, float("nan"), float("inf"), "much", None):
            with pytest.raises(ResourceError, match="amount of 'cpu' must be a finite, non-negative"):
                use("cpu", amount)  # type: ignore[arg-type]
    with pytest.raises(ResourceError, match="got 'gpu'"):
        pool.get_available("gpu")
    with pytest.raises(ResourceError, match="at least one resource"):
        ResourcePool({})
    for capacity in (-1.0, float("nan"), float("inf")):
        with pytest.raises(ResourceError, match="capacity of 'cpu' must be a finite, non-negative number"):
            ResourcePool({"cpu": capacity})
    assert pool.allocated == {"cpu": 0.0, "memory": 0.0}
