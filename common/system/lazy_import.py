"""Imports a module when code first uses it, so that a feature that is not in use costs no memory."""

from importlib import import_module


class LazyPackage:
    """Stands in for a package whose modules are imported on first access.

    Type checkers and the import contracts see ordinary imports::

        if TYPE_CHECKING:
            import worker.api.attach
        else:
            worker = LazyPackage("worker")

        worker.api.attach.Attach(engine)  # imports worker.api.attach
    """

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):  # inspect and copy probe for special attributes
            raise AttributeError(name)
        module = import_module(f"{self._name}.{name}")
        return LazyPackage(module.__name__) if hasattr(module, "__path__") else module
