"""A lazy package imports a module on first access, and nothing before."""

import sys

import pytest

from common.system.lazy_import import LazyPackage


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "shop/stock").mkdir(parents=True)
    for name in ("__init__", "till", "stock/__init__"):
        (tmp_path / f"shop/{name}.py").touch()
    (tmp_path / "shop/stock/fruit.py").write_text("APPLES = 3\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield LazyPackage("shop")
    for name in loaded():
        del sys.modules[name]


def loaded():
    return {name for name in sys.modules if name.partition(".")[0] == "shop"}


def test_only_the_module_that_is_used_is_imported(shop):
    assert not hasattr(shop, "__wrapped__")
    assert loaded() == set()
    assert shop.stock.fruit.APPLES == 3
    assert loaded() == {"shop", "shop.stock", "shop.stock.fruit"}


def test_a_failed_import_is_raised_and_tried_again(shop, tmp_path):
    (tmp_path / "shop/till.py").write_text("raise OSError('too many open files')\n")
    with pytest.raises(OSError, match="too many open files"):
        _ = shop.till
    (tmp_path / "shop/till.py").write_text("CASH = 5\n")
    assert shop.till.CASH == 5
