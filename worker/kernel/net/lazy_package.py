"""Imports modules of a package without running its ``__init__``, which may import much that swarmd never uses."""

import importlib.util
import sys


def defer_package_init(name: str) -> None:
    """Registers the package as imported. Its ``__init__`` runs at the first use of a class that it exports."""
    spec = None if name in sys.modules else importlib.util.find_spec(name)
    if spec is None or spec.loader is None:
        return
    package, loader = importlib.util.module_from_spec(spec), spec.loader

    def exported(attribute: str) -> object:
        if not attribute[
            :1
        ].isupper():  # `from package import submodule` then imports the submodule
            raise AttributeError(f"module {name!r} has no attribute {attribute!r}")
        del vars(package)["__getattr__"]
        loader.exec_module(package)
        return getattr(package, attribute)

    vars(package)["__getattr__"] = exported
    sys.modules.setdefault(name, package)
